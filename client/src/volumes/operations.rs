//! The changes of a volume as front ends ask for them: each with its guards, and with its warnings in the result.
//!
//! They are boxed, so that they are compiled once.

use std::time::Duration;

use futures::future::{BoxFuture, LocalBoxFuture, try_join};
use torus_backup::DayStart;
use torus_blockstore::VolumeId;
use torus_metadata::{Activity, Command, Ring, Snapshot, SnapshotId, Volume, VolumeSetting};

use super::changes::{self, Evicted};
use super::creation::{self, NewVolume};
use super::layers::Layers;
use super::settings::{Group, row_of};
use super::warning::{Warned, Warning};
use super::{deletion, rules, snapshots};
use crate::backups::schedules::{self, Groups, NewSchedule, NewSchedules, Proposal};
use crate::clock::Second;
use crate::cluster::Cluster;
use crate::metadata::Metadata;
use crate::name::{Source, repeated};
use crate::observer::Observer;
use crate::peers::probe::{Statuses, statuses};
use crate::size::{Bytes, Rounding};
use crate::{Code, Failure, checks};

/// An operation that does nothing until it is awaited.
pub type Operation<'a, T> = BoxFuture<'a, Result<Warned<T>, Failure>>;

/// A request for a new volume or clone.
pub struct Creation<'a> {
    pub new: NewVolume,
    pub origin: Origin<'a>,
    pub schedules: NewSchedules,
    /// Accept a volume of this name that exists already, and only add the schedules that it lacks.
    pub may_exist: bool,
}

/// What a new volume contains.
pub enum Origin<'a> {
    Empty(&'a Layers),
    /// Empty, and encrypted with this secret.
    Encrypted(&'a Layers, Vec<u8>),
    Clone(&'a Source),
    /// A clone of the snapshot with these IDs.
    Snapshot(VolumeId, SnapshotId),
    /// A clone of the volume as it was at this second. See [`clone_as_of`].
    AsOf(&'a Volume, Second),
}

/// The result of [`create`].
#[derive(Debug)]
pub struct Created {
    pub volume: Volume,
    pub is_new: bool,
    /// It is new, or has got schedules.
    pub has_changed: bool,
}

/// Creates a volume or a clone, with its settings and schedules.
pub fn create<'a>(
    cluster: &'a Cluster,
    creation: Creation<'a>,
    observer: &'a dyn Observer,
) -> Operation<'a, Created> {
    Box::pin(async move {
        let Creation { new, origin, schedules, may_exist } = creation;
        let (asked, proposal) = (new.clone(), schedules.proposal(cluster).await?);
        let needs_key =
            matches!(origin, Origin::Empty(Layers { encrypt: true, .. }) | Origin::Encrypted(..));
        let mut of_history = Vec::new();
        let creating = async {
            match origin {
                Origin::Empty(layers) => creation::create(cluster, new, layers).await,
                Origin::Encrypted(layers, secret) => {
                    creation::create_encrypted(cluster, new, layers, secret).await
                }
                Origin::Clone(source) => creation::clone(cluster, new, source, observer).await,
                Origin::Snapshot(volume, snapshot) => {
                    creation::clone_snapshot(cluster, new, volume, snapshot).await
                }
                Origin::AsOf(source, second) => {
                    let cloned =
                        creation::clone_as_of(cluster, new, source, second, observer).await?;
                    of_history = cloned.warnings;
                    Ok(cloned.value)
                }
            }
        };
        // Most warnings need only the ring. If it cannot be read now, `check_new` tries again.
        let created = try_join(creating, async { Ok(cluster.ring().await.ok()) }).await;
        // The source of a clone may be gone by now, and the volume itself may use up a quota.
        let excusable = [Code::AlreadyExists, Code::NotFound, Code::QuotaExceeded];
        match created {
            Ok((volume, ring)) => {
                schedule(cluster, &volume, &proposal).await?;
                let warnings = check_new(cluster, &volume, &asked.settings, ring).await;
                let created = Created { volume, is_new: true, has_changed: true };
                Ok(Warned::new(created, of_history.into_iter().chain(warnings)))
            }
            Err(failure) if may_exist && excusable.contains(&failure.code()) => {
                let volume = cluster.volume(&asked.name).await.or(Err(failure))?;
                let warning = rules::accept_existing(&volume, asked.size, needs_key)?;
                let has_changed = add_schedules(cluster, &volume, &proposal).await?;
                Ok(Warned::new(Created { volume, is_new: false, has_changed }, warning))
            }
            Err(failure) => Err(failure),
        }
    })
}

/// Creates clones [as of a second](Origin::AsOf): all of them, or none. They can be used when their
/// [replays](super::history::Ordered::finish) are done.
pub fn clone_as_of<'a>(
    cluster: &'a Cluster,
    creations: Vec<Creation<'a>>,
    observer: &'a dyn Observer,
) -> Operation<'a, Vec<Created>> {
    Box::pin(async move {
        if let Some(twice) = repeated(creations.iter().map(|it| &it.new.name)) {
            return Err(Failure::usage(format!("two clones are named {twice}")));
        }
        let mut all = Warned::new(Vec::<Created>::new(), None);
        for creation in creations {
            match create(cluster, creation, observer).await {
                Ok(Warned { value, warnings }) => {
                    all.value.push(value);
                    all.warnings.extend(warnings);
                }
                Err(failure) => {
                    for made in all.value.iter().filter(|it| it.is_new) {
                        // The first error is the one to report.
                        let _ = cluster
                            .attempt(Command::DeleteVolume { volume: made.volume.id, force: false })
                            .await;
                    }
                    return Err(failure);
                }
            }
        }
        Ok(all)
    })
}

