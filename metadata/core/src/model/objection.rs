//! The answers of the [admission check](super::admission), and the levels that overrule them.

use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;

/// What a change may cost. No level lets it stop a volume that works, or the majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Force {
    /// All copies are moved first.
    #[n(0)]
    No,
    /// Copies on peers that are down are given up if there are others.
    #[n(1)]
    LoseCopies,
    /// Blocks without other copies are given up too. Only admins may ask for this.
    #[n(2)]
    LoseData,
}

impl Force {
    pub fn of(force: bool, lose_data: bool) -> Self {
        match (force, lose_data) {
            (false, _) => Self::No,
            (true, false) => Self::LoseCopies,
            (true, true) => Self::LoseData,
        }
    }
}

/// One reason against a change. It is text, so that a later leader can give reasons that this version does not know.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Encode, Decode)]
#[error("{reason}; {advice}")]
pub struct Objection {
    #[n(0)]
    pub kind: ObjectionKind,
    /// The lowest level that overrules it, if any does. With [`Force::No`] it is only a warning.
    #[n(1)]
    pub overruled_by: Option<Force>,
    #[n(2)]
    pub reason: String,
    /// What to do first.
    #[n(3)]
    pub advice: String,
    /// The volumes that the texts may name.
    #[n(4)]
    pub volumes: Vec<VolumeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum ObjectionKind {
    #[n(0)]
    Unsafe,
    /// A peer that the change or its check needs does not answer.
    #[n(1)]
    Unavailable,
    #[n(2)]
    NoSpace,
}

impl Objection {
    /// Whether it prevents a change of this level.
    pub fn holds(&self, force: Force) -> bool {
        self.overruled_by.is_none_or(|least| force < least)
    }
}
