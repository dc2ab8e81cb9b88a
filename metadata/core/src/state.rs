//! The state machine: the state that all members agree on. Only commands change it.
//!
//! Pure: no clock, no randomness, no I/O. The same commands give the same responses
//! and the same state on every member.
//!
//! A command passes the guards, which read its [description](description), and then its own function. `check.rs` has the
//! invariants.

mod admission;
mod audit;
mod check;
mod classes;
mod clones;
mod cluster_settings;
mod compaction;
mod credentials;
mod description;
mod feeds;
mod findings;
mod floor;
mod format;
mod generation;
mod group;
mod healing;
mod history;
mod holds;
mod homes;
mod incidents;
mod ledger;
mod locks;
mod logins;
mod maintenance;
mod owners;
mod peers;
mod records;
mod replays;
mod requests;
mod retirement;
mod rings;
mod sacrifices;
mod sessions;
mod settings;
mod snapshots;
mod stamps;
#[cfg(test)]
mod tests;
mod timers;
mod tokens;
mod trash;
mod validation;
mod volume_map;
mod volumes;
mod writers;

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use minicbor::{Decode, Encode};
use torus_blockstore::{PeerId, VolumeId};

use self::description::{Action, Description};
pub(crate) use self::description::{AuditContext, Sender};
pub(crate) use self::floor::Floor;
use crate::model::{
    Answer, Applied, AuditEntry, Command, Event, FaultLog, FeatureLevel, Fork, GlobalMetadata,
    Group, Healing, Incident, IssuedCredentials, Ledger, Maintenance, NodeId, Outcome, Peer, Query,
    Refusal, Response, Revision, Ring, RingVersion, Sacrifices, Session, SessionId, Table, Token,
    TokenId, Volume, VolumeDefaults,
};

/// The volumes in one page of a list.
const PAGE_VOLUMES: usize = 128;

/// The metadata of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct State {
    #[n(0)]
    pub(crate) revision: Revision,
    /// `None` before `init`.
    #[n(1)]
    pub(crate) global: Option<GlobalMetadata>,
    /// The last volume ID that was assigned.
    #[n(2)]
    pub(crate) last_volume_id: u64,
    #[n(3)]
    pub(crate) volumes: volume_map::VolumeMap,
    /// Key: `Volume::name`. The names are in the volumes, so they are not stored.
    #[cbor(skip)]
    pub(crate) names: BTreeMap<String, VolumeId>,
    /// The version of the current ring; 0 before `init`.
    #[n(4)]
    pub(crate) ring: RingVersion,
    /// The current ring, and those that open windows refer to.
    #[n(5)]
    pub(crate) rings: BTreeMap<RingVersion, Ring>,
    #[n(6)]
    pub(crate) peers: BTreeMap<PeerId, Peer>,
    /// The last node ID that was assigned in this Raft group.
    #[n(7)]
    pub(crate) last_node_id: NodeId,
    /// The newest node ID in the Raft group of each peer.
    #[n(8)]
    pub(crate) nodes: BTreeMap<PeerId, NodeId>,
    #[n(9)]
    pub(crate) sessions: BTreeMap<SessionId, Session>,
    /// Counts the Raft groups that have continued with this state; 0 before `init`.
    #[n(10)]
    pub(crate) generation: u64,
    /// All members support the commands up to this level.
    #[n(11)]
    pub(crate) level: FeatureLevel,
    /// Volume IDs that a former generation may have assigned. It is not known whether these volumes
    /// exist or were deleted.
    #[n(12)]
    pub(crate) lost: Vec<RangeInclusive<u64>>,
    #[n(13)]
    pub(crate) group: Group,
    #[n(14)]
    #[cbor(default)]
    pub(crate) healing: Healing,
    #[n(15)]
    #[cbor(default)]
    pub(crate) tokens: BTreeMap<TokenId, Token>,
    #[n(16)]
    #[cbor(default)]
    pub(crate) credentials: Vec<IssuedCredentials>,
    /// The last changes that users have made, oldest first.
    #[n(17)]
    #[cbor(default)]
    pub(crate) audit: VecDeque<AuditEntry>,
    /// The number of the entry before the first one in `audit`.
    #[n(18)]
    #[cbor(default)]
    pub(crate) audit_dropped: u64,
    /// Deleted volumes that can be brought back.
    #[n(19)]
    #[cbor(default)]
    pub(crate) trash: BTreeMap<VolumeId, Volume>,
    /// With their numbers, oldest first.
    #[n(20)]
    #[cbor(default)]
    pub(crate) incidents: VecDeque<(u64, Incident)>,
    #[n(21)]
    #[cbor(default)]
    pub(crate) tables: BTreeMap<Table, records::Rows>,
    #[n(22)]
    #[cbor(default)]
    pub(crate) defaults: VolumeDefaults,
    /// The highest stamp of each store, and the session that has reported last. No watch needs them. `None` before level 10.
    #[n(23)]
    pub(crate) stamps: Option<BTreeMap<PeerId, (u64, SessionId)>>,
    /// `None` until a leader has set it.
    #[n(24)]
    pub(crate) floor: Option<Floor>,
    #[n(25)]
    pub(crate) name: Option<String>,
    /// `None` while no host is in maintenance.
    #[n(26)]
    pub(crate) maintenance: Option<Maintenance>,
    /// `None` while there are none.
    #[n(27)]
    pub(crate) sacrifices: Option<Sacrifices>,
    /// `None` in the first generation, and if the present one began before level 11.
    #[n(28)]
    pub(crate) fork: Option<Fork>,
    /// `None` until a command of level 11 has needed it.
    #[n(29)]
    pub(crate) ledger: Option<Ledger>,
    /// The place of each ID in `credentials`.
    #[cbor(skip)]
    pub(crate) credentials_by_id: BTreeMap<uuid::Uuid, usize>,
    /// Bytes of text in `audit`.
    #[cbor(skip)]
    pub(crate) audit_size: usize,
}

