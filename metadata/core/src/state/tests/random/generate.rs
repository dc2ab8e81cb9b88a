//! Random commands of every kind. They name objects of the state, so that many of them succeed.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use torus_blockstore::{BlockIndex, Epoch, INodeIndex, PeerId, VolumeId};
use torus_dial::{Access, Duty, Name, Quota, Role, User};
use uuid::Uuid;

use crate::fixtures;
use crate::model::{
    AccessId, AuditEntry, AuthorityId, Census, Clock, ClusterSetting, Command, CommandKind, Feed,
    Findings, Forwarding, Head, Healing, HomePolicy, Incident, IssuedCredentials, LogPosition,
    Login, LoginId, LoginKind, Loss, Past, Provision, RecordEdit, Ring, SessionId, Shortening,
    Site, Snapshot, SnapshotId, SnapshotOwner, Step, StoreReport, Table, Task, Tenancy, Token,
    TokenId, Transaction, Volume, VolumeDefaults, VolumeEdit, VolumeFormat, VolumeSetting, Window,
    WriterId, WriterRequestId, WriterSite,
};
use crate::model::{CredentialsId, Faults, FeatureLevel, Moment, SessionOrigin};
use crate::state::State;

/// The objects and the random values for one command.
pub(super) struct Generator<'a> {
    state: &'a State,
    random: &'a mut StdRng,
    /// A volume of the state, or one that does not exist.
    volume: Volume,
}

impl<'a> Generator<'a> {
    pub(super) fn new(state: &'a State, random: &'a mut StdRng, kind: CommandKind) -> Self {
        let suits = |volume: &&Volume| match kind {
            CommandKind::EndReplay => volume.replay().is_some(),
            CommandKind::CutLog => volume.is_end_in_doubt(),
            CommandKind::RecordFindings => volume.end_of_windows().is_some(),
            CommandKind::Rewind
            | CommandKind::Provision
            | CommandKind::HoldMoment
            | CommandKind::KeepMoments => volume.points().count() > 1,
            CommandKind::CommitHead | CommandKind::CommitSnapshot => volume.lock.is_some(),
            CommandKind::RejectRequest | CommandKind::TakeStep => !volume.requests.is_empty(),
            CommandKind::AskWriters | CommandKind::AskSeveralWriters => volume.lock.is_some(),
            _ => false,
        };
        let suited = state.volumes.values().filter(suits).choose(random);
        let missing = || Volume::new(volume_id(999), "gone".to_owned(), 4096, Default::default());
        let volume = suited.or_else(|| state.volumes.values().choose(random));
        let volume = volume.map_or_else(missing, Volume::clone);
        Self { state, random, volume }
    }

