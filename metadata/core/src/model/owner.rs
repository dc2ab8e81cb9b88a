//! The features that own snapshots.

use std::fmt;

use minicbor::{Decode, Encode};

use super::history::Point;

/// The feature that has taken a snapshot, and deletes it again.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SnapshotOwner {
    #[n(0)]
    Schedule,
    /// The base of the next backup to this store. If a user deletes it, that backup is a full one.
    #[n(1)]
    Backup(#[n(0)] String),
    /// A point of this mirror. Users cannot delete or unprotect it.
    #[n(2)]
    Mirror(#[n(0)] String),
    /// The map of a restore or an import. It keeps no data, so users cannot read, protect or restore it.
    #[n(3)]
    Fill,
    /// A point of the volume's history. No list shows it, and users cannot read, delete or protect it.
    #[n(4)]
    History(#[n(0)] Point),
}

impl fmt::Display for SnapshotOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Schedule => f.write_str("schedule"),
            Self::Backup(store) => write!(f, "backups to {store}"),
            Self::Mirror(name) => write!(f, "mirror {name}"),
            Self::Fill => f.write_str("restore or import"),
            Self::History(_) => f.write_str("history"),
        }
    }
}