/// The result of a command that was not rejected.
struct Change {
    outcome: Outcome,
    /// The events for watches. `None`: nothing was changed, so there is no new revision.
    events: Option<Vec<Event>>,
}

impl Change {
    fn with(outcome: Outcome, events: Vec<Event>) -> Result<Self, Refusal> {
        Ok(Self { outcome, events: Some(events) })
    }

    fn done(events: Vec<Event>) -> Result<Self, Refusal> {
        Self::with(Outcome::Done, events)
    }

    fn nothing() -> Result<Self, Refusal> {
        Ok(Self { outcome: Outcome::Done, events: None })
    }
}

impl State {
    /// Applies a command. The events belong to the revision in the
    /// response; there are none if nothing was changed.
    pub fn apply(&mut self, command: Command) -> (Response, Vec<Event>) {
        let before = torus_base::is_checking!().then(|| self.clone());
        let (response, events) = match self.try_apply(command) {
            Ok((outcome, events)) => (Ok(Applied { revision: self.revision, outcome }), events),
            Err(refusal) => (Err(refusal), Vec::new()),
        };
        if let Some(before) = before {
            self.check_change(&before, &response);
        }
        (response, events)
    }

    fn try_apply(&mut self, command: Command) -> Result<(Outcome, Vec<Event>), Refusal> {
        let may_release = self.admit(&command)?;
        let Change { outcome, events } = self.change(command)?;
        let Some(mut events) = events else { return Ok((outcome, Vec::new())) };
        if may_release {
            self.drop_retired(&mut events);
        }
        self.revision = self.next_revision();
        Ok((outcome, events))
    }

