//! The record of a job: its work, and which peers do its parts.

use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;
use torus_metadata_core::SessionId;

use crate::ids::{ObjectId, random};
use crate::{Mirror, Point};

/// Work that peers do, and try again until it is done.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Job {
    /// Random. Keys are used again.
    #[n(0)]
    pub id: u64,
    #[n(1)]
    pub work: Work,
    #[n(2)]
    pub volumes: Vec<VolumeId>,
    #[n(3)]
    pub store: Option<String>,
    /// The first and the last run alone. Those between them run at the same time.
    #[n(4)]
    pub parts: Vec<Part>,
    /// The attempts that have failed since the last progress, and why the last one did.
    #[n(5)]
    pub failure: Option<(u32, String)>,
    /// A mirror that was removed while its store was away. The job tells the other side, and ends.
    #[n(6)]
    pub(crate) removed: Option<Box<Mirror>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Part {
    /// The session of the peer that has taken it.
    #[n(0)]
    pub worker: Option<SessionId>,
    #[n(1)]
    pub is_done: bool,
    /// Data that it has copied.
    #[n(2)]
    pub bytes: u64,
    /// Of a fill: the segments before this one are stored.
    #[n(3)]
    pub segment: u64,
    /// The part of `bytes` that the next attempt does not copy again. `None`: all.
    #[n(4)]
    pub kept_bytes: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Work {
    #[n(0)]
    Snapshots,
    #[n(1)]
    Backup {
        #[n(0)]
        is_full: bool,
        /// Set when the snapshots are taken.
        #[n(1)]
        begun: Option<Begun>,
    },
    #[n(2)]
    Fill {
        #[n(0)]
        origin: Origin,
        /// Bytes per second for what nobody waits for; 0 is no limit.
        #[n(1)]
        rate: u64,
    },
    #[n(3)]
    Mirror(#[n(0)] String),
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Begun {
    #[n(0)]
    pub point: Point,
    /// A revision of the metadata, so it grows whatever the clocks say.
    #[n(1)]
    pub number: u64,
    /// For each volume, the backup that it builds on, and the root of that.
    #[n(2)]
    pub(crate) bases: Vec<Option<(Point, ObjectId)>>,
}

/// Where the data of a new volume comes from.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Origin {
    #[n(0)]
    Backup {
        #[n(0)]
        folder: String,
        #[n(1)]
        root: ObjectId,
    },
    /// `version` changes with the content, as far as the server tells.
    #[n(1)]
    Address {
        #[n(0)]
        size: u64,
        #[n(1)]
        version: String,
    },
}

/// What a job does, as users call it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum JobKind {
    Snapshot,
    Backup,
    Restore,
    Import,
    Mirror,
}

impl Work {
    pub(crate) fn kind(&self) -> JobKind {
        match self {
            Self::Snapshots => JobKind::Snapshot,
            Self::Backup { .. } => JobKind::Backup,
            Self::Fill { origin: Origin::Backup { .. }, .. } => JobKind::Restore,
            Self::Fill { origin: Origin::Address { .. }, .. } => JobKind::Import,
            Self::Mirror(_) => JobKind::Mirror,
        }
    }
}

impl Job {
    pub(crate) fn new(work: Work, volumes: Vec<VolumeId>, store: Option<&str>) -> Self {
        Self {
            id: random(),
            work,
            volumes,
            store: store.map(str::to_owned),
            parts: vec![Part::default()],
            failure: None,
            removed: None,
        }
    }

    /// Makes the peers stop, so that they begin again with the newest address.
    pub(crate) fn restart(&mut self) {
        self.parts.iter_mut().for_each(|part| part.worker = None);
        self.failure = None;
    }

    /// What users call it.
    pub fn kind(&self) -> &'static str {
        self.work.kind().into()
    }

    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).sum()
    }

    /// A part that can run now, and that no peer is `at_work` on.
    pub(crate) fn open_part(&self, at_work: impl Fn(SessionId) -> bool) -> Option<usize> {
        let first = self.parts.iter().position(|part| !part.is_done)?;
        let end = if first == 0 { 1 } else { (self.parts.len() - 1).max(first + 1) };
        (first..end)
            .find(|at| !self.parts[*at].is_done && !self.parts[*at].worker.is_some_and(&at_work))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_and_the_last_part_run_alone() {
        // Done, with a live peer, with a dead peer, or free.
        let part = |letter| Part {
            is_done: letter == '+',
            worker: "lx".find(letter).map(|at| SessionId(at as u64)),
            ..Part::default()
        };
        let cases = [
            (".", Some(0)),
            ("l..", None),
            ("x", Some(0)),
            ("+l..", Some(2)),
            ("+l+.", None),
            ("+lx.", Some(2)),
            ("+++.", Some(3)),
            ("+l", None),
        ];
        for (parts, expected) in cases {
            let job = Job {
                parts: parts.chars().map(part).collect(),
                ..Job::new(Work::Snapshots, Vec::new(), None)
            };
            assert_eq!(job.open_part(|session| session.0 == 0), expected, "{parts}");
        }
    }
}