    #[expect(clippy::too_many_lines, reason = "one row for each command")]
    #[rustfmt::skip]
    pub(super) fn command(&mut self, kind: CommandKind) -> Command {
        use {Command as C, CommandKind as K};

        let state = self.state;
        let volume = self.volume.id;
        // Now and then, an epoch that the volume does not have.
        let epoch = Epoch(self.volume.epoch.0 + u64::from(self.one_in(20)));
        let session = self.pick(state.sessions.keys().copied()).unwrap_or(SessionId(1));
        let snapshot = self.snapshot();
        let request = self.pick(self.volume.requests.clone()).map(|request| request.id);
        let some_request = request.unwrap_or(WriterRequestId(1));
        let trashed = self.pick(state.trash.keys().copied()).unwrap_or(volume);
        let peer = self.peer();
        let name = self.name();
        let size = 4096 * (1 + self.below(4));
        let force = self.one_in(2);
        let writer = self.maybe(WriterId(1));
        let former = Some(epoch);
        let key = self.one_in(4).then(|| fixtures::key(1));
        let id = Uuid::from_u128(self.below(3).into());
        let origin = SessionOrigin { credentials: Some(CredentialsId(id)), is_job: force };
        let now = state.revision.0;
        let now_ms = now * 1000;
        let elapsed_ms = 10_u64.pow(self.random.random_range(3..10));
        match kind {
            K::Init => fixtures::init(),
            K::AllocateNode => C::AllocateNode { peer },
            K::RegisterPeer => C::RegisterPeer(fixtures::peer(peer.0.as_u128())),
            K::DescribePeer => C::DescribePeer { peer, site: Site { machine: name, ..Site::default() } },
            K::RemovePeer => C::RemovePeer(peer),
            K::GiveUpPeer => C::GiveUpPeer(peer),
            K::SetVotersMax => C::SetVotersMax(self.random.random_range(1..6)),
            K::SetRing => C::SetRing(self.ring()),
            K::SetHealing => C::SetHealing(self.healing()),
            K::SetClusterName => C::SetClusterName(self.maybe(name)),
            K::ChangeCluster => C::ChangeCluster(vec![
                ClusterSetting::Name(self.maybe(name)),
                ClusterSetting::HealAfterMs(self.maybe(60_000)),
                ClusterSetting::Maintenance(force),
                ClusterSetting::VotersMax(self.random.random_range(1..6)),
            ]),
            K::LendReserve => C::LendReserve(self.maybe(now_ms)),
            K::RecordFaults => C::RecordFaults(peer, Faults::of_data(now_ms % 11, 1), now_ms),
            K::ClearFaults => C::ClearFaults(peer),
            K::ForgetClient => C::ForgetClient(volume),
            K::KeepCopies => C::KeepCopies,
            K::ReportFormerState => C::ReportFormerState(Box::new(state.as_former(name, now_ms))),
            K::SetMaintenance => C::SetMaintenance { host: "127.0.0.1".to_owned(), until_ms: self.maybe(now_ms) },
            K::ExpireMaintenance => C::ExpireMaintenance { now_ms },
            K::SetVolumeDefaults => C::SetVolumeDefaults(self.defaults()),
            K::ForgetLostVolumes => C::ForgetLostVolumes,
            K::RecordStamp => C::RecordStamp(session, self.below(9)),
            K::ReportStore => C::ReportStore(peer, StoreReport { is_full: force, damage: self.below(2) }),
            K::RecordChange => C::RecordChange(AuditEntry::by_peer("h", now_ms, name)),
            K::RecordExport => C::RecordExport(volume, self.maybe(snapshot)),
            K::RecordIncident => {
                C::RecordIncident(Incident { at_ms: now_ms, kind: name, subject: "s".into(), message: "m".into() })
            }
            K::CountAbsence => C::CountAbsence { elapsed_ms, unknown_too: force },
            K::AgeTrash => C::AgeTrash { elapsed_ms },
            K::Cool => C::Cool { elapsed_ms },
            K::AgeHistory => C::AgeHistory { elapsed_ms, now },
            K::OpenSession => C::OpenSession { owner: name, ttl_ms: 1000, origin: self.maybe(origin) },
            K::OpenPeerSession => C::OpenPeerSession { peer, ttl_ms: 1000 },
            K::CloseSession => C::CloseSession(session),
            K::ExpireSessions => C::ExpireSessions(vec![session]),
            K::CreateToken => {
                C::CreateToken(Token { id: TokenId(id), created_ms: now_ms, expires_ms: 2 * now_ms, uses: 2 })
            }
            K::UseToken => C::UseToken { token: TokenId(id), now_ms },
            K::RevokeToken => C::RevokeToken(TokenId(id)),
            K::AddCredentials => C::AddCredentials(self.credentials(id, now_ms)),
            K::RenewCredentials => C::RenewCredentials { id, now_ms, authority: AuthorityId(id) },
            K::RevokeCredentials => C::RevokeCredentials(id),
            K::AgeLedger => C::AgeLedger { elapsed_ms, now_ms },
            K::AdoptCredentials => C::AdoptCredentials(self.credentials(id, now_ms)),
            K::FixEnd => C::FixEnd(CredentialsId(id)),
            K::ReviewAccess => C::ReviewAccess { revoke: force, kept: self.maybe(CredentialsId(id)) },
            K::SetAuthorities => {
                C::SetAuthorities { accepted: vec![AuthorityId(id)], kept: self.maybe(CredentialsId(id)) }
            }
            K::AddLogin => {
                let (credentials, kind) = (CredentialsId(id), LoginKind::Token);
                let login = Login { credentials, kind, created_ms: 0, expires_ms: elapsed_ms, is_adopted: force };
                C::AddLogin(LoginId(id), login, AuthorityId(id))
            }
            K::SetPassword => C::SetPassword(CredentialsId(id), key),
            K::RevokeLogin => C::RevokeLogin(LoginId(id)),
            K::RecordUse => C::RecordUse(vec![AccessId::credentials(id)], now_ms),
            K::CreateVolume => C::CreateVolume { name, size, spec: self.maybe(Default::default()), key },
            K::CreateOwnVolume => C::CreateOwnVolume { credentials: id, name, size, key },
            K::Provision => C::Provision(Box::new(Provision { name, size, key, ..self.provision() })),
            K::CloneVolume => C::CloneVolume { volume, snapshot, name },
            K::DeleteVolume => C::DeleteVolume { volume, force },
            K::TrashVolume => C::TrashVolume { volume, force, now_ms },
            K::RetireVolume => C::RetireVolume { volume, kept: self.maybe(snapshot).into_iter().collect(), now_ms },
            K::UndeleteVolume => C::UndeleteVolume { volume: trashed, name },
            K::PurgeVolume => C::PurgeVolume(trashed),
            K::RenameVolume => C::RenameVolume { name: self.volume.name.clone(), to: name },
            K::ChangeVolume => C::ChangeVolume { volume, settings: self.settings() },
            K::ResizeVolume => C::ResizeVolume { volume, epoch: self.maybe(epoch), size, request },
            K::ChangeVolumeKey => C::ChangeVolumeKey { volume, former: [1; 16], key: fixtures::key(2) },
            K::SetTenancy => {
                C::SetTenancy { volume, tenancy: Tenancy { controller: Name::from_text(&name), ticket: id } }
            }
            K::CoolNow => C::CoolNow(volume),
            K::LockVolume => C::LockVolume { volume, session, writer, former },
            K::LockFedVolume => C::LockFedVolume { volume, session, writer, former },
            K::LockAnyVolume => C::LockAnyVolume { volume, session, writer, former },
            K::LockPlacedVolume => {
                C::LockPlacedVolume { volume, session, writer, former, level: self.maybe(FeatureLevel::OWN) }
            }
            K::RelockVolume => C::RelockVolume { volume, session, epoch },
            K::UnlockVolume => {
                C::UnlockVolume { volume, epoch, swept_snapshots: self.maybe(self.volume.snapshots.len() as u64) }
            }
            K::WantLock => C::WantLock(volume),
            K::ShareVolume => C::ShareVolume { volume, session },
            K::EvictWriter => C::EvictWriter { volume, epoch },
            K::ReserveINodes => C::ReserveINodes { volume, epoch, count: 1 + self.below(3) },
            K::CommitWindow => C::CommitWindow { volume, window: self.window(epoch) },
            K::CommitHead => C::CommitHead { volume, head: self.head(epoch) },
            K::CommitFlattened => C::CommitFlattened { volume, epoch, request },
            K::RejectRequest => C::RejectRequest { volume, epoch, request: some_request, error: name },
            K::TakeStep => C::TakeStep { volume, epoch, request: some_request, group: vec![volume], step: Step::Ready },
            K::RaiseFormat => {
                C::RaiseFormat { volume, epoch, format: self.one_of([VolumeFormat::Upgradable, VolumeFormat::New]) }
            }
            K::ReportSite => C::ReportSite(volume, epoch, WriterSite { host: self.maybe("127.0.0.1".to_owned()) }),
            K::ReportStall => C::ReportStall(volume, epoch, force),
            K::ReportCutLog => C::ReportCutLog(volume, epoch),
            K::AskWriters => C::AskWriters { volumes: self.group(), task: self.task(size) },
            K::AskSeveralWriters => C::AskSeveralWriters { volumes: self.group(), task: self.task(size) },
            K::WithdrawRequest => C::WithdrawRequest { request: some_request },
            K::CommitSnapshot => {
                C::CommitSnapshot { volume, epoch, name: self.snapshot_name(), size, created_ms: now_ms, request }
            }
            K::SnapshotClosed => {
                let head = self.volume.head.clone().unwrap_or_else(|| self.head(epoch));
                C::SnapshotClosed { volume, head, name: self.snapshot_name(), created_ms: now_ms }
            }
            K::PinSnapshot => C::PinSnapshot { volume, snapshot, session },
            K::PinAnySnapshot => C::PinAnySnapshot { volume, snapshot, session },
            K::ProtectSnapshot => C::ProtectSnapshot { volume, snapshot, is_protected: force },
            K::RestoreSnapshot => C::RestoreSnapshot { volume, epoch, snapshot },
            K::DeleteSnapshot => C::DeleteSnapshot { volume, snapshot, force },
            K::RetireSnapshot => C::RetireSnapshot { volume, snapshot },
            K::Transact => C::Transact(self.transaction(epoch)),
            K::WantPage => C::WantPage { volume, page: self.below(4) },
            K::MarkComplete => C::MarkComplete(volume),
            K::BeginCompaction => C::BeginCompaction(volume),
            K::EndCompaction => {
                let forwarding = self.forwarding();
                C::EndCompaction { volume, id: forwarding.id, forwarding: self.maybe(forwarding) }
            }
            K::RecoverForwardings => {
                C::RecoverForwardings { volume, found: vec![self.forwarding()], is_complete: force }
            }
            K::MarkSwept => C::MarkSwept { volume, version: self.volume.content_version() },
            K::MarkUnswept => C::MarkUnswept(volume),
            K::RecordSpace => C::RecordSpace { volume, all: size, own: vec![(snapshot, size)] },
            K::MoveHomes => C::MoveHomes(state.ring, [(volume, self.maybe("127.0.0.1".to_owned()))].into()),
            K::RecordFindings => C::RecordFindings(vec![(volume, self.findings())]),
            K::AcknowledgeLoss => C::AcknowledgeLoss(volume),
            K::CutLog => C::CutLog(volume),
            K::ShortenHistory => {
                let all = [Shortening::LogBefore(snapshot), Shortening::WholeLog, Shortening::PointsFrom(snapshot)];
                C::ShortenHistory(volume, self.one_of(all))
            }
            K::Rewind => {
                let all = [Past::Second(self.second()), Past::Snapshot(snapshot)];
                C::Rewind { volumes: vec![(volume, epoch, self.one_of(all))], now, keeps_size: self.maybe(true) }
            }
            K::HoldMoment => C::HoldMoment(volume, self.moment(), session),
            K::KeepMoments => C::KeepMoments(name, vec![(volume, self.moment(), size)]),
            K::EndReplay => C::EndReplay { volume, epoch, result: self.one_of([Ok(size), Err(name)]), now },
        }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random.random_range(0..limit)
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.random.random_ratio(1, count)
    }

