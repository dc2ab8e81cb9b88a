//! What peers have found out about the blocks of a volume. `torus_health` collects it, and derives the volume's state.
//!
//! It has no counts of blocks, so it stays the same, and costs no log entry, while a volume is merely written or healed.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;

use minicbor::{Decode, Encode};
use torus_blockstore::PeerId;

use super::loss::Loss;
use super::{LogPosition, Revision, RingVersion};

/// The state of a volume, ordered from best to worst. Programs rely on the names, so these never change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum VolumeState {
    /// It has all its copies or pieces, on as many hosts as it should.
    #[n(0)]
    Healthy,
    /// There is no current information about the volume.
    #[default]
    #[n(1)]
    Unknown,
    /// It works, but survives fewer failures than it should.
    #[n(2)]
    Degraded,
    /// It can be read, but writes wait or are refused for lack of space.
    #[n(3)]
    Full,
    /// It cannot be opened, or some of it cannot be read, until a peer or service returns.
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
    /// The last known state and when it began, in milliseconds since 1970. Readers derive the current state themselves.
    #[n(2)]
    pub since: Option<(VolumeState, u64)>,
    /// The end of the windows that the log had when an operator cut it. No census changes it.
    #[n(3)]
    pub cut_before: Option<LogPosition>,
    /// The seconds of the history that need lost pages, in order. `None` if there are none, and before level 11.
    #[n(4)]
    pub lost_seconds: Option<Vec<RangeInclusive<u64>>>,
}

/// The blocks that a volume needs, compared with those that the peers have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Census {
    /// The revision of the metadata when the census began. The census does not cover a peer with a later session.
    #[n(0)]
    pub revision: Revision,
    /// The version of the ring during the census. Any change of block placement increments it.
    #[n(1)]
    pub ring: RingVersion,
    /// The peers that did not answer.
    #[n(2)]
    pub silent: BTreeSet<PeerId>,
    /// The silent peers that should have the missing parts.
    #[n(3)]
    pub awaited: BTreeSet<PeerId>,
    /// The peers with needed blocks that the volume's own settings would not put there.
    #[n(4)]
    pub strays: BTreeSet<PeerId>,
    /// The lowest margin of any block, including blocks that are still to be written or coded.
    #[n(5)]
    pub margin: Margin,
    #[n(6)]
    pub gap: Option<Gap>,
    /// A hash of the names of the blocks that no peer had intact when all last answered. 0 if there are none.
    #[n(7)]
    pub lost: u64,
    /// The peers with damaged copies or single pieces of the lost blocks, from which some pages may still be read.
    #[n(8)]
    pub remains: BTreeSet<PeerId>,
    /// Whether a peer with a copy of the end of the log was given up. Only a writer can replace that copy.
    #[n(9)]
    pub is_log_exposed: bool,
    /// The end of the log's windows, if the peers that answer have the end of the log but cannot prove that it is
    /// complete.
    #[n(10)]
    pub end_in_doubt: Option<LogPosition>,
}

/// How many more arbitrary hosts, or alternatively disks, may fail while the data can still be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Margin {
    #[n(0)]
    pub hosts: usize,
    #[n(1)]
    pub disks: usize,
}

/// What is missing on the peers that answer, ordered from least to most severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Gap {
    /// Some copies or pieces are missing, or are on too few hosts.
    #[n(0)]
    Copies,
    /// Some blocks would not survive the loss of one host.
    #[n(1)]
    SecondHost,
    /// The end of the log is missing. This gap and all later ones make the volume unavailable.
    #[n(2)]
    LastWrites,
    /// Some blocks have no copy.
    #[n(3)]
    Blocks,
    /// Some coded blocks have too few pieces.
    #[n(4)]
    Pieces,
    /// Some blocks have only damaged copies.
    #[n(5)]
    IntactCopy,
    /// A part of a block table is missing.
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
    /// Merges these findings with the `former` ones, keeping what a new census must not reset.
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
