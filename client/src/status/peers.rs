//! The peers, according to the metadata, the Raft group and themselves.

use schemars::JsonSchema;
use serde::Serialize;
use torus_blockstore::{Geometry, PeerId};
use torus_distributor::{PeerError, REBALANCE_WORKER, Refusal, Status, reserve_blocks};
use torus_health::miscounting;
use torus_metadata::{FaultLog, HealthReports, Peer, Presence, Site, Volume, Window};

use super::classes::{Class, classes};
use super::group::{Group, Member};
use super::layouts::{LayoutSpace, layouts};
use super::redundancy::Safety;
use crate::host_names::HostNames;
use crate::metadata::{Daemon, Metadata};
use crate::peers::probe::Statuses;
use crate::peers::space::Free;
use crate::size::Bytes;
use crate::status::state::{Role, State};
use crate::text::{count, natural_order, percent, some_names};

/// All peers.
#[derive(Debug, Serialize)]
pub struct Peers {
    pub peers: Vec<Row>,
    /// The version of the ring.
    ring: u64,
    /// Every member of the ring answers, every peer that answers uses this ring, and none has a block left
    /// to check or to move.
    pub balanced: bool,
    /// In bytes, of the members of the ring that answer.
    pub size: u64,
    pub used: u64,
    /// Of all that answer.
    pub blocks_to_move: u64,
    /// The volumes whose last client has died with a part of the log in other places than the ring has for it.
    /// The next recovery looks there, so these copies stay until then.
    #[serde(skip)]
    pub left_open: Vec<Volume>,
    #[serde(skip)]
    pub safety: Safety,
    #[serde(skip)]
    pub free: Free,
    pub classes: Vec<Class>,
    #[serde(skip)]
    pub layouts: Vec<LayoutSpace>,
    /// Whether the leader has one. Whom this host reaches does not matter.
    #[serde(skip)]
    pub(super) has_majority: bool,
}

/// One peer.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "Peer")]
pub struct Row {
    #[serde(flatten)]
    pub daemon: Daemon,
    pub host: Option<String>,
    /// What that host calls itself, if `host` is a number and no other host has this name.
    pub host_name: Option<String>,
    pub zone: String,
    /// As the peer has reported them.
    machine: Option<String>,
    pub data_dir: Option<String>,
    pub device: Option<String>,
    pub class: Option<String>,
    /// Whether it is in the ring.
    pub member: bool,
    #[schemars(with = "String")]
    pub state: State,
    /// Whether it has a session: `present`, `absent`, or `unknown` if it never had one.
    presence: String,
    /// `None`: not in the Raft group.
    pub vote: Option<Role>,
    pub version: Option<String>,
    /// Bytes; 0: it only votes.
    pub size: Option<u64>,
    /// The part of its size that is kept for checkpoints and garbage collection.
    pub reserve: Option<u64>,
    pub used: Option<u64>,
    pub faults: DiskFaults,
    #[serde(flatten)]
    pub work: Option<Work>,
    /// Whether its daemon has only just begun to take part.
    #[serde(skip)]
    pub(super) is_new: bool,
}

/// What has gone wrong with a disk in the last 28 days.
#[derive(Clone, Copy, Debug, Default, Serialize, JsonSchema)]
pub struct DiskFaults {
    pub damaged_copies: u64,
    pub failed_reads: u64,
    /// The hours in which it was slow or out of order at some time.
    pub sick_hours: u64,
    /// Whether it should be replaced.
    pub is_failing: bool,
}

impl DiskFaults {
    fn of(log: &FaultLog) -> Self {
        Self {
            damaged_copies: log.damaged_copies(),
            failed_reads: log.failed_reads(),
            sick_hours: log.sick_hours(),
            is_failing: log.is_failing(),
        }
    }

    /// `2 damaged copies, 1 failed read`; `None` without any.
    pub fn line(&self) -> Option<String> {
        let all = [
            (self.damaged_copies, "damaged copy"),
            (self.failed_reads, "failed read"),
            (self.sick_hours, "sick hour"),
        ];
        let found = all.into_iter().filter(|(number, _)| *number > 0);
        found.map(|(number, noun)| count(number, noun)).reduce(|all, next| format!("{all}, {next}"))
    }
}

