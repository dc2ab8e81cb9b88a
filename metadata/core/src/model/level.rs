//! Feature levels: the commands that a group may use while its members run different versions.
//!
//! A member must stop when the log contains an entry that it does not know, and stops again at
//! every start. So the leader writes commands of a later level to the log only when every member
//! supports it. Every new command needs a new level. The leader raises the level of the state once
//! all members do, and from then on rejects new members with a lower one. The level never falls.
//!
//! | level | what it adds                                                           |
//! |------:|------------------------------------------------------------------------|
//! |     1 | all other commands; older builds without levels are not compatible     |
//! |     2 | `Command::ForgetLostVolumes`, sessions of peers, members that are away |
//! |     3 | credentials of users, the audit trail, absence of peers that never had a session |
//! |     4 | encrypted volumes, renewal of credentials, [`Healing::rebuild_rate`]   |
//! |     5 | `Command::GiveUpPeer`, the trash, protected snapshots, backup jobs, a long audit trail |
//! |     6 | limits and labels of volumes, quotas of clients, events                |
//! |     7 | records and feeds: schedules, backups, mirrors, live imports; shared slots |
//! |     8 | the CSI driver: retired volumes, eviction, handover of locks, groups of several processes |
//! |     9 | the machine, data directory and device of a peer; owners of snapshots; clients that share a volume; compaction; compression; classes of disks; erasure codes; notifications; the HTTP API |
//! |    10 | the time of a tenure, which epochs and INode indexes start from; stamps of stores; new volumes of a class that has members away; the name of the cluster; maintenance of hosts; options of receivers; the states of volumes; probes of the network; [`Healing::slow_peers`]; early cooling; corrected weights; homes; the even split of zones; the roles of viewers and of automation; history |
//! |    11 | synced lengths of open blocks; cuts of logs whose end is in doubt; the name of the file of fences |
//!
//! Tokens are in level 1: only secure clusters have any, and all members of those know them.

use std::fmt;

use torus_dial::Role;

use crate::model::command::Command;
use crate::model::healing::Healing;
use crate::model::{Classes, FeatureLevel, Refusal, Table, VolumeEdit, VolumeSetting};

impl FeatureLevel {
    /// The level of this version.
    pub const OWN: Self = Self(11);
    /// From this level on, snapshots have owners, and the metadata knows who shares a volume.
    pub const OWNERS: Self = Self(9);
    /// From this level on, volumes can have the [new format](super::VolumeFormat::New).
    pub const COMPACTION: Self = Self(9);
    /// From this level on, volumes can be compressed.
    pub const COMPRESSION: Self = Self(9);
    /// From this level on, peers and volumes have classes, cold data can be coded, and the copies of a volume can be changed.
    pub const CLASSES: Self = Self(9);
    /// From this level on, schedules have defaults and a time of day.
    pub const DEFAULT_SCHEDULES: Self = Self(9);
    /// From this level on, there are receivers of notifications.
    pub const NOTIFICATIONS: Self = Self(9);
    /// From this level on, receivers have formats and other options, and outages of the whole cluster are reported.
    pub const ALERTING: Self = Self(10);
    /// From this level on, no peer reports a rate of growth that it has measured for less than a day.
    pub const FORECASTS: Self = Self(10);
    /// From this level on, the HTTP API can make changes.
    pub const API: Self = Self(9);
    /// From this level on, epochs and INode indexes are not assigned again when the voters go back in time.
    pub const FLOOR: Self = Self(10);
    /// From this level on, the CSI driver works, and clients can share a volume.
    pub const CSI: Self = Self(8);
    /// From this level on, there are schedules, backups and mirrors.
    pub const BACKUPS: Self = Self(7);
    /// From this level on, the leader knows events and the activity of volumes.
    pub const MONITORING: Self = Self(6);
    /// From this level on, the metadata notices a store that has gone back in time.
    pub const STAMPS: Self = Self(10);
    /// From this level on, the metadata keeps a census and the losses of each volume.
    pub const STATES: Self = Self(10);
    /// From this level on, daemons probe the network, and the leader collects what they and the clients find.
    pub const SYMPTOMS: Self = Self(10);
    /// From this level on, data becomes cold early when space is short, and the weights of the ring are corrected.
    pub const ROOM: Self = Self(10);
    /// From this level on, the controller of the CSI driver may change the settings of its volumes.
    pub const ATTRIBUTES: Self = Self(10);
    /// From this level on, the metadata keeps the history that the console shows, and daemons issue links to it.
    pub const CONSOLE: Self = Self(10);
    /// From this level on, the fences of a store are in a file whose name no log cleaner matches.
    pub const FENCES_RENAMED: Self = Self(11);
    /// From this level on, volumes can have a history.
    pub const HISTORY: Self = Self(10);
    /// Stores keep an intent log.
    pub const INTENT_LOG: Self = Self(10);
    /// Stores record how much of each open block was synced.
    pub const SYNCED_LENGTHS: Self = Self(11);
    /// From this level on, the census says whether the end of a log is in doubt, and an operator can cut it.
    pub const CUT_LOG: Self = Self(11);

