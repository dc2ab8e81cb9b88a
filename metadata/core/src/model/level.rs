//! Feature levels: the commands that a group may use while its members run different versions.
//!
//! A member must stop when the log contains an entry that it does not know, and stops again at
//! every start. So the leader writes commands of a later level to the log only when every member
//! supports it. A new command needs an unreleased level. The leader raises the level of the state once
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
//! |    10 | the time of a leader token, which epochs and INode indexes start from; stamps of stores; new volumes of a class that has members away; the name of the cluster; maintenance of hosts; options of receivers; the states of volumes; probes of the network; [`Healing::slow_peers`]; early cooling; corrected weights; homes; the even split of zones; the roles of viewers and of automation; history |
//! |    11 | synced lengths of open blocks; cuts of logs whose end is in doubt; the name of the file of fences; the admission check; atomic settings; loans of the reserve; forks and other sacrifices; the faults of disks; lost clients; IDs and shares in the audit trail; a limit of their own for the snapshots of features; the ledger of credentials, tokens and logins; holds, minimums and budgets of histories; delegated appends; the names of hosts |
//!
//! Tokens are in level 1: only secure clusters have any, and all members of those know them.

use std::fmt;

use torus_dial::{Role, User};

use crate::model::healing::Healing;
use crate::model::{
    Classes, FeatureLevel, Provision, Refusal, Ring, Site, Table, Transaction, VolumeDefaults,
    VolumeEdit, VolumeSetting, Window,
};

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
    /// From this level on, every leader checks changes before it makes them, and the state remembers what was given up.
    pub const ADMISSION: Self = Self(11);
    /// From this level on, the state remembers the faults of disks, and clients that have not closed their volumes.
    pub const FAULTS: Self = Self(11);
    /// From this level on, the entries of the audit trail have IDs, and each user has a share of it.
    pub const AUDIT: Self = Self(11);
    /// From this level on, only credentials and logins with a record are valid, and records age by the leader's count.
    pub const ACCESS: Self = Self(11);
    /// From this level on, peers pass appends on to each other, and copy pages for garbage collection.
    pub const DELEGATION: Self = Self(11);
    /// From this level on, a backup store says which names each series has had.
    pub const DIRECTORY: Self = Self(11);
    /// From this level on, the snapshots of users leave room for those of schedules, backups and mirrors.
    pub const OWNED_SNAPSHOTS: Self = Self(11);

    /// From this level on, parts of a history can be [held](super::Hold), and it can have a minimum and a budget.
    pub const HOLDS: Self = Self(11);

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

// The levels of values that several releases have extended. The description of each command has its own level.

impl Ring {
    pub(crate) fn level(&self) -> FeatureLevel {
        if self.split.is_some() || self.members.iter().any(|member| member.size.is_some()) {
            FeatureLevel::ROOM
        } else if self.members.iter().any(|member| member.is_away) {
            FeatureLevel(2)
        } else {
            FeatureLevel(1)
        }
    }
}

impl Healing {
    pub(crate) fn level(&self) -> FeatureLevel {
        match self {
            Self { balance: Some(_), .. } => FeatureLevel::ROOM,
            Self { slow_peers: Some(_), .. } => FeatureLevel::SYMPTOMS,
            Self { rebuild_rate_min: Some(_), .. } => FeatureLevel(9),
            Self { rebuild_rate: Some(_), .. } => FeatureLevel(4),
            Self { .. } => FeatureLevel(2),
        }
    }
}

impl Site {
    /// The least level at which the metadata keeps all of it.
    pub fn level(&self) -> FeatureLevel {
        FeatureLevel(if self.host_name.is_some() { 11 } else { 9 })
    }
}

impl Window {
    pub(crate) fn level(&self) -> FeatureLevel {
        match &self.layout {
            Some(layout) if layout.needs_new_client() => FeatureLevel::ROOM,
            Some(_) => FeatureLevel::CLASSES,
            None => FeatureLevel(1),
        }
    }
}

impl VolumeDefaults {
    pub(crate) fn level(&self) -> FeatureLevel {
        match self {
            Self { home: Some(_), .. } => FeatureLevel::ROOM,
            Self { history_ms: Some(_), .. } => FeatureLevel::HISTORY,
            Self { .. } => FeatureLevel(9),
        }
    }
}

impl Provision {
    pub(crate) fn level(&self) -> FeatureLevel {
        let own = match self {
            Self { as_of: Some(_), .. } => 10,
            Self { key: Some(_), .. } => 9,
            Self { .. } => 8,
        };
        level_with_settings(own, &self.settings)
    }
}

impl Transaction {
    pub(crate) fn level(&self) -> FeatureLevel {
        let volumes = self.volumes.iter().map(|(_, edit)| edit.level());
        let records = self.records.iter().map(|edit| edit.table.level());
        volumes.chain(records).fold(FeatureLevel::BACKUPS, FeatureLevel::max)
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
pub(crate) fn level_with_settings(command: u32, settings: &[VolumeSetting]) -> FeatureLevel {
    settings.iter().map(VolumeSetting::level).fold(FeatureLevel(command), FeatureLevel::max)
}

pub(crate) fn level_of_credentials(user: &User) -> FeatureLevel {
    FeatureLevel(match user {
        User { role: Role::Viewer | Role::Automation, .. } => 10,
        User { duty: Some(_), .. } => 8,
        User { quota: Some(_), .. } => 6,
        User { backs_up, .. } if !backs_up.is_empty() => 5,
        User { .. } => 3,
    })
}