/// What a peer reports about its blocks.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Work {
    /// The version of the ring that it uses.
    ring: u64,
    /// The revision of the metadata that its count of the copies is for. Older versions do not say it.
    pub counted_revision: Option<u64>,
    unchecked_blocks: u64,
    blocks_to_move: u64,
    blocks_moved: u64,
    bytes_moved: u64,
    bytes_per_second: u64,
    /// How long a sync of its disk takes.
    pub sync_micros: u64,
    /// Whether it reads uncached data with io_uring and direct I/O. Its log says why not.
    pub reads_directly: bool,
    #[serde(skip)]
    pub(crate) sustained_sync_micros: u64,
    #[serde(skip)]
    pub(crate) sustained_read_micros: u64,
    /// Blocks without an intact copy, and the volume of the first.
    pub damaged_blocks: u64,
    pub damaged_volume: Option<u64>,
}

impl Row {
    fn new(
        metadata: &Metadata,
        group: &Group,
        statuses: &Statuses,
        names: &HostNames,
        daemon: Daemon,
    ) -> Self {
        let member = group.members.iter().find(|member| Some(member.id) == daemon.id);
        let peer = metadata.peers.iter().find(|peer| Some(peer.id) == daemon.peer());
        let status = peer.and_then(|peer| statuses.get(&peer.id));
        let up = status.and_then(|status| status.as_ref().ok());
        let block_size = metadata.global.block_size;
        let bytes = |blocks: u64| blocks.saturating_mul(block_size.into());
        let capacity_blocks =
            up.map(|status| status.capacity_blocks).or_else(|| peer.map(|peer| peer.size_blocks));
        let reserve = |capacity_blocks| reserve_blocks(Geometry { block_size, capacity_blocks });
        let reported = |text: fn(&Site) -> &String| {
            Some(text(peer?.site.as_ref()?).clone()).filter(|text| !text.is_empty())
        };
        Self {
            host: daemon.host().map(str::to_owned),
            host_name: daemon.host().and_then(|host| names.name_of(host)).map(str::to_owned),
            machine: reported(|site| &site.machine),
            data_dir: reported(|site| &site.data_dir),
            device: reported(|site| &site.device),
            class: peer.and_then(Peer::class).map(ToString::to_string),
            zone: peer.map(|peer| peer.zone.clone()).unwrap_or_default(),
            member: daemon.peer().is_some_and(|id| metadata.is_in_ring(id)),
            state: state(member, peer, status, group.has_quorum()),
            presence: peer.map(|peer| peer.presence).unwrap_or_default().to_string(),
            vote: member.map(|member| member.role),
            version: member.and_then(|member| member.version.clone()),
            size: capacity_blocks.map(bytes),
            reserve: capacity_blocks.map(|capacity| bytes(reserve(capacity))),
            used: up.map(|status| bytes(status.used_blocks)),
            faults: peer.and_then(|it| it.faults.as_ref()).map(DiskFaults::of).unwrap_or_default(),
            work: up.map(Work::from),
            is_new: member.is_some_and(|member| member.is_new),
            daemon,
        }
    }

    pub fn is_up(&self) -> bool {
        self.state == State::Up
    }

    /// Whether its store takes no new data, as `torus_distributor::Usage` defines it.
    pub fn is_full(&self) -> bool {
        self.has_at_most(1)
    }

    pub fn is_nearly_full(&self) -> bool {
        self.has_at_most(2)
    }

    /// Whether no more than so many reserves are free.
    fn has_at_most(&self, reserves: u64) -> bool {
        let fill = self.size.zip(self.used).zip(self.reserve);
        fill.is_some_and(|((size, used), reserve)| {
            size > 0 && size.saturating_sub(used) <= reserves * reserve
        })
    }

    /// `false`: it only votes.
    pub fn stores_blocks(&self) -> bool {
        self.size != Some(0)
    }

    /// `/srv/disk2 on /dev/sdb1`
    pub fn disk(&self) -> Option<String> {
        let device = self.device.as_ref().map(|device| format!(" on {device}"));
        Some(format!("{}{}", self.data_dir.as_ref()?, device.unwrap_or_default()))
    }

    /// Whether only its registration is left: it is neither in the ring nor in the Raft group.
    pub(crate) fn has_left(&self) -> bool {
        !self.member && self.vote.is_none()
    }

    pub fn blocks_to_move(&self) -> Option<u64> {
        self.work.as_ref().map(|work| work.blocks_to_move)
    }

