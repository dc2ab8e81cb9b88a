//! A problem, with its code and its severity. [`problems`](super::problems) finds those of a cluster.
//!
//! | severity   | the cluster is | exit code of `torusctl health` |
//! |------------|----------------|-------------------------------:|
//! | `notice`   | healthy        |                              0 |
//! | `warning`  | degraded       |                              1 |
//! | `critical` | unavailable    |                              2 |

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The kinds of problems, the most severe first. Programs use their names, such as `peer-down`, so these
/// never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, strum::Display)]
#[strum(serialize_all = "kebab-case")]
#[cfg_attr(test, derive(strum::EnumIter))]
#[serde(rename_all = "kebab-case")]
pub enum ProblemCode {
    /// No peer can be reached, or there is no cluster yet. Only `health` reports it.
    Unreachable,
    /// The metadata has no leader: nothing can be changed.
    NoLeader,
    /// The leader does not reach a majority of the voters.
    NoQuorum,
    /// The metadata does not answer in time, although it has a leader.
    MetadataSilent,
    /// No peer stores blocks.
    NoStorage,
    /// A volume has blocks without an intact copy.
    DataDamaged,
    /// All peers are up, and some blocks have too few pieces to be read.
    PiecesMissing,
    /// A volume cannot be opened or read, or its client gets no answers.
    VolumeUnavailable,
    /// A volume refuses writes for lack of space.
    VolumeFull,
    /// So few peers or hosts that store blocks are up that volumes cannot be written, or coded data cannot be read.
    PeersLost,
    /// A peer or a whole host is down, or answers too slowly.
    PeerDown,
    /// The disk of a peer failed, or its files were deleted.
    StoreFailed,
    /// A daemon cannot write a file again that its data directory has lost.
    FileLost,
    /// Another daemon listens at the address of a peer.
    AddressTaken,
    /// There are fewer peers than copies of each block should be.
    TooFewPeers,
    /// A class has too few peers or hosts for the copies of its volumes.
    ClassTooSmall,
    /// The home of a volume has no disk for it.
    HomeMissing,
    /// There are too few peers or hosts for the pieces of a code.
    CodeTooWide,
    /// A volume lacks copies or pieces, and not because a peer is down.
    CopiesMissing,
    /// Some blocks have all their copies on one host.
    BlocksOnOneHost,
    /// The ring puts two copies of a block on one host or machine, though there are several.
    CopiesShareHost,
    /// The metadata does not survive the loss of one host, though there are three or more.
    VotesOnOneHost,
    /// The last writes to a volume have fewer copies than there are peers for.
    WritesExposed,
    /// A store is full.
    PeerFull,
    /// A store is nearly full.
    PeerNearlyFull,
    /// The free space lasts for less than a week at the recent rate.
    SpaceRunningOut,
    /// The history of a volume has given way for want of space.
    HistoryShortened,
    /// Some seconds of a history need pages that are lost.
    HistoryDamaged,
    /// A class has no room for the cold data that should move there.
    ClassFull,
    /// The metadata was restored, and a volume or its snapshots name blocks that no peer has shown.
    BlocksNotFound,
    /// The disk of a peer has damaged data again and again.
    DiskFailing,
    /// The disk of a peer is much slower than those of others.
    DiskSlow,
    /// A host loses packets, or answers clients much later than others although its disk is quick.
    NetworkSlow,
    /// A path drops full-sized packets.
    PacketsTooLarge,
    /// A host or a client cannot reach a peer that is running.
    PathDown,
    /// A peer or its link keeps failing and returning.
    PeerFlapping,
    /// The disk with the metadata of a peer is full.
    MetadataDiskFull,
    /// A peer writes no snapshots of its metadata.
    SnapshotOverdue,
    /// A peer is far behind with the metadata.
    PeerBehind,
    /// Peers have different metadata, and no majority says which is right.
    MetadataDiffers,
    /// A scheduled snapshot, a backup, a restore, an import or a mirror fails, and is tried again.
    JobFailing,
    /// A peer cannot open a backup store that a schedule or a job needs.
    StoreUnreachable,
    /// A backup is damaged or was given up, or old ones cannot be deleted.
    BackupFailed,
    /// Backups cannot be locked, although their store asks for it.
    BackupUnlocked,
    /// A schedule of backups or snapshots is late.
    BackupOverdue,
    /// The copy of a mirror is too old.
    MirrorBehind,
    /// The other side of a mirror was promoted by force.
    MirrorSuperseded,
    /// A worker of a peer has panicked, or has failed for minutes.
    WorkerFailing,
    /// An admin has paused a worker.
    WorkerPaused,
    /// The blocks of absent peers are not copied during maintenance.
    Maintenance,
    /// A change of the voters was interrupted.
    VotersChanging,
    /// A peer has an older version than others.
    OldVersion,
    /// A client has lost a volume that it was serving, and none has opened it since.
    ClientLost,
    /// A setting turns a protection off.
    ProtectionOff,
    /// A peer works for the others, but cannot be reached from here.
    PeerUnreachable,
    /// A voter runs, but does not answer the leader in time.
    VoterLate,
    /// Clients avoid a peer whose disk has much more to do than others.
    DiskBusy,
    /// The clock of a host differs from most others.
    ClockWrong,
    /// The metadata does not survive the loss of one daemon or host, as there are only two, or only one may vote.
    NoSpareVoter,
    /// All hosts are one machine.
    OneMachine,
    /// A host is in maintenance for a limited time.
    HostMaintenance,
    /// A volume has no census that is recent enough.
    StateUnknown,
    /// A peer is opening its store.
    PeerStarting,
    /// The blocks of a peer are being moved to others.
    PeerDraining,
    /// A peer stores no blocks.
    PeerUnused,
    /// The volumes can grow larger than the peers have space for.
    Overprovisioned,
    /// A history would give way if its volume were overwritten once, or if a host were lost.
    HistoryAtRisk,
    /// The file system of a store needs new space to overwrite it.
    SpaceNotReserved,
    /// Some peers fill up much sooner than others, and other weights would help.
    RingUnbalanced,
    /// One small zone limits the usable space.
    ZoneTooSmall,
    /// A volume cannot follow its client, whose host is too full.
    HomeLacksRoom,
    /// There are fast and slow disks, and some volumes use both for new data.
    MixedClasses,
    /// An emergency has lowered the number of copies, and there are hosts and space for the former one again.
    FewerCopies,
    /// Blocks have two copies, and there are hosts and space for three.
    ThirdCopyPossible,
    /// A zone has more pieces of a block than may be lost.
    PiecesShareZone,
    /// Blocks are not coded or converted, as a peer is nearly full.
    CodingPaused,
    /// The default classes or code need more peers than there are, so new volumes are refused.
    DefaultsUnusable,
    /// A clone has many ancestors.
    CloneChainDeep,
    /// An import that was killed left a volume.
    ImportLeft,
    /// A mirror has no complete copy yet.
    MirrorStarting,
    /// The scheduled verification of backups is late.
    BackupUnverified,
    /// Older backups of a volume are damaged, though the last one is good.
    OldBackupDamaged,
    /// A notification cannot be delivered.
    NotifyFailing,
    /// A peer's certificate for HTTPS or NBD has expired, or is not valid yet.
    CertificateExpired,
    /// Such a certificate expires soon.
    CertificateExpiring,
    /// The credentials of a user have expired recently.
    CredentialsExpired,
    /// The credentials of a user expire soon, as no program renews them.
    CredentialsExpiring,
    /// Credentials may have been revoked before the metadata was restored.
    CredentialsUnconfirmed,
}