/// For a volume that an import is about to fill. The warnings cannot wait for the result, as they may be why there is none.
pub(crate) async fn warn_of_new(
    cluster: &Cluster,
    volume: &Volume,
    settings: &[VolumeSetting],
    observer: &dyn Observer,
) {
    for warning in check_new(cluster, volume, settings, None).await {
        observer.warn_of(warning);
    }
}

/// The same for a volume that a daemon has created.
pub(crate) async fn warn_of_named(cluster: &Cluster, name: &str, observer: &dyn Observer) {
    match cluster.volume(name).await {
        Ok(volume) => warn_of_new(cluster, &volume, &[], observer).await,
        Err(failure) => observer.warn_of(rules::not_checked(&failure)),
    }
}

/// The warnings for a volume that was just created with these settings. It exists, so this does not fail.
async fn check_new(
    cluster: &Cluster,
    volume: &Volume,
    settings: &[VolumeSetting],
    ring: Option<Ring>,
) -> Vec<Warning> {
    let has = |group| settings.iter().any(|it| row_of(it).group == group);
    let warnings = async {
        let metadata = if volume.parent.is_some() && has(Group::Copies) {
            Metadata::around(cluster, volume).await?
        } else if volume.classes.are_set() || has(Group::Storage) {
            Metadata::without_volumes(cluster).await?
        } else {
            let ring = if let Some(ring) = ring { ring } else { cluster.ring().await? };
            return Ok(Vec::from_iter(
                rules::shortage(volume, &ring).or(rules::homeless(volume, &ring)),
            ));
        };
        let has_age = settings.iter().any(|it| matches!(it, VolumeSetting::ColdAfterMs(_)));
        Ok(rules::after_creation(volume, has_age, &metadata))
    };
    warnings.await.unwrap_or_else(|failure| vec![rules::not_checked(&failure)])
}

/// Whether a new volume is larger than the disks. It reads all peers, so it is no part of [`create`].
pub async fn check_room(cluster: &Cluster, volume: &Volume) -> Option<Warning> {
    match Metadata::without_volumes(cluster).await {
        Ok(metadata) => rules::larger_than_disks(volume, &metadata),
        Err(failure) => Some(rules::not_checked(&failure)),
    }
}

/// The first attempt may have ended before it has set the schedules. Returns whether any was missing.
async fn add_schedules(
    cluster: &Cluster,
    volume: &Volume,
    proposal: &Proposal,
) -> Result<bool, Failure> {
    if *proposal == Proposal::default() {
        return Ok(false);
    }
    let before = schedules::count_own(cluster, volume.id).await?;
    schedule(cluster, volume, proposal).await?;
    Ok(schedules::count_own(cluster, volume.id).await? > before)
}

async fn schedule(cluster: &Cluster, volume: &Volume, proposal: &Proposal) -> Result<(), Failure> {
    schedules::propose(cluster, Some(volume.id), proposal).await.map_err(|failure| {
        failure
            .context(format!("volume {} exists, but lacks its schedules", volume.name))
            .with_hint("set them as for any existing volume")
    })
}

/// New settings for any number of volumes. The cluster is read once for the warnings of all.
pub struct SettingsChange {
    settings: Vec<VolumeSetting>,
    /// `None` if no warning can follow from the settings.
    known: Option<(Metadata, Statuses)>,
    /// Only if the settings have a history.
    activity: Option<Activity>,
}

