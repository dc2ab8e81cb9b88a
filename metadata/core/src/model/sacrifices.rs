//! What operators have given up in emergencies. The cluster remembers it, so that it can offer the way back.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use torus_blockstore::{PeerId, VolumeId};

use super::{LogPosition, Revision, Volume};

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Sacrifices {
    /// The ring's number of copies before it was lowered for lack of hosts or space.
    #[n(0)]
    pub copies: Option<u32>,
    /// The last peers that were removed while they were down, with their addresses. Oldest first.
    #[n(1)]
    pub peers: Vec<(PeerId, String)>,
}

/// Where the present generation of the metadata has left the history of the former one.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Fork {
    /// The former generation.
    #[n(0)]
    pub generation: u64,
    /// Its last revision that is known here: at first that of the fork, then that of the last [`FormerState`].
    #[n(1)]
    pub revision: Revision,
    #[n(2)]
    pub last_volume_id: u64,
    #[n(3)]
    pub logs: BTreeMap<VolumeId, LogExtent>,
    /// When the fork was made, in milliseconds since 1970.
    #[n(4)]
    pub at_ms: u64,
    /// The addresses of the other members, which `recover` has taken for lost. Empty after the restore of a backup.
    #[n(5)]
    pub given_up: Vec<String>,
}

/// How far the metadata knows the log of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LogExtent {
    #[n(0)]
    head: Option<LogPosition>,
    #[n(1)]
    end_of_windows: Option<LogPosition>,
}

impl LogExtent {
    pub(crate) fn of(volume: &Volume) -> Self {
        let head = volume.head.as_ref().map(|head| head.position);
        Self { head, end_of_windows: volume.end_of_windows() }
    }

    pub(crate) fn is_beyond(&self, other: &Self) -> bool {
        self.head > other.head || self.end_of_windows > other.end_of_windows
    }
}

/// What a member of a former generation knows.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FormerState {
    #[n(0)]
    pub address: String,
    #[n(1)]
    pub generation: u64,
    #[n(2)]
    pub revision: Revision,
    #[n(3)]
    pub volumes: Vec<(VolumeId, String, LogExtent)>,
    /// When it was read, in milliseconds since 1970.
    #[n(4)]
    pub at_ms: u64,
}

/// The volumes that a [`FormerState`] knows better than the present generation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LaterChanges {
    /// Those that were written after the fork.
    #[n(0)]
    pub written: Vec<String>,
    /// Those that were created after it.
    #[n(1)]
    pub created: Vec<String>,
}

impl LaterChanges {
    /// The most names that a text lists of each kind.
    const NAMES_MAX: usize = 50;

    pub fn is_empty(&self) -> bool {
        self.written.is_empty() && self.created.is_empty()
    }
}

/// `later writes to db, mail, and the later volume photos`
impl std::fmt::Display for LaterChanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let noun = if self.created.len() == 1 { "the later volume" } else { "the later volumes" };
        let kinds = [("later writes to", &self.written), (noun, &self.created)];
        let texts =
            kinds.into_iter().filter(|(_, names)| !names.is_empty()).map(|(kind, names)| {
                let (first, rest) = names.split_at(names.len().min(Self::NAMES_MAX));
                let more = (!rest.is_empty()).then(|| format!(" and {} more", rest.len()));
                format!("{kind} {}{}", first.join(", "), more.unwrap_or_default())
            });
        f.write_str(&texts.collect::<Vec<_>>().join(", and "))
    }
}