    /// Checks that a cluster of this level can use what came with `needed`.
    ///
    /// # Errors
    /// [`Refusal::Level`] if it cannot.
    pub fn require(self, needed: Self) -> Result<(), Refusal> {
        if needed > self { Err(Refusal::Level { needed, present: self }) } else { Ok(()) }
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self(1)
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl Command {
    /// The level that this command requires. There is no default, as a new command needs a new one.
    #[expect(clippy::too_many_lines, reason = "a table of the commands")]
    pub fn level(&self) -> FeatureLevel {
        match self {
            Self::SetRing(ring)
                if ring.split.is_some() || ring.members.iter().any(|it| it.size.is_some()) =>
            {
                FeatureLevel::ROOM
            }
            Self::CommitWindow { window, .. }
                if window.layout.iter().any(|it| it.needs_new_client()) =>
            {
                FeatureLevel::ROOM
            }
            Self::SetVolumeDefaults(defaults) if defaults.home.is_some() => FeatureLevel::ROOM,
            Self::SetVolumeDefaults(defaults) if defaults.history_ms.is_some() => {
                FeatureLevel::HISTORY
            }
            Self::CommitHead { head, .. } if head.clock.is_some() => FeatureLevel::HISTORY,
            Self::Provision(new) if new.as_of.is_some() => FeatureLevel::HISTORY,
            Self::SetHealing(Healing { balance: Some(_), .. }) => FeatureLevel::ROOM,
            Self::SetHealing(Healing { slow_peers: Some(_), .. }) => FeatureLevel::SYMPTOMS,
            Self::SetHealing(Healing { rebuild_rate_min: Some(_), .. }) => FeatureLevel(9),
            Self::CommitWindow { window, .. } if window.layout.is_some() => FeatureLevel::CLASSES,
            Self::Init { .. }
            | Self::AllocateNode { .. }
            | Self::RegisterPeer(_)
            | Self::RemovePeer(_)
            | Self::SetVotersMax(_)
            | Self::CreateVolume { key: None, .. }
            | Self::DeleteVolume { .. }
            | Self::RenameVolume { .. }
            | Self::CloneVolume { .. }
            | Self::ResizeVolume { .. }
            | Self::DeleteSnapshot { .. }
            | Self::PinSnapshot { .. }
            | Self::AskWriters { .. }
            | Self::WithdrawRequest { .. }
            | Self::OpenSession { .. }
            | Self::CloseSession(_)
            | Self::ExpireSessions(_)
            | Self::LockVolume { .. }
            | Self::RelockVolume { .. }
            | Self::UnlockVolume { .. }
            | Self::ReserveINodes { .. }
            | Self::CommitWindow { .. }
            | Self::CommitHead { .. }
            | Self::CommitSnapshot { .. }
            | Self::RestoreSnapshot { .. }
            | Self::CommitFlattened { .. }
            | Self::RejectRequest { .. }
            | Self::CreateToken(_)
            | Self::UseToken { .. }
            | Self::RevokeToken(_) => FeatureLevel(1),
            Self::SetRing(ring) if ring.members.iter().all(|member| !member.is_away) => {
                FeatureLevel(1)
            }
            Self::SetRing(_)
            | Self::ForgetLostVolumes
            | Self::OpenPeerSession { .. }
            | Self::CountAbsence { unknown_too: false, .. }
            | Self::SetHealing(Healing { rebuild_rate: None, .. }) => FeatureLevel(2),
            Self::AddCredentials(new)
                if matches!(new.user.role, Role::Viewer | Role::Automation) =>
            {
                FeatureLevel(10)
            }
            Self::AddCredentials(new) if new.user.duty.is_some() => FeatureLevel(8),
            Self::AddCredentials(new) if new.user.quota.is_some() => FeatureLevel(6),
            Self::AddCredentials(new) if !new.user.backs_up.is_empty() => FeatureLevel(5),
            Self::CountAbsence { unknown_too: true, .. }
            | Self::AddCredentials(_)
            | Self::RevokeCredentials(_) => FeatureLevel(3),
            Self::CreateVolume { key: Some(_), .. }
            | Self::ChangeVolumeKey { .. }
            | Self::RenewCredentials { .. }
            | Self::SetHealing(_) => FeatureLevel(4),
            Self::GiveUpPeer(_)
            | Self::RecordChange(_)
            | Self::TrashVolume { .. }
            | Self::UndeleteVolume { .. }
            | Self::PurgeVolume(_)
            | Self::AgeTrash { .. }
            | Self::ProtectSnapshot { .. }
            | Self::SnapshotClosed { .. } => FeatureLevel(5),
            Self::Transact(transaction) => transaction
                .volumes
                .iter()
                .map(|(_, edit)| edit.level())
                .chain(transaction.records.iter().map(|edit| edit.table.level()))
                .fold(FeatureLevel(7), FeatureLevel::max),
            Self::WantPage { .. } | Self::LockFedVolume { .. } => FeatureLevel(7),
            Self::ChangeVolume { settings, .. } => with_settings(FeatureLevel(6), settings),
            Self::CreateOwnVolume { .. } | Self::RecordIncident(_) => FeatureLevel(6),
            Self::Provision(new) if new.key.is_some() => {
                with_settings(FeatureLevel(9), &new.settings)
            }
            Self::Provision(new) => with_settings(FeatureLevel(8), &new.settings),
            Self::RetireVolume { .. }
            | Self::RetireSnapshot { .. }
            | Self::EvictWriter { .. }
            | Self::WantLock(_)
            | Self::AskSeveralWriters { .. }
            | Self::TakeStep { .. } => FeatureLevel(8),
            Self::DescribePeer { .. }
            | Self::ShareVolume { .. }
            | Self::MarkComplete(_)
            | Self::SetTenancy { .. }
            | Self::SetVolumeDefaults(_)
            | Self::Cool { .. }
            | Self::LockAnyVolume { .. }
            | Self::PinAnySnapshot { .. }
            | Self::RaiseFormat { .. }
            | Self::BeginCompaction(_)
            | Self::EndCompaction { .. }
            | Self::RecoverForwardings { .. }
            | Self::MarkSwept { .. }
            | Self::RecordSpace { .. } => FeatureLevel(9),
            Self::SetClusterName(_)
            | Self::SetMaintenance { .. }
            | Self::ExpireMaintenance { .. } => FeatureLevel(10),
            Self::RecordFindings(all)
                if all.iter().any(|(_, it)| it.census.end_in_doubt.is_some()) =>
            {
                FeatureLevel::CUT_LOG
            }
            Self::CutLog(_) => FeatureLevel::CUT_LOG,
            Self::RecordFindings(_)
            | Self::AcknowledgeLoss(_)
            | Self::ReportStore(..)
            | Self::ReportCutLog(..)
            | Self::ReportStall(..) => FeatureLevel::STATES,
            Self::CoolNow(_)
            | Self::LockPlacedVolume { .. }
            | Self::ReportSite(..)
            | Self::MoveHomes(..) => FeatureLevel::ROOM,
            Self::RecordStamp(..) | Self::MarkUnswept(_) => FeatureLevel::STAMPS,
            Self::AgeHistory { .. }
            | Self::ShortenHistory(..)
            | Self::Rewind { .. }
            | Self::EndReplay { .. } => FeatureLevel::HISTORY,
        }
    }
}

impl Table {
    fn level(self) -> FeatureLevel {
        match self {
            Self::Stores
            | Self::Secrets
            | Self::Plans
            | Self::Series
            | Self::Jobs
            | Self::Mirrors => FeatureLevel::BACKUPS,
            Self::Receivers => FeatureLevel::NOTIFICATIONS,
            Self::Requests => FeatureLevel::API,
            Self::Trends | Self::Onsets => FeatureLevel::CONSOLE,
        }
    }
}

impl VolumeEdit {
    fn level(&self) -> FeatureLevel {
        match self {
            Self::Create(new) if new.is_compressed => FeatureLevel::COMPRESSION,
            Self::Create(new) if new.classes != Classes::default() => FeatureLevel::CLASSES,
            Self::Create(_)
            | Self::Fence(_)
            | Self::Reset(_)
            | Self::Complete { .. }
            | Self::Demote(_)
            | Self::Release => FeatureLevel(7),
            Self::Abandon | Self::Claim(..) | Self::SetMirror(_) => FeatureLevel(9),
        }
    }
}

/// The level of a command with these settings.
fn with_settings(command: FeatureLevel, settings: &[VolumeSetting]) -> FeatureLevel {
    settings.iter().map(VolumeSetting::level).fold(command, FeatureLevel::max)
}
