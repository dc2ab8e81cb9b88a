//! The files of a data directory, except those in `metadata/`, and what takes the place of each when it is lost.
//!
//! A running daemon writes a lost file again from its [`Source`]; see [`Custodian`](crate::Custodian). The comment of
//! each file says what happens if it is missing at startup. No new name may match the patterns of log cleaners.

use std::path::{Path, PathBuf};

/// The subdirectory of the data directory that contains the store.
pub(crate) const BLOCK_DIR: &str = "block";

/// A file of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::EnumIter)]
#[non_exhaustive]
pub enum DataFile {
    /// The peer ID is restored from the superblock or, on a daemon that only votes, from the metadata.
    Peer,
    /// The cluster ID is restored from the metadata.
    Cluster,
    /// The daemon exits, and asks for a copy of the file from another peer.
    Authority,
    /// The token is needed only for the first joins, and `torusctl token create` makes another.
    JoinToken,
    /// The scrub starts over.
    Scrub,
    /// The scrub finds the damaged copies again.
    Damaged,
    /// The blocks are lost, so the store has failed.
    Data,
    /// Each of the three tables is restored from its spare (a hard link), and each spare from its table.
    Map,
    Seals,
    Pieces,
    SpareMap,
    SpareSeals,
    SparePieces,
    /// The superblock is rebuilt from the lengths of the other files.
    Superblock,
    /// The store is treated as having gone back in time, and catches up.
    Stamp,
    /// A marker file and its spare. Either one is enough.
    LostNames,
    SpareLostNames,
    /// The epoch of each volume is restored from the metadata.
    Fences,
    /// The fence file's old name, used until no daemon can be downgraded to a version before feature level 11.
    FormerFences,
}

/// Where a running daemon finds the content of a lost file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The [identity](crate::PeerIdentity) remembers what was last read or written.
    Memory,
    /// The file is a table, and has a second name.
    Spare(DataFile),
    /// The file is the second name of this table: a hard link, which takes no space and no writes.
    Table(DataFile),
    FenceTable,
    /// Nothing needs the file.
    Unneeded,
    /// The content cannot be restored, so the store fails.
    Nowhere,
}

impl DataFile {
    /// The file's subdirectory in the data directory, its name, and its source.
    const fn row(self) -> (Option<&'static str>, &'static str, Source) {
        const STORE: Option<&str> = Some(BLOCK_DIR);
        match self {
            Self::Peer => (None, "peer", Source::Memory),
            Self::Cluster => (None, "cluster", Source::Memory),
            Self::Authority => (None, "authority.pem", Source::Memory),
            Self::JoinToken => (None, "join-token", Source::Unneeded),
            Self::Scrub => (None, "scrub", Source::Memory),
            Self::Damaged => (None, "damaged", Source::Memory),
            Self::Data => (STORE, "data-current.blk", Source::Nowhere),
            Self::Map => (STORE, "map-current.blk", Source::Spare(Self::SpareMap)),
            Self::Seals => (STORE, "seal-current.blk", Source::Spare(Self::SpareSeals)),
            Self::Pieces => (STORE, "piece-current.blk", Source::Spare(Self::SparePieces)),
            Self::SpareMap => (STORE, "spare-map", Source::Table(Self::Map)),
            Self::SpareSeals => (STORE, "spare-seals", Source::Table(Self::Seals)),
            Self::SparePieces => (STORE, "spare-pieces", Source::Table(Self::Pieces)),
            Self::Superblock => (STORE, "superblock", Source::Memory),
            Self::Stamp => (STORE, "stamp", Source::Memory),
            Self::LostNames => (STORE, "lost-names", Source::Memory),
            Self::SpareLostNames => (STORE, "spare-lost-names", Source::Memory),
            Self::Fences => (STORE, "fences", Source::FenceTable),
            Self::FormerFences => (STORE, "fence-current.log", Source::FenceTable),
        }
    }

    /// The path of the file in the data directory `dir`.
    pub fn path(self, dir: &Path) -> PathBuf {
        self.row().0.map_or_else(|| dir.to_owned(), |folder| dir.join(folder)).join(self.name())
    }

    pub(crate) const fn name(self) -> &'static str {
        self.row().1
    }

    pub(crate) const fn source(self) -> Source {
        self.row().2
    }

    pub(crate) const fn is_in_store(self) -> bool {
        self.row().0.is_some()
    }
}