    fn maybe<T>(&mut self, value: T) -> Option<T> {
        self.one_in(2).then_some(value)
    }

    fn pick<T>(&mut self, all: impl IntoIterator<Item = T>) -> Option<T> {
        all.into_iter().choose(self.random)
    }

    fn one_of<T, const N: usize>(&mut self, all: [T; N]) -> T {
        self.pick(all).unwrap()
    }

    fn name(&mut self) -> String {
        format!("n{}", self.below(5))
    }

    fn peer(&mut self) -> PeerId {
        fixtures::peer_id((1 + self.below(5)).into())
    }

    fn snapshot(&mut self) -> SnapshotId {
        let all = self.volume.snapshots.iter().map(|snapshot| snapshot.id);
        all.choose(self.random).unwrap_or(SnapshotId(1))
    }

    fn snapshot_name(&mut self) -> String {
        let is_point = self.volume.history.is_some() && !self.one_in(4);
        if is_point { Snapshot::POINT.to_owned() } else { self.name() }
    }

    /// A second soon after a point of the history.
    fn second(&mut self) -> u64 {
        let point = self.volume.points().choose(self.random);
        point.map_or(0, |point| point.clock().second) + self.below(3)
    }

    fn moment(&mut self) -> Moment {
        let second = self.second();
        let any = Moment { base: self.snapshot(), end: self.snapshot(), second };
        self.volume.moment_at(second).filter(|_| !self.one_in(5)).unwrap_or(any)
    }

