//! The results of commands for peers, members and the ring, as programs get them.

use schemars::JsonSchema;
use serde::Serialize;
use torus_metadata::Scrub;
use uuid::Uuid;

use super::RingRecord;
use crate::declare::record;
use crate::metadata::Daemon;
use crate::status::group::Group;
use crate::status::problems::Problem;

/// The result of a command for peers, members or the ring. Beside a list `ids`, `id` is the first of them.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum PeerResult<'a> {
    Added {
        added: Vec<Uuid>,
        left_out: Vec<Uuid>,
        ring: RingRecord,
    },
    Drained {
        drained: Vec<Uuid>,
        is_empty: bool,
        ring: RingRecord,
    },
    Removed {
        removed: Vec<Uuid>,
        still_listed: Vec<Uuid>,
        ring: RingRecord,
    },
    Verdict {
        ok_to_stop: bool,
        reasons: &'a [String],
    },
    Rehearsed {
        dry_run: bool,
    },
    Cleared {
        cleared: Vec<Uuid>,
    },
    Promoted {
        id: u64,
    },
    LogFilter {
        id: Option<u64>,
        ids: &'a [Option<u64>],
        filter: &'a str,
    },
    Scrubbed {
        verified_copies: u64,
        damaged_copies: usize,
        lost_blocks: Vec<LostBlock>,
        unrepaired_copies: usize,
    },
    ScrubRounds {
        peers: Vec<ScrubRound>,
    },
    Planned {
        peers: Vec<Share>,
        bytes_to_copy: u64,
    },
    Placed {
        block: String,
        places: Vec<Uuid>,
        class: Option<String>,
        cold: bool,
        code: Option<String>,
    },
    Unplaced {
        block: (),
    },
    Members {
        #[serde(flatten)]
        group: &'a Group,
        problems: &'a [Problem],
    },
    Voters {
        voters_max: u32,
    },
    MembersRemoved {
        id: Option<u64>,
        ids: &'a [u64],
    },
    Leader {
        leader: u64,
    },
}

/// A block without an intact copy.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LostBlock {
    pub volume: String,
    pub block: String,
    /// The first byte of the volume that it stores, if that is known.
    pub offset: Option<u64>,
}

/// The share of all copies that a peer has, before and after a change of the ring.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Share {
    pub uuid: Uuid,
    pub permille_now: u64,
    pub permille_then: u64,
}

record! {
    pub fn scrub_round(daemon: &Daemon, scrub: &Scrub) -> ScrubRound {
        id: Option<u64> = daemon.id,
        ended_ms: Option<u64> = scrub.ended_ms,
        left_ms: Option<u64> = scrub.left_ms,
    }
}