    /// Its state for people.
    pub fn state_text(&self) -> String {
        match (self.is_up(), self.member, self.used) {
            (true, false, _) if !self.stores_blocks() => "only votes".to_owned(),
            (true, false, Some(1..)) => "draining".to_owned(),
            (true, false, _) => "not in the ring".to_owned(),
            _ => self.state.to_string(),
        }
    }
}

/// The Raft group knows best what listens at an address, the peer itself how its store is. Whether the peer
/// is there at all is not for this host to decide: with a majority, the metadata knows its session.
fn state(
    member: Option<&Member>,
    peer: Option<&Peer>,
    status: Option<&Result<Status, PeerError>>,
    has_quorum: bool,
) -> State {
    let presence = peer.map(|peer| peer.presence).filter(|_| has_quorum);
    let is_present = matches!(presence, Some(Presence::Present(_)));
    match (member, peer, status) {
        (Some(Member { state: State::Down, .. }), ..) if is_present => State::Silent,
        // It is joining, and has never had any metadata.
        (Some(Member { state: State::NoMember, .. }), None, _) => State::Starting,
        (Some(member), ..) if member.state != State::Up => member.state.clone(),
        // It was counted at least once, so the peer is not just starting.
        (_, _, Some(Ok(_))) if matches!(presence, Some(Presence::Absent { ms: 1.. })) => {
            State::Isolated
        }
        (_, _, Some(Ok(status))) if status.is_unchecked && has_quorum => State::Starting,
        (_, _, Some(Err(PeerError::NoReply))) if is_present => State::Silent,
        (_, _, Some(Ok(_))) => State::Up,
        (_, _, Some(Err(PeerError::NoReply))) => State::Down,
        (_, _, Some(Err(PeerError::TooSlow))) => State::Slow,
        (_, _, Some(Err(PeerError::Refused(Refusal::WrongCluster)))) => State::OtherCluster,
        (_, _, Some(Err(PeerError::Refused(Refusal::WrongPeer)))) => State::OtherPeer,
        (_, _, Some(Err(PeerError::StoreDown | PeerError::Refused(Refusal::Disk)))) => {
            State::Failed
        }
        (_, _, Some(Err(PeerError::Refused(refusal)))) => State::Refusing(refusal.clone()),
        // It only votes.
        (Some(_), Some(_), None) => State::Up,
        (None, Some(_), None) => State::Down,
        (Some(_), None, _) => State::Starting,
        (None, None, _) => State::Missing,
    }
}

/// Adds up the counts of the peers that see the others well.
fn safety(
    metadata: &Metadata,
    rows: &[Row],
    statuses: &Statuses,
    symptoms: &HealthReports,
) -> Safety {
    // With a second fault, what a sick peer finds may be true.
    let are_all_up = rows.iter().all(|row| !row.member || row.state.is_running());
    let lacks_copies = |it: &Status| it.redundancy.incomplete > 0 && it.redundancy.unreadable == 0;
    let mut doubted = miscounting(&metadata.peers, symptoms);
    doubted.retain(|it| are_all_up && statuses.get(it).into_iter().flatten().any(lacks_copies));
    let trusted = rows.iter().filter_map(|row| {
        let peer =
            row.daemon.peer().filter(|it| row.state != State::Isolated && !doubted.contains(it))?;
        Some((peer, statuses.get(&peer)?.clone()))
    });
    let mut safety = Safety::of(&trusted.collect(), &metadata.ring);
    safety.is_doubtful = !doubted.is_empty();
    safety
}

impl From<&Status> for Work {
    fn from(status: &Status) -> Self {
        Self {
            ring: status.ring,
            counted_revision: status.counted_revision.map(|revision| revision.0),
            unchecked_blocks: status.unchecked_blocks,
            blocks_to_move: status.blocks_to_move,
            blocks_moved: status.blocks_moved,
            bytes_moved: status.bytes_moved,
            bytes_per_second: status.bytes_per_second,
            damaged_blocks: status.damaged_blocks,
            sync_micros: status.sync_micros,
            reads_directly: status.reads_directly,
            sustained_sync_micros: status.sustained_sync_micros.unwrap_or(status.sync_micros),
            sustained_read_micros: status.sustained_read_micros,
            damaged_volume: (status.damaged_volume > 0).then_some(status.damaged_volume),
        }
    }
}

impl Peers {
    pub fn new(metadata: &Metadata, group: &Group, statuses: &Statuses) -> Self {
        Self::with_symptoms(metadata, group, statuses, &HealthReports::default())
    }