    fn group(&mut self) -> Vec<VolumeId> {
        let other = self.pick(self.state.volumes.values()).filter(|_| self.one_in(3));
        [self.volume.id].into_iter().chain(other.map(|volume| volume.id)).collect()
    }

    fn task(&mut self, size: u64) -> Task {
        match self.below(4) {
            0 => Task::Flatten,
            1 => Task::Resize { size, discard: self.one_in(2) },
            _ => Task::Snapshot { name: self.snapshot_name(), created_ms: 7 },
        }
    }

    fn ring(&mut self) -> Ring {
        let peers: Vec<u128> = (1..=4).filter(|_| !self.one_in(5)).collect();
        let mut ring = fixtures::ring(self.state.ring.0 + 1, &peers);
        for member in &mut ring.members {
            member.is_away = self.one_in(8);
            member.size = self.one_in(8).then_some(90);
        }
        ring
    }

    fn healing(&mut self) -> Healing {
        Healing {
            after_ms: self.maybe(60_000),
            is_in_maintenance: self.one_in(4),
            rebuild_rate: self.maybe(1 << 30),
            rebuild_rate_min: self.maybe(1 << 20),
            slow_peers: self.maybe(Default::default()),
            balance: self.maybe(false),
            reserve_lent_until_ms: None,
        }
    }