    /// Answers a query.
    pub fn answer(&self, query: &Query) -> Answer {
        let revision = self.revision;
        match query {
            Query::Cluster => Answer::Cluster {
                global: self.global.clone(),
                last_volume_id: self.last_volume_id,
                generation: self.generation,
                level: self.level,
                revision,
                healing: self.healing,
                defaults: self.defaults.clone(),
                name: self.name.clone(),
                maintenance: self.maintenance.clone(),
                sacrifices: self.sacrifices.clone(),
            },
            Query::Volumes => self.list(self.volumes.values().chain(self.trash.values())),
            Query::LiveVolumes => self.list(self.volumes.values()),
            Query::Family(id) => self.list(self.volumes.family(*id).into_values()),
            Query::VolumesById(ids) => {
                self.list(ids.iter().filter_map(|id| self.live_or_trashed(*id)))
            }
            Query::Deleted(ids) => self.deleted_among(ids),
            Query::VolumesFrom(first) => {
                let mut rest = self.volumes.range(*first..);
                let volumes = rest.by_ref().take(PAGE_VOLUMES).cloned().collect();
                Answer::VolumePage { volumes, next: rest.next().map(|it| it.id), revision }
            }
            Query::VolumeByName(name) => {
                let volume = self.names.get(name).and_then(|id| self.volumes.get(id));
                Answer::Volume { volume: volume.cloned(), revision }
            }
            Query::VolumeById(id) => {
                Answer::Volume { volume: self.volumes.get(id).cloned(), revision }
            }
            Query::Ring(version) => {
                let ring = self.rings.get(&version.unwrap_or(self.ring)).cloned();
                Answer::Ring { ring, revision }
            }
            Query::Peers => {
                Answer::Peers { peers: self.peers.values().cloned().collect(), revision }
            }
            Query::Sessions => {
                Answer::Sessions { sessions: self.sessions.values().cloned().collect(), revision }
            }
            Query::Group => Answer::Group { group: self.group.clone(), revision },
            Query::Tokens => {
                Answer::Tokens { tokens: self.tokens.values().cloned().collect(), revision }
            }
            Query::Credentials => self.list_credentials(),
            Query::Ledger => self.show_ledger(),
            Query::IncidentsAfter(number) => self.incidents_after(*number),
            Query::Record(table, key) => self.one_record(*table, key),
            Query::Records(table, known) => self.records(*table, *known),
            Query::RecordsAbout(table, volume) => self.records_about(*table, *volume),
            Query::Audit => self.audit_page(None),
            Query::AuditAfter(number) => self.audit_page(Some(*number)),
        }
    }

