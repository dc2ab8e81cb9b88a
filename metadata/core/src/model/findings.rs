//! What peers have found out about the blocks of a volume. `torus_health` collects it, and derives the volume's state.
//!
//! It has no counts of blocks, so it stays the same, and costs no log entry, while a volume is merely written or healed.

use std::collections::BTreeSet;
use std::fmt;

use minicbor::{Decode, Encode};
use torus_blockstore::PeerId;

use super::loss::Loss;
use super::{LogPosition, Revision, RingVersion};

/// How a volume is; worse states come later. Programs use their names, so these never change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum VolumeState {
    /// It has all its copies or pieces, on as many hosts as it should.
    #[n(0)]
    Healthy,
    /// Nothing recent enough is known.
    #[default]
    #[n(1)]
    Unknown,
    /// It works, but survives fewer failures than it should.
    #[n(2)]
    Degraded,
    /// It can be read, but writes wait or are refused for lack of space.
    #[n(3)]
    Full,
    /// It cannot be opened, or some of it cannot be read, until something returns.
    #[n(4)]
    Unavailable,
    /// Some of its data is lost.
    #[n(5)]
    Damaged,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Findings {
    #[n(0)]
    pub census: Census,
    #[n(1)]
    pub loss: Option<Loss>,
    /// The last state that was known, and when it began, in milliseconds since 1970. Readers derive the present one.
    #[n(2)]
    pub since: Option<(VolumeState, u64)>,
    /// The end of the windows that the log had when an operator cut it. No census changes it.
    #[n(3)]
    pub cut_before: Option<LogPosition>,
}

/// The blocks that a volume needs, compared with those that the peers have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Census {
    /// That of the metadata when it began. It says nothing about a peer with a later session.
    #[n(0)]
    pub revision: Revision,
    /// Any change of where blocks should be gives the ring a new version.
    #[n(1)]
    pub ring: RingVersion,
    /// The peers that did not answer.
    #[n(2)]
    pub silent: BTreeSet<PeerId>,
    /// Those of them that should have what is missing.
    #[n(3)]
    pub awaited: BTreeSet<PeerId>,
    /// The peers with needed blocks that the volume's own settings would not put there.
    #[n(4)]
    pub strays: BTreeSet<PeerId>,
    /// That of the least safe block, and at most that of blocks that are still to be written or coded.
    #[n(5)]
    pub margin: Margin,
    #[n(6)]
    pub gap: Option<Gap>,
    /// A hash of the names of the blocks that no peer had intact when all last answered. 0 if there are none.
    #[n(7)]
    pub lost: u64,
    /// The peers with damaged copies or single pieces of those, from which some pages may still be read.
    #[n(8)]
    pub remains: BTreeSet<PeerId>,
    /// Whether a peer was given up that had a copy of the end of the log. Only a writer can replace that.
    #[n(9)]
    pub is_log_exposed: bool,
    /// Set if the peers that answer have the end of the log, but cannot show that it is complete. It is the end of the
    /// windows of that log.
    #[n(10)]
    pub end_in_doubt: Option<LogPosition>,
}

/// Data can still be read without so many more hosts, whichever they are, or without so many disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Margin {
    #[n(0)]
    pub hosts: usize,
    #[n(1)]
    pub disks: usize,
}

/// What the peers that answer lack; worse gaps come later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Gap {
    /// Some copies or pieces, or hosts for them.
    #[n(0)]
    Copies,
    /// A second host for some blocks.
    #[n(1)]
    SecondHost,
    /// The end of the log. From here on, the volume is unavailable.
    #[n(2)]
    LastWrites,
    /// Any copy of some blocks.
    #[n(3)]
    Blocks,
    /// Enough pieces of some blocks.
    #[n(4)]
    Pieces,
    /// An intact copy of blocks of which they have damaged ones.
    #[n(5)]
    IntactCopy,
    /// A part of a block table.
    #[n(6)]
    List,
}

/// What a peer says about its store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct StoreReport {
    /// Whether only its reserve is free.
    #[n(0)]
    pub is_full: bool,
    /// A hash of the names of the copies that it could not repair. 0 if there are none.
    #[n(1)]
    pub damage: u64,
}

impl VolumeState {
    pub const ALL: [Self; 6] = [
        Self::Healthy,
        Self::Unknown,
        Self::Degraded,
        Self::Full,
        Self::Unavailable,
        Self::Damaged,
    ];

    /// Whether a user of the volume gets errors, or has to wait.
    pub fn is_critical(self) -> bool {
        self >= Self::Full
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Unknown => "unknown",
            Self::Degraded => "degraded",
            Self::Full => "full",
            Self::Unavailable => "unavailable",
            Self::Damaged => "damaged",
        }
    }
}

impl fmt::Display for VolumeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Findings {
    /// These findings with what remains of the `former` ones.
    #[must_use]
    pub fn after(self, former: Option<&Self>) -> Self {
        let Some(former) = former else { return Self { cut_before: None, ..self } };
        let is_new = |(state, _): &_| former.since.is_none_or(|(former, _)| former != *state);
        Self {
            loss: Loss::merge(former.loss.as_ref(), self.loss),
            since: self.since.filter(is_new).or(former.since),
            cut_before: former.cut_before,
            ..self
        }
    }
}

impl Margin {
    #[must_use]
    pub fn weakest(self, other: Self) -> Self {
        Self { hosts: self.hosts.min(other.hosts), disks: self.disks.min(other.disks) }
    }
}

impl Gap {
    /// Whether reads or a recovery wait.
    pub fn is_outage(self) -> bool {
        self >= Self::LastWrites
    }
}