#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    JsonSchema,
    Deserialize,
    minicbor::Encode,
    minicbor::Decode,
    clap::ValueEnum,
    strum::Display,
)]
#[strum(serialize_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
#[cbor(index_only)]
pub enum Severity {
    #[n(0)]
    Notice,
    #[n(1)]
    Warning,
    #[n(2)]
    Critical,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Problem {
    #[schemars(with = "String")]
    pub code: ProblemCode,
    pub severity: Severity,
    /// What is wrong and what to do, in one line.
    pub message: String,
    /// The commands that the message advises. Any others in it are quoted from a server or a client.
    pub commands: Vec<String>,
    /// Tells apart problems with the same code. Unlike the message, it stays while the problem lasts.
    #[serde(skip)]
    pub subject: String,
    /// How much is affected, such as a number of volumes. Receivers are told again when it grows.
    #[serde(skip)]
    pub extent: u64,
    /// The hosts that are its only cause. Unless it is critical, receivers are not told while all of them are in maintenance.
    #[serde(skip)]
    pub hosts: Vec<String>,
    /// The names of the volumes that suffer from it, if it does not concern all.
    #[serde(skip)]
    pub volumes: Vec<String>,
    /// Its cause is usually known a few seconds later, so receivers are not told at once.
    #[serde(skip)]
    pub is_tentative: bool,
}

impl ProblemCode {
    /// Whether it is about a job, a backup or a mirror, and not about the cluster itself.
    pub fn is_about_backups(self) -> bool {
        (Self::JobFailing..=Self::MirrorSuperseded).contains(&self)
    }