    pub fn list<'a>(&self, volumes: impl Iterator<Item = &'a Volume>) -> Answer {
        let Self { last_volume_id, revision, .. } = *self;
        let (volumes, trash) = volumes.cloned().partition(|volume| volume.trashed.is_none());
        Answer::Volumes { volumes, last_volume_id, lost: self.lost.clone(), revision, trash }
    }

    /// The current revision.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The feature level up to which commands can be used.
    pub fn level(&self) -> FeatureLevel {
        self.level
    }

    /// Counts the Raft groups that have continued with this state.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// How many volumes there are.
    pub fn volume_count(&self) -> usize {
        self.volumes.len()
    }

    /// The open sessions.
    pub fn sessions(&self) -> impl Iterator<Item = &Session> {
        self.sessions.values()
    }

    /// The open sessions, by their IDs.
    pub fn sessions_by_id(&self) -> &BTreeMap<SessionId, Session> {
        &self.sessions
    }

    /// The settings of the cluster; `None` before `init`.
    pub fn global(&self) -> Option<&GlobalMetadata> {
        self.global.as_ref()
    }

    /// The members of the Raft group.
    pub fn group(&self) -> &Group {
        &self.group
    }

    /// The registered peers.
    pub fn peers(&self) -> &BTreeMap<PeerId, Peer> {
        &self.peers
    }

    /// The newest node ID of a peer in the Raft group.
    pub fn node_of(&self, peer: PeerId) -> Option<NodeId> {
        self.nodes.get(&peer).copied()
    }

    /// A volume that is not in the trash.
    pub fn find_volume(&self, id: VolumeId) -> Option<&Volume> {
        self.volumes.get(&id)
    }

    /// Whether a leader has set the floor from which epochs and INode indexes are assigned.
    pub fn has_floor(&self) -> bool {
        self.floor.is_some()
    }

    /// Allows the commands of a feature level. The level never falls.
    pub fn raise_level(&mut self, level: FeatureLevel) {
        self.level = self.level.max(level);
    }

    /// Runs the guards. Returns [`Description::may_release`].
    fn admit(&self, command: &Command) -> Result<bool, Refusal> {
        let Description { level, action, volumes, may_release, .. } = command.description();
        if self.global.is_none() && action != Action::Bootstrap {
            return Err(Refusal::NotInitialised);
        }
        self.level.require(level)?;
        // The command's own function refuses a volume that does not exist, or looks for it in the trash.
        for volume in volumes.iter().filter_map(|id| self.volumes.get(id)) {
            feeds::guard(volume, action, level)?;
            format::guard(volume, action, level)?;
            owners::guard(volume, action)?;
        }
        Ok(may_release)
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each command")]
    fn change(&mut self, command: Command) -> Result<Change, Refusal> {
        match command {
            Command::Init { global, ring } => self.init(global, ring),
            Command::AllocateNode { peer } => self.allocate_node(peer),
            Command::RegisterPeer(peer) => self.register_peer(peer),
            Command::DescribePeer { peer, site } => self.describe_peer(peer, site),
            Command::RemovePeer(peer) => self.remove_peer(peer),
            Command::GiveUpPeer(peer) => self.give_up_peer(peer),
            Command::SetVotersMax(voters_max) => self.set_voters_max(voters_max),
            Command::SetRing(ring) => self.set_ring(ring),
            Command::CreateVolume { name, size, spec, key } => {
                self.create_volume(name, size, spec, key)
            }
            Command::RenewCredentials { id, now_ms, authority } => {
                self.renew_credentials(id, now_ms, authority)
            }
            Command::ChangeVolumeKey { volume, former, key } => {
                self.change_volume_key(volume, former, key)
            }
            Command::DeleteVolume { volume, force } => self.delete_volume(volume, force),
            Command::RenameVolume { name, to } => self.rename_volume(&name, to),
            Command::CloneVolume { volume, snapshot, name } => {
                self.clone_volume(volume, snapshot, name)
            }
            Command::ResizeVolume { volume, epoch, size, request } => {
                self.resize_volume(volume, epoch, size, request)
            }
            Command::DeleteSnapshot { volume, snapshot, force } => {
                self.delete_snapshot(volume, snapshot, force)
            }
            Command::PinSnapshot { volume, snapshot, session } => self
                .for_old_client(volume, |state| {
                    state.pin_snapshot(volume, snapshot, session, false)
                }),
            Command::AskWriters { volumes, task } => self.ask_writers(volumes, task, false),
            Command::AskSeveralWriters { volumes, task } => self.ask_writers(volumes, task, true),
            Command::TakeStep { volume, epoch, request, group, step } => {
                self.take_step(volume, epoch, request, &group, step)
            }
            Command::Provision(new) => self.provision(*new),
            Command::RetireVolume { volume, kept, now_ms } => {
                self.retire_volume(volume, kept, now_ms)
            }
            Command::RetireSnapshot { volume, snapshot } => self.retire_snapshot(volume, snapshot),
            Command::EvictWriter { volume, epoch } => self.evict_writer(volume, epoch),
            Command::WantLock(volume) => self.want_lock(volume),
            Command::ShareVolume { volume, session } => self.share_volume(volume, session),
            Command::SetTenancy { volume, tenancy } => self.set_tenancy(volume, tenancy),
            Command::MarkComplete(volume) => self.mark_complete(volume),
            Command::WithdrawRequest { request } => self.withdraw_request(request),
            Command::OpenSession { owner, ttl_ms, origin } => {
                self.open_session(owner, ttl_ms, origin)
            }
            Command::CloseSession(session) => self.close_session(session),
            Command::ExpireSessions(sessions) => self.expire_sessions(&sessions),
            Command::LockVolume { volume, session, writer, former }
            | Command::LockFedVolume { volume, session, writer, former } => self
                .for_old_client(volume, |state| {
                    state.lock_volume(volume, session, writer, former, None)
                }),
            Command::LockAnyVolume { volume, session, writer, former } => {
                self.lock_volume(volume, session, writer, former, None)
            }
            Command::LockPlacedVolume { volume, session, writer, former, level } => self
                .lock_volume(volume, session, writer, former, level.or(Some(FeatureLevel::ROOM))),
            Command::ReportSite(volume, epoch, site) => self.report_site(volume, epoch, site),
            Command::MoveHomes(ring, moves) => self.move_homes(ring, moves),
            Command::PinAnySnapshot { volume, snapshot, session } => {
                self.pin_snapshot(volume, snapshot, session, true)
            }
            Command::RaiseFormat { volume, epoch, format } => {
                self.raise_format(volume, epoch, format)
            }
            Command::BeginCompaction(volume) => self.begin_compaction(volume),
            Command::EndCompaction { volume, id, forwarding } => {
                self.end_compaction(volume, id, forwarding)
            }
            Command::RecoverForwardings { volume, found, is_complete } => {
                self.recover_forwardings(volume, found, is_complete)
            }
            Command::MarkSwept { volume, version } => self.mark_swept(volume, version),
            Command::RecordFindings(all) => self.record_findings(all),
            Command::AcknowledgeLoss(volume) => self.acknowledge_loss(volume),
            Command::ReportStore(peer, report) => self.report_store(peer, report),
            Command::RecordFaults(peer, faults, now_ms) => {
                self.change_faults(peer, |log| log.with(faults, now_ms))
            }
            Command::ClearFaults(peer) => self.change_faults(peer, |_| FaultLog::default()),
            Command::ForgetClient(volume) => self.forget_client(volume),
            Command::CutLog(volume) => self.cut_log(volume),
            Command::ReportCutLog(volume, epoch) => self.report_cut_log(volume, epoch),
            Command::ReportStall(volume, epoch, is_stalled) => {
                self.report_stall(volume, epoch, is_stalled)
            }
            Command::RecordSpace { volume, all, own } => self.record_space(volume, all, own),
            Command::RelockVolume { volume, session, epoch } => {
                self.relock_volume(volume, session, epoch)
            }
            Command::UnlockVolume { volume, epoch, swept_snapshots } => {
                self.unlock_volume(volume, epoch, swept_snapshots)
            }
            Command::ReserveINodes { volume, epoch, count } => {
                self.reserve_inodes(volume, epoch, count)
            }
            Command::CommitWindow { volume, window } => self.commit_window(volume, window),
            Command::CommitHead { volume, head } => self.commit_head(volume, head),
            Command::CommitSnapshot { volume, epoch, name, size, created_ms, request } => {
                self.commit_snapshot(volume, epoch, (name, size), created_ms, request)
            }
            Command::RestoreSnapshot { volume, epoch, snapshot } => {
                self.restore_snapshot(volume, epoch, snapshot)
            }
            Command::CommitFlattened { volume, epoch, request } => {
                self.commit_flattened(volume, epoch, request)
            }
            Command::RejectRequest { volume, epoch, request, error } => {
                self.reject_request(volume, epoch, request, error)
            }
            Command::ForgetLostVolumes => self.forget_lost_volumes(),
            Command::OpenPeerSession { peer, ttl_ms } => self.open_peer_session(peer, ttl_ms),
            Command::RecordStamp(session, stamp) => self.record_stamp(session, stamp),
            Command::MarkUnswept(volume) => self.mark_unswept(volume),
            Command::CountAbsence { elapsed_ms, unknown_too } => {
                self.count_absence(elapsed_ms, unknown_too)
            }
            Command::SetHealing(healing) => self.set_healing(healing),
            Command::ChangeCluster(settings) => self.change_cluster(&settings),
            Command::LendReserve(until_ms) => self.lend_reserve(until_ms),
            Command::KeepCopies => self.keep_copies(),
            Command::ReportFormerState(former) => self.report_former_state(*former),
            Command::SetClusterName(name) => self.set_cluster_name(name),
            Command::SetMaintenance { host, until_ms } => self.set_maintenance(host, until_ms),
            Command::ExpireMaintenance { now_ms } => self.expire_maintenance(now_ms),
            Command::CreateToken(token) => self.create_token(token),
            Command::UseToken { token, now_ms } => self.use_token(token, now_ms),
            Command::RevokeToken(token) => self.revoke_token(token),
            Command::AddCredentials(credentials) => self.add_credentials(credentials),
            Command::RevokeCredentials(id) => self.revoke_credentials(id),
            Command::AgeLedger { elapsed_ms, now_ms } => self.age_ledger(elapsed_ms, now_ms),
            Command::AdoptCredentials(credentials) => self.adopt_credentials(credentials),
            Command::FixEnd(id) => self.fix_end(id),
            Command::ReviewAccess { revoke, kept } => self.review_access(revoke, kept),
            Command::SetAuthorities { accepted, kept } => self.set_authorities(accepted, kept),
            Command::AddLogin(id, login, authority) => self.add_login(id, login, authority),
            Command::SetPassword(id, password) => self.set_password(id, password),
            Command::RevokeLogin(id) => self.revoke_login(id),
            Command::RecordUse(ids, now_ms) => self.record_use(&ids, now_ms),
            Command::ChangeVolume { volume, settings } => self.change_volume(volume, settings),
            Command::SetVolumeDefaults(defaults) => self.set_volume_defaults(defaults),
            Command::CreateOwnVolume { credentials, name, size, key } => {
                self.create_own_volume(credentials, name, size, key)
            }
            Command::RecordIncident(incident) => self.record_incident(incident),
            Command::Transact(transaction) => self.transact(transaction),
            Command::WantPage { volume, page } => self.want_page(volume, page),
            Command::RecordExport(volume, _) => self.volume(volume).and(Change::nothing()),
            Command::RecordChange(entry) => self.record_change(entry),
            Command::TrashVolume { volume, force, now_ms } => {
                self.trash_volume(volume, force, now_ms)
            }
            Command::UndeleteVolume { volume, name } => self.undelete_volume(volume, name),
            Command::PurgeVolume(volume) => self.purge_volume(volume),
            Command::CoolNow(volume) => self.cool_now(volume),
            Command::Cool { elapsed_ms } => self.cool(elapsed_ms),
            Command::AgeHistory { elapsed_ms, now } => self.age_history(elapsed_ms, now),
            Command::ShortenHistory(volume, shortening) => self.shorten_history(volume, shortening),
            Command::Rewind { volumes, now, keeps_size } => {
                self.rewind(volumes, now, keeps_size == Some(true))
            }
            Command::HoldMoment(volume, moment, session) => {
                self.hold_moment(volume, moment, session)
            }
            Command::KeepMoments(name, moments) => self.keep_moments(&name, moments),
            Command::EndReplay { volume, epoch, result, now } => {
                self.end_replay((volume, epoch), result, now)
            }
            Command::AgeTrash { elapsed_ms } => self.age_trash(elapsed_ms),
            Command::ProtectSnapshot { volume, snapshot, is_protected } => {
                self.protect_snapshot(volume, snapshot, is_protected)
            }
            Command::SnapshotClosed { volume, head, name, created_ms } => {
                self.snapshot_closed(volume, &head, name, created_ms)
            }
        }
    }

    fn init(&mut self, global: GlobalMetadata, ring: Ring) -> Result<Change, Refusal> {
        if self.global.is_some() {
            return Err(Refusal::AlreadyInitialised);
        }
        if !block_size_is_valid(global.block_size) {
            return Err(Refusal::BLOCK_SIZE);
        }
        if ring.version != RingVersion(1) {
            return Err(Refusal::RingVersion { current: RingVersion(0), found: ring.version });
        }
        rings::validate(&ring)?;
        self.ring = ring.version;
        self.rings.insert(ring.version, ring.clone());
        self.global = Some(global.clone());
        self.generation = 1;
        Change::done(vec![Event::Initialised(global), Event::RingChanged(ring)])
    }

    fn next_revision(&self) -> Revision {
        Revision(self.revision.0 + 1)
    }
}

pub use admission::Basis;
pub use group::validate_voters_max;
pub use rings::validate as validate_ring;
pub use timers::LeaderTimers;

/// The largest [`GlobalMetadata::block_size`].
pub const BLOCK_SIZE_MAX: u32 = 32 << 20;

/// What [`GlobalMetadata::block_size`] may be.
pub fn block_size_is_valid(block_size: u32) -> bool {
    const MIN: u32 = 64 << 10;
    block_size.is_power_of_two() && (MIN..=BLOCK_SIZE_MAX).contains(&block_size)
}