impl SettingsChange {
    pub fn prepare(
        cluster: &Cluster,
        settings: Vec<VolumeSetting>,
    ) -> LocalBoxFuture<'_, Result<Self, Failure>> {
        Box::pin(async move {
            if settings.iter().all(|it| row_of(it).group == Group::Usage) {
                return Ok(Self { settings, known: None, activity: None });
            }
            let metadata = Metadata::read(cluster).await?;
            let statuses = statuses(&metadata).await;
            let activity =
                match settings.iter().any(|it| matches!(it, VolumeSetting::HistoryMs(1..))) {
                    true => Some(cluster.activity().await?),
                    false => None,
                };
            Ok(Self { settings, known: Some((metadata, statuses)), activity })
        })
    }

    /// The ring, if the settings affect stored data.
    pub fn ring(&self) -> Option<&Ring> {
        self.known.as_ref().map(|(metadata, _)| &metadata.ring)
    }

    /// Returns the volume with its new settings.
    pub fn apply<'a>(&'a self, cluster: &'a Cluster, before: &'a Volume) -> Operation<'a, Volume> {
        Box::pin(async move {
            let after = changes::change_settings(cluster, before, self.settings.clone()).await?;
            let warnings = match &self.known {
                Some((metadata, statuses)) => {
                    let space = self
                        .activity
                        .iter()
                        .map(|it| rules::history_space(&after, it, metadata, statuses));
                    rules::after_change(before, &after, metadata, statuses)
                        .into_iter()
                        .chain(space)
                        .collect()
                }
                None => Vec::new(),
            };
            Ok(Warned::new(after, warnings))
        })
    }
}

/// Gives one of the volumes of `groups` its schedule. Returns when its days begin.
pub fn set_schedule<'a>(
    cluster: &'a Cluster,
    groups: &'a Groups,
    volume: VolumeId,
    new: &'a NewSchedule,
    start: Option<&'a DayStart>,
) -> LocalBoxFuture<'a, Result<Warned<Option<DayStart>>, Failure>> {
    Box::pin(async move {
        let start = groups.set(cluster, volume, new, start).await?;
        let warning = new.own().and(rules::left_group(groups.kind(), &groups.others(volume).1));
        Ok(Warned::new(start, warning))
    })
}

/// What [`resize`] does if the new size is smaller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shrinking {
    Refuse,
    /// Shrink the volume with a warning, if it has no data beyond the new size.
    IfUnused,
    /// Also delete that data.
    Discard,
}

/// Returns the volume with its new size. `limit` is how long to wait for a program that has it open.
pub fn resize<'a>(
    cluster: &'a Cluster,
    volume: &'a Volume,
    size: Bytes,
    rounding: Rounding,
    shrinking: Shrinking,
    limit: Duration,
    observer: &'a dyn Observer,
) -> Operation<'a, Volume> {
    Box::pin(async move {
        let size = checks::rounded_size(size, rounding.after(volume.size))?;
        let warning = rules::shrunk(volume, size);
        if warning.is_some() && shrinking == Shrinking::Refuse {
            let (name, size) = (&volume.name, Bytes(volume.size));
            let why =
                format!("volume {name} has {size}, and shrinking it can damage its file system");
            return Err(Failure::new(Code::Unsafe, why)
                .with_hint("choose a larger size, or shrink it with 'torusctl volume resize'"));
        }
        let discard = shrinking == Shrinking::Discard;
        changes::resize(cluster, volume, size, discard, limit, observer).await?;
        Ok(Warned::new(Volume { size, ..volume.clone() }, warning))
    })
}

/// Copies the data that a clone shares with its parent. Returns whether there was any.
pub fn flatten<'a>(
    cluster: &'a Cluster,
    volume: &'a Volume,
    observer: &'a dyn Observer,
) -> Operation<'a, bool> {
    Box::pin(async move {
        if !changes::flatten(cluster, volume, observer).await? {
            return Ok(Warned::new(false, rules::snapshots_need_parent(volume)));
        }
        // Snapshots may have come and gone meanwhile.
        let after = cluster.find_volume(volume.id).await?;
        Ok(Warned::new(true, after.as_ref().and_then(rules::snapshots_need_parent)))
    })
}

/// Brings a deleted volume back under this name. The cluster may have become smaller meanwhile.
pub fn undelete<'a>(cluster: &'a Cluster, deleted: &'a Volume, name: &'a str) -> Operation<'a, ()> {
    Box::pin(async move {
        deletion::undelete(cluster, deleted, name).await?;
        let volume = Volume { name: name.to_owned(), ..deleted.clone() };
        Ok(Warned::new((), check_new(cluster, &volume, &[], None).await))
    })
}

/// Takes a volume from the program that has it open. Returns whether there was one.
pub fn evict<'a>(cluster: &'a Cluster, volume: &'a Volume) -> Operation<'a, bool> {
    Box::pin(async move {
        Ok(match changes::evict(cluster, volume).await? {
            Evicted::Nobody => Warned::new(false, None),
            Evicted::Fenced => Warned::new(true, None),
            Evicted::NotFenced(why) => Warned::new(true, Some(rules::not_fenced(&why))),
        })
    })
}

/// Deletes a snapshot, and with it its clones in the `trash`. [`snapshots::reclaim`] frees its space.
pub fn delete_snapshot<'a>(
    cluster: &'a Cluster,
    (volume, snapshot): (&'a Volume, &'a Snapshot),
    force: bool,
    trash: &'a [Volume],
) -> Operation<'a, ()> {
    Box::pin(async move {
        snapshots::delete(cluster, volume, snapshot, force).await?;
        Ok(Warned::new((), rules::purged_clones(volume, snapshot, trash)))
    })
}
