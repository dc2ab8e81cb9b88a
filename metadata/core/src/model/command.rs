//! Commands change the state through the log.

use std::collections::{BTreeMap, BTreeSet};

use minicbor::{Decode, Encode};
use torus_blockstore::{BlockSpec, Epoch, INodeIndex, PeerId, VolumeId};
use uuid::Uuid;

use super::{
    AccessId, AuditEntry, AuthorityId, ContentVersion, CredentialsId, Findings, Forwarding,
    GlobalMetadata, Head, Healing, Incident, IssuedCredentials, Login, LoginId, Peer, ProtectedKey,
    Provision, Ring, SessionId, Site, SnapshotId, Step, StoreReport, Task, Token, TokenId,
    Transaction, VolumeDefaults, VolumeFormat, VolumeSetting, Window, WriterId, WriterRequestId,
};
use super::{ClusterSetting, FormerState, Past, RingVersion, Shortening, Tenancy, WriterSite};
use super::{Faults, FeatureLevel, Moment, SessionOrigin};

/// A change of the state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[cfg_attr(test, derive(strum::EnumDiscriminants))]
#[cfg_attr(test, strum_discriminants(name(CommandKind), derive(strum::VariantArray, PartialOrd, Ord)))]
#[rustfmt::skip]
pub enum Command {
    /// Initialises the cluster; rejected if that was already done.
    #[n(0)]
    Init { #[n(0)] global: GlobalMetadata, #[n(1)] ring: Ring },
    /// Allocates an ID in the Raft group for a peer.
    #[n(1)]
    AllocateNode {
        #[n(0)] peer: PeerId,
    },
    /// Registers a storage node or updates its registration.
    #[n(2)]
    RegisterPeer(#[n(0)] Peer),
    /// Removes a peer; rejected while it is in a ring that is in use.
    #[n(3)]
    RemovePeer(#[n(0)] PeerId),
    /// Changes the maximum number of voters in the Raft group. It must be odd.
    #[n(4)]
    SetVotersMax(#[n(0)] u32),
    /// Replaces the ring. The current version must be one less than the new one.
    #[n(5)]
    SetRing(#[n(0)] Ring),
    /// Creates a volume. Without `spec` it gets that of the cluster.
    #[n(6)]
    CreateVolume {
        #[n(0)] name: String,
        #[n(1)] size: u64,
        #[n(2)] spec: Option<BlockSpec>,
        /// Of an encrypted volume.
        #[n(3)] key: Option<ProtectedKey>,
    },
    /// Deletes a volume that is not locked and has no clones. If it has snapshots, `force` is
    /// required.
    #[n(7)]
    DeleteVolume { #[n(0)] volume: VolumeId, #[n(1)] force: bool },
    /// Renames a volume, even while it is locked.
    #[n(8)]
    RenameVolume { #[n(0)] name: String, #[n(1)] to: String },
    /// Creates a volume from a snapshot of another one; returns the new volume.
    #[n(9)]
    CloneVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] snapshot: SnapshotId,
        #[n(2)] name: String,
    },
    /// Changes a volume's size. Anyone may grow it (`epoch` is `None`). Only its writer may shrink
    /// it, after it has deleted the data beyond the new size. Completes `request`.
    #[n(10)]
    ResizeVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] epoch: Option<Epoch>,
        #[n(2)] size: u64,
        #[n(3)] request: Option<WriterRequestId>,
    },
    /// Deletes a snapshot that has no clones. If it is being read, `force` is required.
    #[n(11)]
    DeleteSnapshot {
        #[n(0)] volume: VolumeId,
        #[n(1)] snapshot: SnapshotId,
        #[n(2)] force: bool,
    },
    /// Protects a snapshot from deletion until the session ends.
    #[n(12)]
    PinSnapshot {
        #[n(0)] volume: VolumeId,
        #[n(1)] snapshot: SnapshotId,
        #[n(2)] session: SessionId,
    },
    /// Sends a request to the writers of locked volumes; returns its ID. Only a snapshot can be
    /// requested of several volumes at once, and only if they all have the same owner.
    #[n(13)]
    AskWriters { #[n(0)] volumes: Vec<VolumeId>, #[n(1)] task: Task },
    /// Withdraws a request from the writers that have not answered it.
    #[n(14)]
    WithdrawRequest {
        #[n(0)] request: WriterRequestId,
    },
    #[n(15)]
    OpenSession {
        #[n(0)] owner: String,
        #[n(1)] ttl_ms: u32,
        /// Ignored below level 11, as older members do.
        #[n(2)] origin: Option<SessionOrigin>,
    },
    /// Ends a session and releases its locks.
    #[n(16)]
    CloseSession(#[n(0)] SessionId),
    /// As `CloseSession`, by the leader for expired sessions. Unknown sessions are ignored.
    #[n(17)]
    ExpireSessions(#[n(0)] Vec<SessionId>),
    /// Takes the volume's lock with the next epoch. Rejected while another session holds it, unless
    /// that belongs to the former process of the same `writer`. A writer names the volume's current
    /// epoch as `former`, so that nobody has opened the volume since it looked.
    #[n(18)]
    LockVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] session: SessionId,
        #[n(2)] writer: Option<WriterId>,
        #[n(3)] former: Option<Epoch>,
    },
    /// Takes a lost lock again with its old epoch. Rejected if there is a newer epoch.
    #[n(19)]
    RelockVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] session: SessionId,
        #[n(2)] epoch: Epoch,
    },
    /// Releases the lock.
    #[n(20)]
    UnlockVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] epoch: Epoch,
        /// The number of snapshots, if the peers store only blocks that these or the head need. If
        /// one was deleted since, the volume is not clean.
        #[n(2)] swept_snapshots: Option<u64>,
    },
    /// Reserves `count` INode indexes; returns the first.
    #[n(21)]
    ReserveINodes {
        #[n(0)] volume: VolumeId,
        #[n(1)] epoch: Epoch,
        #[n(2)] count: u64,
    },
    /// Opens a window after the volume's last one.
    #[n(22)]
    CommitWindow {
        #[n(0)] volume: VolumeId,
        #[n(1)] window: Window,
    },
    /// Moves the head. Windows that end before its position are dropped.
    #[n(23)]
    CommitHead {
        #[n(0)] volume: VolumeId,
        #[n(1)] head: Head,
    },
    /// Takes a snapshot: keeps the current head under a name; returns its ID. Completes `request`.
    #[n(24)]
    CommitSnapshot {
        #[n(0)] volume: VolumeId,
        #[n(1)] epoch: Epoch,
        #[n(2)] name: String,
        /// Size of the volume at the time of the head's checkpoint; it may have changed since.
        #[n(3)] size: u64,
        #[n(4)] created_ms: u64,
        #[n(5)] request: Option<WriterRequestId>,
    },
    /// Resets head and size to those of a snapshot; the former head is lost. Sent by the lock's
    /// holder, which must have committed everything that it has written.
    #[n(25)]
    RestoreSnapshot {
        #[n(0)] volume: VolumeId,
        #[n(1)] epoch: Epoch,
        #[n(2)] snapshot: SnapshotId,
    },
    /// The head no longer refers to blocks of the parent. Completes `request`.
    #[n(26)]
    CommitFlattened {
        #[n(0)] volume: VolumeId,
        #[n(1)] epoch: Epoch,
        #[n(2)] request: Option<WriterRequestId>,
    },
    /// The writer rejects a request, for the reason `error`.
    #[n(28)]
    RejectRequest {
        #[n(0)] volume: VolumeId,
        #[n(1)] epoch: Epoch,
        #[n(2)] request: WriterRequestId,
        #[n(3)] error: String,
    },
    /// Lets the peers delete the blocks of volumes that only a former generation knew.
    #[n(29)]
    ForgetLostVolumes,
    /// Opens the session of a peer that serves its blocks. Until it ends, the peer is present.
    #[n(40)]
    OpenPeerSession {
        #[n(0)] peer: PeerId,
        #[n(1)] ttl_ms: u32,
    },
    /// Adds to the time for which absent peers have been absent. Sent by the leader.
    #[n(41)]
    CountAbsence {
        #[n(0)] elapsed_ms: u64,
        /// Peers that have had no session yet are absent too. Old versions have no sessions.
        #[n(1)]
        #[cbor(default)]
        unknown_too: bool,
    },
    /// Sets when the blocks of absent peers are copied to others.
    #[n(42)]
    SetHealing(#[n(0)] Healing),
    /// Removes a peer that is lost for good, although the end of a volume's log may be on it; rejected
    /// while it is in the present ring. From then on, recoveries do not wait for it.
    #[n(48)]
    GiveUpPeer(#[n(0)] PeerId),
    /// Adds a token for new peers.
    #[n(30)]
    CreateToken(#[n(0)] Token),
    /// Counts a use of a token; rejected if it is not valid at `now_ms`.
    #[n(31)]
    UseToken {
        #[n(0)] token: TokenId,
        /// Milliseconds since 1970.
        #[n(1)] now_ms: u64,
    },
    #[n(32)]
    RevokeToken(#[n(0)] TokenId),
    /// Allows daemons to issue these credentials.
    #[n(33)]
    AddCredentials(#[n(0)] IssuedCredentials),
    #[n(34)]
    RevokeCredentials(#[cbor(n(0), with = "torus_blockstore::uuid_bytes")] Uuid),
    /// Protects the key of an encrypted volume with another secret. Rejected if the secret has
    /// changed since the client read `former`.
    #[n(35)]
    ChangeVolumeKey {
        #[n(0)] volume: VolumeId,
        /// The salt of the former one.
        #[cbor(n(1), with = "minicbor::bytes")]
        former: [u8; 16],
        #[n(2)] key: ProtectedKey,
    },
    /// The credentials were signed again, and are valid for as long as they were at first.
    #[n(36)]
    RenewCredentials {
        #[cbor(n(0), with = "torus_blockstore::uuid_bytes")]
        id: Uuid,
        /// Milliseconds since 1970.
        #[n(1)] now_ms: u64,
        #[n(2)] authority: AuthorityId,
    },
    /// Adds to the audit trail what a user has changed outside of the metadata. Each daemon that was changed sends it.
    #[n(51)]
    RecordChange(#[n(0)] AuditEntry),
    /// As `DeleteVolume`, but the volume stays in the trash for a week.
    #[n(52)]
    TrashVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] force: bool,
        #[n(2)] now_ms: u64,
    },
    /// Takes a volume out of the trash; returns it.
    #[n(53)]
    UndeleteVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] name: String,
    },
    /// Deletes a volume in the trash for good.
    #[n(54)]
    PurgeVolume(#[n(0)] VolumeId),
    /// Counts time for the volumes in the trash, and purges those that have none left. Sent by the leader.
    #[n(55)]
    AgeTrash {
        #[n(0)] elapsed_ms: u64,
    },
    /// Forbids or allows the deletion of a snapshot.
    #[n(56)]
    ProtectSnapshot {
        #[n(0)] volume: VolumeId,
        #[n(1)] snapshot: SnapshotId,
        #[n(2)] is_protected: bool,
    },
    /// Takes a snapshot without a writer. Rejected unless `head` is the volume's
    /// [closed head](Volume::closed_head).
    #[n(57)]
    SnapshotClosed {
        #[n(0)] volume: VolumeId,
        #[n(1)] head: Head,
        #[n(2)] name: String,
        #[n(3)] created_ms: u64,
    },
    /// Changes limits and labels, even while the volume is locked; returns the volume.
    #[n(58)]
    ChangeVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] settings: Vec<VolumeSetting>,
    },
    /// What daemons make of the `CreateVolume` of a client with a quota.
    #[n(59)]
    CreateOwnVolume {
        #[cbor(n(0), with = "torus_blockstore::uuid_bytes")]
        credentials: Uuid,
        #[n(1)] name: String,
        #[n(2)] size: u64,
        #[n(3)] key: Option<ProtectedKey>,
    },
    #[n(60)]
    RecordIncident(#[n(0)] Incident),
    #[n(61)]
    Transact(#[n(0)] Transaction),
    /// A reader waits for this page of a volume that is being filled.
    #[n(62)]
    WantPage {
        #[n(0)] volume: VolumeId,
        #[n(1)] page: u64,
    },
    /// As `LockVolume`, for a volume that [needs a new client](Volume::needs_new_client).
    #[n(63)]
    LockFedVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] session: SessionId,
        #[n(2)] writer: Option<WriterId>,
        #[n(3)] former: Option<Epoch>,
    },
    /// Creates a volume or a clone with its settings; returns it.
    #[n(64)]
    Provision(#[n(0)] Box<Provision>),
    /// As `TrashVolume` with `force`, but a volume that others still need is [retired](crate::Retired).
    #[n(65)]
    RetireVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] kept: BTreeSet<SnapshotId>,
        #[n(2)] now_ms: u64,
    },
    /// Deletes a snapshot as soon as it has neither clones nor readers. Its name is free at once.
    #[n(66)]
    RetireSnapshot {
        #[n(0)] volume: VolumeId,
        #[n(1)] snapshot: SnapshotId,
    },
    /// Takes the volume from the writer of this epoch, which cannot continue.
    #[n(67)]
    EvictWriter {
        #[n(0)] volume: VolumeId,
        #[n(1)] epoch: Epoch,
    },
    /// Asks the holder of the lock to hand it over.
    #[n(68)]
    WantLock(#[n(0)] VolumeId),
    /// As `AskWriters`, for volumes of several processes. These meet with `TakeStep`.
    #[n(69)]
    AskSeveralWriters {
        #[n(0)] volumes: Vec<VolumeId>,
        #[n(1)] task: Task,
    },
    /// Tells the volumes of `group` that this one has taken a step for their snapshot.
    #[n(70)]
    TakeStep {
        #[n(0)] volume: VolumeId,
        #[n(1)] epoch: Epoch,
        #[n(2)] request: WriterRequestId,
        #[n(3)] group: Vec<VolumeId>,
        #[n(4)] step: Step,
    },
    /// Records where a registered peer runs.
    #[n(71)]
    DescribePeer {
        #[n(0)] peer: PeerId,
        #[n(1)] site: Site,
    },
    /// Lists the session among the clients that take turns with a volume, until it ends.
    #[n(72)]
    ShareVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] session: SessionId,
    },
    /// Records that an incomplete volume has all its data, as the rest was overwritten.
    #[n(73)]
    MarkComplete(#[n(0)] VolumeId),
    /// As `LockFedVolume`, by a client that knows the [new format](VolumeFormat::New).
    #[n(74)]
    LockAnyVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] session: SessionId,
        #[n(2)] writer: Option<WriterId>,
        #[n(3)] former: Option<Epoch>,
    },
    /// As `PinSnapshot`, by such a client.
    #[n(75)]
    PinAnySnapshot {
        #[n(0)] volume: VolumeId,
        #[n(1)] snapshot: SnapshotId,
        #[n(2)] session: SessionId,
    },
    /// Raises the format as far as no older client is in the way. Only for a writer that knows the new one.
    #[n(76)]
    RaiseFormat {
        #[n(0)] volume: VolumeId,
        #[n(1)] epoch: Epoch,
        #[n(2)] format: VolumeFormat,
    },
    /// Gives the volume the new format, and reserves the INode indexes of a forwarding; returns the first. A compaction
    /// that is running can no longer end.
    #[n(77)]
    BeginCompaction(#[n(0)] VolumeId),
    /// Commits the result of a compaction, or gives it up.
    #[n(78)]
    EndCompaction {
        #[n(0)] volume: VolumeId,
        #[n(1)] id: INodeIndex,
        #[n(2)] forwarding: Option<Forwarding>,
    },
    /// Adds forwardings that were found on the peers after a restore of the metadata.
    #[n(79)]
    RecoverForwardings {
        #[n(0)] volume: VolumeId,
        #[n(1)] found: Vec<Forwarding>,
        /// Whether the search is over. Then there are no others.
        #[n(2)] is_complete: bool,
    },
    /// Makes a closed volume clean, unless it has changed since its sweep began.
    #[n(80)]
    MarkSwept {
        #[n(0)] volume: VolumeId,
        #[n(1)] version: ContentVersion,
    },
    /// Records what deleting all snapshots, and each one alone, would free.
    #[n(81)]
    RecordSpace {
        #[n(0)] volume: VolumeId,
        #[n(1)] all: u64,
        #[n(2)] own: Vec<(SnapshotId, u64)>,
    },
    /// Gives a volume to a controller of Kubernetes.
    #[n(82)]
    SetTenancy {
        #[n(0)] volume: VolumeId,
        #[n(1)] tenancy: Tenancy,
    },
    #[n(83)]
    SetVolumeDefaults(#[n(0)] VolumeDefaults),
    /// Lets the data of volumes with a cold class grow older. Only the leader sends it.
    #[n(84)]
    Cool {
        #[n(0)] elapsed_ms: u64,
    },
    /// Reports the stamp of the store of the peer with this session; returns the highest one that it ever had.
    #[n(90)]
    RecordStamp(#[n(0)] SessionId, #[n(1)] u64),
    /// Asks for a sweep of a volume, as blocks that were deleted may be back.
    #[n(91)]
    MarkUnswept(#[n(0)] VolumeId),
    /// Names the cluster. `None` removes its name.
    #[n(92)]
    SetClusterName(#[n(0)] Option<String>),
    /// Puts a host in maintenance until a time, in milliseconds since 1970. `None` ends its maintenance.
    #[n(93)]
    SetMaintenance {
        #[n(0)] host: String,
        #[n(1)] until_ms: Option<u64>,
    },
    /// Ends the maintenance of the hosts whose time is over. Only the leader sends it.
    #[n(94)]
    ExpireMaintenance {
        #[n(0)] now_ms: u64,
    },
    /// Skips the volumes that are gone, or have a newer census.
    #[n(95)]
    RecordFindings(#[n(0)] Vec<(VolumeId, Findings)>),
    #[n(96)]
    AcknowledgeLoss(#[n(0)] VolumeId),
    #[n(97)]
    ReportStore(#[n(0)] PeerId, #[n(1)] StoreReport),
    /// Says whether the requests of the writer with this epoch get no answer.
    #[n(98)]
    ReportStall(#[n(0)] VolumeId, #[n(1)] Epoch, #[n(2)] bool),
    /// Says that the recovery with this epoch ends the log at a damaged record.
    #[n(99)]
    ReportCutLog(#[n(0)] VolumeId, #[n(1)] Epoch),
    /// Makes all data of a volume cold that its head has, whatever its age.
    #[n(100)]
    CoolNow(#[n(0)] VolumeId),
    /// As `LockAnyVolume`, by a client that knows homes and the even split of zones.
    #[n(101)]
    LockPlacedVolume {
        #[n(0)] volume: VolumeId,
        #[n(1)] session: SessionId,
        #[n(2)] writer: Option<WriterId>,
        #[n(3)] former: Option<Epoch>,
        /// That of the client. Ignored below level 11, as older members do.
        #[n(4)] level: Option<FeatureLevel>,
    },
    /// The writer says where it runs. A following volume without blocks gets that home at once.
    #[n(102)]
    ReportSite(#[n(0)] VolumeId, #[n(1)] Epoch, #[n(2)] WriterSite),
    /// Changes the homes of following volumes, with one new version of the ring. The ring must still have this one.
    #[n(103)]
    MoveHomes(#[n(0)] RingVersion, #[n(1)] BTreeMap<VolumeId, Option<String>>),
    /// Lets the histories of volumes grow older. Only the leader sends it.
    #[n(104)]
    AgeHistory {
        #[n(0)] elapsed_ms: u64,
        /// Seconds since 1970, here and in the next commands.
        #[n(1)] now: u64,
    },
    /// Gives up a part of a history, because a peer needs its space.
    #[n(105)]
    ShortenHistory(#[n(0)] VolumeId, #[n(1)] Shortening),
    /// Gives [closed](Volume::closed_head) volumes with a history an earlier content. Returns the ID under which each
    /// gets its answer. Each must still have this epoch, so that a late command cannot undo later writes.
    #[n(106)]
    Rewind {
        #[n(0)] volumes: Vec<(VolumeId, Epoch, Past)>,
        #[n(1)] now: u64,
        /// Whether a volume that has grown since keeps its size. `None` stands for false, and needs no level 11.
        #[n(2)] keeps_size: Option<bool>,
    },
    /// Ends the [replay](super::Replay) of the peer with this epoch.
    #[n(107)]
    EndReplay {
        #[n(0)] volume: VolumeId,
        #[n(1)] epoch: Epoch,
        /// The size that the source had, or why it cannot be done.
        #[n(2)] result: Result<u64, String>,
        #[n(3)] now: u64,
    },
    /// Lets recoveries end the log where the peers that answer have it, although that end is in doubt. Records the loss.
    #[n(120)]
    CutLog(#[n(0)] VolumeId),
    /// Changes all of these settings, or none.
    #[n(121)]
    ChangeCluster(#[n(0)] Vec<ClusterSetting>),
    /// Lets writers use half of each store's reserve until a time, in milliseconds since 1970. `None` ends that.
    #[n(122)]
    LendReserve(#[n(0)] Option<u64>),
    /// Accepts the ring's number of copies for good, unless the emergency that has lowered it still lasts.
    #[n(123)]
    KeepCopies,
    /// Records what a member of the former generation knows beyond the fork; returns that.
    #[n(124)]
    ReportFormerState(#[n(0)] Box<FormerState>),
    /// Adds to the faults of a peer's disk, and forgets the old ones. The time is in milliseconds since 1970.
    #[n(125)]
    RecordFaults(#[n(0)] PeerId, #[n(1)] Faults, #[n(2)] u64),
    #[n(126)]
    ClearFaults(#[n(0)] PeerId),
    /// Ends the report of a [lost client](Volume::lost_client).
    #[n(127)]
    ForgetClient(#[n(0)] VolumeId),
    /// Changes nothing. The audit trail then says that the user exports this volume or snapshot.
    #[n(128)]
    RecordExport(#[n(0)] VolumeId, #[n(1)] Option<SnapshotId>),
    /// Ages the [ledger](super::Ledger) by the time that the leader has counted. The date only goes into the lists.
    #[n(129)]
    AgeLedger {
        #[n(0)] elapsed_ms: u64,
        #[n(1)] now_ms: u64,
    },
    /// Makes a record of a certificate that has none, unless the records are known to be complete.
    #[n(130)]
    AdoptCredentials(#[n(0)] IssuedCredentials),
    /// From now on, renewals do not extend these credentials.
    #[n(131)]
    FixEnd(#[n(0)] CredentialsId),
    /// Declares the records complete. With `revoke`, it first ends all that are unconfirmed.
    #[n(132)]
    ReviewAccess {
        #[n(0)] revoke: bool,
        /// The daemon that a user calls sets it to that user.
        #[n(1)] kept: Option<CredentialsId>,
    },
    /// Ends what any other authority has signed. The first one signs.
    #[n(133)]
    SetAuthorities {
        #[n(0)] accepted: Vec<AuthorityId>,
        /// The admin who has made the new key, and has signed these credentials with it.
        #[n(1)] kept: Option<CredentialsId>,
    },
    #[n(134)]
    AddLogin(#[n(0)] LoginId, #[n(1)] Login, #[n(2)] AuthorityId),
    #[n(135)]
    RevokeLogin(#[n(0)] LoginId),
    /// These were used at this time, in milliseconds since 1970.
    #[n(136)]
    RecordUse(#[n(0)] Vec<AccessId>, #[n(1)] u64),
    /// Sets or removes the [password](super::Ledger::passwords) of a user, and ends that user's sessions of the console.
    #[n(137)]
    SetPassword(#[n(0)] CredentialsId, #[n(1)] Option<ProtectedKey>),
    /// Keeps what a moment needs until the session ends.
    #[n(138)]
    HoldMoment(#[n(0)] VolumeId, #[n(1)] Moment, #[n(2)] SessionId),
    /// Keeps these moments as snapshots with one name, or none of them. Each comes with the size of its volume then.
    #[n(139)]
    KeepMoments(#[n(0)] String, #[n(1)] Vec<(VolumeId, Moment, u64)>),
}