    fn defaults(&mut self) -> VolumeDefaults {
        VolumeDefaults {
            is_compressed: self.one_in(2),
            classes: Default::default(),
            home: self.maybe(HomePolicy::Follow),
            history_ms: self.one_of([None, Some(0), Some(3_600_000)]),
        }
    }

    fn credentials(&mut self, id: Uuid, now_ms: u64) -> IssuedCredentials {
        let volume = self.volume.id.get();
        let client = Role::Client([(volume, self.one_of([Access::Read, Access::Write]))].into());
        let others = [Role::Admin, Role::Operator, Role::Viewer, Role::Automation];
        let role = if self.one_in(3) { self.one_of(others) } else { client };
        let created = self.maybe(volume).into_iter().collect();
        let user = User {
            name: Name::from_text("ann"),
            role,
            backs_up: self.maybe(volume).into_iter().collect(),
            quota: self.maybe(Quota { max_size: 1 << 20, created }),
            duty: self.one_of([None, None, Some(Duty::Controller), Some(Duty::Guest)]),
        };
        let expires_ms = 2 * now_ms;
        IssuedCredentials {
            id,
            user,
            created_ms: now_ms,
            expires_ms,
            is_revoked: false,
            authority: None,
        }
    }

    fn settings(&mut self) -> Vec<VolumeSetting> {
        let all = [
            VolumeSetting::Iops(100),
            VolumeSetting::Label(self.one_of(["team", Volume::FORMATTED]).to_owned(), self.name()),
            VolumeSetting::Compress(self.one_in(2)),
            VolumeSetting::Copies(self.maybe(1)),
            VolumeSetting::ColdCode(self.maybe("2+1".parse().unwrap())),
            VolumeSetting::Home(HomePolicy::Follow),
            VolumeSetting::HistoryMs(self.one_of([0, 10_000, 3_600_000, 3_600_000])),
            VolumeSetting::HistoryMinMs(self.one_of([0, 0, 0, 10_000])),
        ];
        all.into_iter().filter(|_| self.one_in(4)).collect()
    }

    fn provision(&mut self) -> Provision {
        let source = (self.volume.id, self.snapshot());
        let source = self.maybe(source);
        let second = self.second();
        let as_of = source.and(self.maybe(second));
        let settings = self.settings();
        let name = String::new();
        Provision { name, size: 0, spec: None, source, settings, tenancy: None, key: None, as_of }
    }