    pub(crate) fn with_symptoms(
        metadata: &Metadata,
        group: &Group,
        statuses: &Statuses,
        symptoms: &HealthReports,
    ) -> Self {
        let names = HostNames::of(&metadata.peers);
        let row = |daemon| Row::new(metadata, group, statuses, &names, daemon);
        let peers = Vec::from_iter(metadata.daemons().into_iter().map(row));
        let ring = metadata.ring.version.0;
        let is_settled = |row: &Row| {
            let work = row.work.as_ref();
            work.is_some_and(|it| (it.ring, it.unchecked_blocks, it.blocks_to_move) == (ring, 0, 0))
        };
        let matters = |row: &&Row| row.stores_blocks() && (row.member || row.work.is_some());
        let storing = || peers.iter().filter(|row| row.member && row.work.is_some());
        let (_, running, majority) = group.votes();
        let mut safety = match group.is_split() {
            // Each side counts all blocks, and only its own copies.
            true => Safety::unknown(),
            false => safety(metadata, &peers, statuses, symptoms),
        };
        let mut paused = group.members.iter().flat_map(|member| &member.workers.paused);
        safety.is_paused = paused.any(|name| name == REBALANCE_WORKER);
        Self {
            ring,
            balanced: peers.iter().filter(matters).all(is_settled),
            size: storing().filter_map(|row| row.size).sum(),
            used: storing().filter_map(|row| row.used).sum(),
            blocks_to_move: peers.iter().filter_map(Row::blocks_to_move).sum(),
            left_open: left_open(metadata),
            safety,
            has_majority: group.has_quorum() && running >= majority,
            free: Free::of(metadata, statuses),
            layouts: layouts(metadata, statuses),
            classes: classes(metadata, statuses),
            peers,
        }
    }

    /// The members of the ring that work for the others.
    pub fn running(&self) -> Vec<PeerId> {
        let rows = self.peers.iter().filter(|row| row.member && row.state.is_running());
        rows.filter_map(|row| row.daemon.peer()).collect()
    }

    /// Those of them that can be relied on. One that is silent may have died just now.
    pub fn reliable(&self) -> Vec<PeerId> {
        let rows = self
            .peers
            .iter()
            .filter(|row| row.member && row.state != State::Silent && row.state.is_running());
        rows.filter_map(|row| row.daemon.peer()).collect()
    }

    /// The peers of each host, in the order of their first IDs.
    pub fn by_host(&self) -> Vec<Vec<&Row>> {
        let mut hosts: Vec<Vec<&Row>> = Vec::new();
        for row in &self.peers {
            match hosts.iter_mut().find(|host| row.host.is_some() && host[0].host == row.host) {
                Some(host) => host.push(row),
                None => hosts.push(vec![row]),
            }
        }
        hosts.sort_by_key(|rows| {
            (rows[0].host.is_none(), rows[0].host.as_deref().map(natural_order))
        });
        hosts
    }

    /// One line about all of them.
    pub fn summary(&self) -> String {
        let up = self.peers.iter().filter(|row| row.is_up()).count();
        let moving = match (self.balanced, self.blocks_to_move) {
            (true, _) => "balanced".to_owned(),
            (false, 0) => "checking the places of blocks".to_owned(),
            (false, blocks) => {
                let work = self.peers.iter().filter_map(|row| row.work.as_ref());
                let rate = work.map(|work| work.bytes_per_second).sum();
                let moving = format!("{} to move at {}/s", count(blocks, "block"), Bytes(rate));
                if self.left_open.is_empty() {
                    moving
                } else {
                    let names = some_names(self.left_open.iter().map(|volume| &*volume.name));
                    format!("{moving} (some wait until these volumes are opened again: {names})")
                }
            }
        };
        let used = share(self.used, self.size);
        format!("{up} of {} up, {used} of {} used, {moving}", self.peers.len(), Bytes(self.size))
    }
}

fn left_open(metadata: &Metadata) -> Vec<Volume> {
    let is_misplaced = |it: &Window| it.ring != metadata.ring.version || !it.excluded.is_empty();
    let unlocked = metadata.volumes.iter().filter(|volume| volume.lock.is_none());
    unlocked.filter(|volume| volume.windows.iter().any(is_misplaced)).cloned().collect()
}

/// `5.0 GiB (25%)`
pub fn share(used: u64, size: u64) -> String {
    format!("{} ({:.0}%)", Bytes(used), percent(used, size))
}

#[cfg(test)]
mod tests;