    /// Whether it names a disk or a link that works, but badly.
    pub fn is_about_sickness(self) -> bool {
        matches!(
            self,
            Self::DiskBusy
                | Self::DiskSlow
                | Self::NetworkSlow
                | Self::PacketsTooLarge
                | Self::PathDown
                | Self::PeerFlapping
        )
    }

    pub fn is_about_workers(self) -> bool {
        matches!(self, Self::WorkerFailing | Self::WorkerPaused)
    }

    pub fn problem(self, message: impl Into<String>) -> Problem {
        let severity = match self {
            code if code <= Self::PeersLost => Severity::Critical,
            code if code <= Self::VotersChanging => Severity::Warning,
            _ => Severity::Notice,
        };
        let message = message.into();
        Problem {
            code: self,
            severity,
            commands: commands_in(&message),
            message,
            subject: String::new(),
            extent: 0,
            hosts: Vec::new(),
            volumes: Vec::new(),
            is_tentative: false,
        }
    }
}

/// The commands in plain quotes.
fn commands_in(advice: &str) -> Vec<String> {
    let starts = advice.split("'torusctl ").skip(1);
    starts.filter_map(|rest| Some(format!("torusctl {}", rest.split_once('\'')?.0))).collect()
}

impl Problem {
    /// The message contains these words of somebody else. They are no advice, whatever they say.
    pub(super) fn quoting(self, foreign: &str) -> Self {
        Self { commands: commands_in(&self.message.replacen(foreign, "", 1)), ..self }
    }

    pub(super) fn add_advice(&mut self, advice: &str) {
        self.message += &format!("; {advice}");
        self.commands.extend(commands_in(advice));
    }

    #[must_use]
    pub fn with_extent(self, extent: u64) -> Self {
        Self { extent, ..self }
    }

    #[must_use]
    pub fn caused_by(self, hosts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { hosts: hosts.into_iter().map(Into::into).collect(), ..self }
    }

    pub(super) fn affecting(self, volumes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { volumes: volumes.into_iter().map(Into::into).collect(), ..self }
    }

    pub(super) fn about(self, subject: impl Into<String>) -> Self {
        Self { subject: subject.into(), ..self }
    }
}

impl Severity {
    /// The health of a cluster with these problems.
    pub fn of(problems: &[Problem]) -> Self {
        problems.iter().map(|problem| problem.severity).max().unwrap_or(Self::Notice)
    }

    pub fn health(self) -> &'static str {
        match self {
            Self::Notice => "healthy",
            Self::Warning => "degraded",
            Self::Critical => "unavailable",
        }
    }
}