    /// The end of the log, or the start of a new generation.
    fn position(&mut self) -> LogPosition {
        let newest = INodeIndex(self.volume.inode_index.0.saturating_sub(self.below(2)));
        let start = LogPosition { inode: newest, block: BlockIndex(0), offset: 0 };
        let head = self.volume.head.as_ref().map(|head| head.position);
        let end = self.volume.windows.last().map(|last| LogPosition {
            inode: last.inode,
            block: BlockIndex(last.first.0 + last.count),
            offset: 0,
        });
        head.into_iter().chain(end).fold(start, LogPosition::max)
    }

    fn window(&mut self, epoch: Epoch) -> Window {
        let LogPosition { inode, block: first, .. } = self.position();
        let ring = self.state.ring;
        let layout = self.state.rings.get(&ring).map(|ring| self.volume.layout(ring));
        let layout = layout.filter(|_| !self.one_in(4));
        let count = 1 + self.below(4);
        Window { epoch, inode, ring, excluded: [].into(), first, count, after: None, layout }
    }

    fn head(&mut self, epoch: Epoch) -> Head {
        let position = self.position();
        // The revision serves as the clock.
        let second = self.state.revision.0;
        let clock = self.volume.history.as_ref().map(|history| Clock {
            series: history.series,
            second,
            blocks: second,
            written: second,
            trimmed: 0,
        });
        let adopted = self.volume.compaction.forwardings.last().map(|last| last.id);
        let own = Head {
            volume: self.volume.id,
            inode: self.volume.inode_index,
            blocks: 1,
            epoch,
            position,
            used_bytes: 0,
            adopted: adopted.filter(|_| self.one_in(2)),
            clock,
        };
        let same = self.volume.head.clone().filter(|_| self.one_in(4));
        same.map_or(own, |same| Head { epoch, position, ..same })
    }

    fn forwarding(&mut self) -> Forwarding {
        let id = self.volume.compaction.running.unwrap_or(self.volume.inode_index);
        Forwarding { id, keeper: self.snapshot(), map: id, length: 1, sources: 2, targets: 1 }
    }

    fn findings(&mut self) -> Findings {
        let end_in_doubt = self.volume.end_of_windows().filter(|_| !self.one_in(4));
        let census = Census { revision: self.state.revision, end_in_doubt, ..Census::default() };
        let loss = self.maybe(Loss { blocks: 1, ..Loss::default() });
        Findings { census, loss, ..Findings::default() }
    }

    fn transaction(&mut self, epoch: Epoch) -> Transaction {
        if self.one_in(6) {
            let table = self.one_of([Table::Jobs, Table::Receivers, Table::Trends]);
            let value = self.maybe(vec![1].into());
            let records = vec![RecordEdit { table, key: self.name(), former: None, value }];
            return Transaction { records, volumes: Vec::new() };
        }
        let next = volume_id(self.state.last_volume_id + 1);
        let new = Volume::new(next, self.name(), 4096, Default::default());
        let feed = self.one_of([Some(Feed::Preparing), Some(Feed::Standby)]);
        let snapshot = self.snapshot();
        let owners = [SnapshotOwner::Fill, SnapshotOwner::Mirror("m".to_owned())];
        let owner = self.one_of(owners);
        let edits = [
            VolumeEdit::Create(Box::new(Volume { feed, ..new })),
            VolumeEdit::Fence(epoch),
            VolumeEdit::Reset(self.maybe(snapshot)),
            VolumeEdit::Complete { name: self.name(), size: 4096, created_ms: 7, key: None },
            VolumeEdit::Demote(self.maybe(snapshot)),
            VolumeEdit::Release,
            VolumeEdit::Abandon,
            VolumeEdit::Claim(self.name(), self.maybe(owner)),
            VolumeEdit::SetMirror(self.maybe("m".to_owned())),
        ];
        let edit = self.one_of(edits);
        let id = if matches!(edit, VolumeEdit::Create(_)) { next } else { self.volume.id };
        Transaction { records: Vec::new(), volumes: vec![(id, edit)] }
    }
}

fn volume_id(number: u64) -> VolumeId {
    VolumeId::new(number).unwrap()
}
