//! What `torusctl` has a daemon do, and who may ask for it. The messages are CBOR.

mod backups;
mod cancel;
mod describe;
mod fills;
mod imports;
mod repair;
mod schedules;
mod stores;
mod traffic;
mod verify;

use std::collections::BTreeSet;

use futures::future::LocalBoxFuture;
use minicbor::{Decode, Encode};
use torus_blockstore::{BlockSpec, VolumeId};
use torus_metadata_core::Privilege;
use torus_volume::Timeline;

pub use self::describe::Intent;
use self::schedules::Setting;
use crate::error::Result;
use crate::source::Image;
use crate::tables::{decode, encode, retry_on_conflict};
use crate::{Agent, DayStart, Error, Manifest, Schedule, Secret, StoreSettings};

/// The most volumes of which the metadata takes snapshots together.
const GROUP_MAX: usize = 64;

/// Backups in a store.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Choice {
    #[n(0)]
    pub store: String,
    /// `VOLUME` or `VOLUME@BACKUP`. Empty: all.
    #[n(1)]
    pub names: Vec<String>,
    /// How the ID of the cluster begins that has made them.
    #[n(2)]
    pub origin: Option<String>,
}

#[derive(Encode, Decode)]
pub enum BackupRequest {
    #[n(0)]
    AddStore {
        #[n(0)]
        name: String,
        #[n(1)]
        settings: StoreSettings,
        #[n(2)]
        secret: Secret,
        #[n(3)]
        passphrase: Option<Vec<u8>>,
    },
    /// What is `None` stays.
    #[n(1)]
    ChangeStore {
        #[n(0)]
        name: String,
        #[n(1)]
        rate: Option<u64>,
        #[n(2)]
        secret: Secret,
    },
    #[n(2)]
    RemoveStore(#[n(0)] String),
    /// Replaces the schedule of a group for a store, or that for snapshots.
    #[n(3)]
    SetSchedule {
        #[n(0)]
        volumes: Vec<VolumeId>,
        #[n(1)]
        store: Option<String>,
        #[n(2)]
        schedule: Option<Schedule>,
        /// `None`: it stays. Needs level 9.
        #[n(3)]
        day_start: Option<DayStart>,
    },
    #[n(4)]
    BackUp {
        #[n(0)]
        volumes: Vec<VolumeId>,
        #[n(1)]
        store: String,
        #[n(2)]
        is_full: bool,
    },
    #[n(5)]
    Cancel {
        #[n(0)]
        volume: VolumeId,
        #[n(1)]
        force: bool,
    },
    #[n(6)]
    List(#[n(0)] Choice),
    #[n(7)]
    Verify(#[n(0)] Choice),
    #[n(8)]
    Delete(#[n(0)] Choice),
    #[n(9)]
    Prune {
        #[n(0)]
        choice: Choice,
        #[n(1)]
        keep: Option<Schedule>,
        #[n(2)]
        is_trial: bool,
    },
    #[n(10)]
    Restore {
        #[n(0)]
        choice: Choice,
        #[n(1)]
        name: Option<String>,
        #[n(2)]
        rate: u64,
    },
    /// Reads the size and the first page of an image.
    #[n(11)]
    Probe(#[n(0)] String),
    #[n(12)]
    Import {
        #[n(0)]
        url: String,
        #[n(1)]
        name: String,
        #[n(2)]
        size: u64,
        #[n(3)]
        spec: Option<BlockSpec>,
        #[n(4)]
        rate: u64,
        /// `None`: the default of the cluster.
        #[n(5)]
        compress: Option<bool>,
    },
    #[n(13)]
    AddMirror {
        #[n(0)]
        name: String,
        #[n(1)]
        store: String,
        #[n(2)]
        volumes: Vec<VolumeId>,
        #[n(3)]
        every_ms: u64,
    },
    #[n(14)]
    FollowMirror {
        #[n(0)]
        name: String,
        #[n(1)]
        store: String,
    },
    #[n(15)]
    Promote {
        #[n(0)]
        name: String,
        #[n(1)]
        force: bool,
    },
    #[n(16)]
    Demote {
        #[n(0)]
        name: String,
        #[n(1)]
        discard: bool,
    },
    #[n(17)]
    RemoveMirror(#[n(0)] String),
    /// Replaces the settings of a store with those for another address of it, or another period of verification. Keys that are
    /// `None` stay. Needs level 9.
    #[n(18)]
    SetStore {
        #[n(0)]
        name: String,
        #[n(1)]
        settings: StoreSettings,
        #[n(2)]
        secret: Secret,
    },
    /// This and the following ones need level 9 too.
    #[n(19)]
    SetPassphrase {
        #[n(0)]
        store: String,
        #[n(1)]
        passphrase: Vec<u8>,
    },
    /// Lets volumes follow the defaults for a store, or those for snapshots.
    #[n(20)]
    InheritSchedule {
        #[n(0)]
        volumes: Vec<VolumeId>,
        #[n(1)]
        store: Option<String>,
    },
    /// Like `SetSchedule`, for the default of a label or of the cluster.
    #[n(21)]
    SetDefault {
        #[n(0)]
        label: Option<String>,
        #[n(1)]
        store: Option<String>,
        #[n(2)]
        schedule: Option<Schedule>,
        #[n(3)]
        day_start: Option<DayStart>,
    },
    /// Gives a volume schedules where it has none of its own, and no backups that they could expire. So a controller of Kubernetes
    /// may ask for it. Without a volume, it only checks the store.
    #[n(22)]
    Propose {
        #[n(0)]
        volume: Option<VolumeId>,
        #[n(1)]
        schedules: Proposal,
    },
    /// Says which backups `Restore` would take.
    #[n(23)]
    PlanRestore {
        #[n(0)]
        choice: Choice,
        #[n(1)]
        name: Option<String>,
    },
    /// Fetches what the last backups have of the `lost` blocks, which are [`BlockBits`](torus_volume::BlockBits). Needs level 10.
    #[n(24)]
    Repair {
        #[n(0)]
        volume: VolumeId,
        #[cbor(n(1), with = "minicbor::bytes")]
        lost: Vec<u8>,
    },
    /// Like `List`, and says what deleting each backup would free. Needs level 10.
    #[n(25)]
    Measure(#[n(0)] Choice),
    /// The [traffic](torus_volume::traffic) of a volume between these seconds, for a user who may not read its log. Needs level 11.
    #[n(26)]
    Traffic(#[n(0)] VolumeId, #[n(1)] Vec<u64>),
}

/// The schedules of a storage class. An empty one exempts the volume from the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Proposal {
    #[n(0)]
    pub snapshots: Option<Schedule>,
    #[n(1)]
    pub backups: Option<Schedule>,
    /// `None`: the only one that can be written.
    #[n(2)]
    pub store: Option<String>,
    #[n(3)]
    pub day_start: Option<DayStart>,
}

/// The result of an order. Each fills the fields that it has something for.
#[derive(Debug, Default, Encode, Decode)]
pub struct Answer {
    #[n(0)]
    pub error: Option<String>,
    /// The backups that it was about.
    #[n(1)]
    pub backups: Vec<Manifest>,
    /// The keys of the jobs that it has begun.
    #[n(2)]
    pub jobs: Vec<String>,
    /// What is damaged or left undone, in sentences.
    #[n(3)]
    pub warnings: Vec<String>,
    /// What was verified or fetched, or the size of an image.
    #[n(4)]
    pub bytes: u64,
    #[n(5)]
    pub first_page: Vec<u8>,
    #[n(6)]
    pub is_new_store: bool,
    /// The kind of the error, as `docs/reference/errors.md` names it. Version 0.1 sends none.
    #[n(7)]
    pub error_code: Option<String>,
    #[n(8)]
    pub timeline: Option<Timeline>,
}

impl BackupRequest {
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(self)
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Self> {
        decode("the order", bytes)
    }

    /// Operators may give no order that deletes data, or decides where daemons connect to. A schedule deletes too.
    pub fn needs(&self) -> Privilege {
        match self {
            Self::List(_) | Self::Measure(_) | Self::PlanRestore { .. } | Self::Traffic(..) => {
                Privilege::Viewer
            }
            Self::BackUp { .. }
            | Self::Cancel { force: false, .. }
            | Self::Repair { .. }
            | Self::Verify(_) => Privilege::VolumeOperator,
            Self::Cancel { force: true, .. }
            | Self::Delete(_)
            | Self::Prune { .. }
            | Self::Restore { .. }
            | Self::SetSchedule { .. }
            | Self::InheritSchedule { .. }
            | Self::Propose { .. } => Privilege::VolumeAdmin,
            Self::Promote { force: false, .. } | Self::Demote { discard: false, .. } => {
                Privilege::Operator
            }
            _ => Privilege::Admin,
        }
    }

    /// Whether an operator may not give it.
    pub fn needs_admin(&self) -> bool {
        matches!(self.needs(), Privilege::VolumeAdmin | Privilege::Admin)
    }
}

impl Answer {
    pub fn to_bytes(&self) -> Vec<u8> {
        encode(self)
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Self> {
        decode("the answer", bytes)
    }
}

/// The name of a store or a mirror is a part of the names of snapshots and objects.
pub(crate) fn check_name(name: &str) -> Result<()> {
    let is_allowed = |it: u8| it.is_ascii_alphanumeric() || b"._-".contains(&it);
    if (1..=63).contains(&name.len())
        && !name.starts_with(['.', '-'])
        && name.bytes().all(is_allowed)
    {
        return Ok(());
    }
    Err(Error::Invalid {
        what: "the name",
        why: "it may have up to 63 letters, digits, '.', '_' and '-'; set it with --name",
    })
}

pub(crate) fn check_group(volumes: &[VolumeId]) -> Result<()> {
    if (1..=GROUP_MAX).contains(&volumes.len())
        && volumes.iter().collect::<BTreeSet<_>>().len() == volumes.len()
    {
        return Ok(());
    }
    Err(Error::Invalid { what: "the group", why: "it must have 1 to 64 different volumes" })
}

impl Agent {
    /// Carries out an order of a caller who may give it.
    pub fn execute<'a>(&'a self, order: &'a BackupRequest) -> LocalBoxFuture<'a, Result<Answer>> {
        Box::pin(async move {
            let answer = retry_on_conflict(async || Box::pin(self.attempt(order)).await).await;
            self.wake.notify_one();
            answer
        })
    }

    #[expect(clippy::too_many_lines, reason = "a table of the orders")]
    async fn attempt(&self, order: &BackupRequest) -> Result<Answer> {
        let mut answer = Answer::default();
        match order {
            BackupRequest::AddStore { name, settings, secret, passphrase } => {
                answer.is_new_store = self
                    .add_store(name, settings.clone(), secret.clone(), passphrase.as_deref())
                    .await?;
                answer.warnings.extend(self.check_versions(name).await);
            }
            BackupRequest::ChangeStore { name, rate, secret } => {
                let set_rate = |now: &mut StoreSettings| now.rate = rate.unwrap_or(now.rate);
                answer.warnings = self.change_store(name, set_rate, secret).await?
            }
            BackupRequest::SetStore { name, settings, secret } => {
                let set = |now: &mut StoreSettings| {
                    let (checks, (id, is_encrypted)) =
                        (now.checks.clone(), (now.id, now.is_encrypted));
                    *now = StoreSettings { id, is_encrypted, checks, ..settings.clone() };
                };
                answer.warnings = self.change_store(name, set, secret).await?;
                answer.warnings.extend(self.check_versions(name).await);
            }
            BackupRequest::RemoveStore(name) => self.remove_store(name).await?,
            BackupRequest::SetPassphrase { store, passphrase } => {
                self.set_passphrase(store, passphrase).await?
            }
            BackupRequest::SetSchedule { volumes, store, schedule, day_start } => {
                let own = schedule.as_ref().map(|it| Setting::Own(it, day_start.as_ref()));
                self.set_schedule(volumes, store.as_deref(), own.unwrap_or(Setting::Off)).await?
            }
            BackupRequest::InheritSchedule { volumes, store } => {
                self.set_schedule(volumes, store.as_deref(), Setting::Inherit).await?
            }
            BackupRequest::SetDefault { label, store, schedule, day_start } => {
                self.set_default(
                    label.as_deref(),
                    store.as_deref(),
                    schedule.as_ref(),
                    day_start.as_ref(),
                )
                .await?
            }
            BackupRequest::Propose { volume, schedules } => {
                self.propose(*volume, schedules).await?
            }
            BackupRequest::BackUp { volumes, store, is_full } => {
                answer.jobs.push(self.back_up(volumes, store, *is_full).await?)
            }
            BackupRequest::Cancel { volume, force } => {
                answer.warnings = self.cancel(*volume, *force).await?
            }
            BackupRequest::List(choice) => answer = self.list(choice).await?.answer,
            BackupRequest::Measure(choice) => answer = self.measure(choice).await?,
            BackupRequest::Traffic(volume, seconds) => {
                answer.timeline = Some(self.traffic(*volume, seconds).await?)
            }
            BackupRequest::Repair { volume, lost } => answer = self.repair(*volume, lost).await?,
            BackupRequest::Verify(choice) => answer = self.verify(choice).await?,
            BackupRequest::Delete(choice) => answer = self.delete(choice).await?,
            BackupRequest::Prune { choice, keep, is_trial } => {
                answer = self.prune(choice, keep.as_ref(), *is_trial).await?
            }
            BackupRequest::Restore { choice, name, rate } => {
                answer = self.restore(choice, name.as_deref(), *rate).await?
            }
            BackupRequest::PlanRestore { choice, name } => {
                (_, answer) = self.plan_restore(choice, name.as_deref()).await?
            }
            BackupRequest::Probe(url) => {
                let image = Image::open(url).await?;
                (answer.bytes, answer.first_page) = (image.size, image.content(0..1).await?.into());
            }
            BackupRequest::Import { url, name, size, spec, rate, compress } => answer
                .jobs
                .push(self.import(url, name, *size, spec.as_ref(), *rate, *compress).await?),
            BackupRequest::AddMirror { name, store, volumes, every_ms } => {
                self.add_mirror(name, store, volumes, *every_ms).await?
            }
            BackupRequest::FollowMirror { name, store } => {
                answer.warnings = self.follow_mirror(name, store).await?
            }
            BackupRequest::Promote { name, force } => self.promote(name, *force).await?,
            BackupRequest::Demote { name, discard } => self.demote(name, *discard).await?,
            BackupRequest::RemoveMirror(name) => {
                answer.warnings.extend(self.remove_mirror(name).await?)
            }
        }
        Ok(answer)
    }
}
