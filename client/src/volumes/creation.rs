//! Creates volumes and clones.
//!
//! A volume with settings is created with them in one command. One without is created by an older command, which
//! members of all versions know, and which a client with a quota may send.

use torus_blockstore::VolumeId;
use torus_metadata::{
    Command, FeatureLevel, Provision, Refusal, Snapshot, SnapshotId, Volume, VolumeSetting,
};
use torus_volume::{KeyCost, new_key};

use super::changes::{change_settings, needed};
use super::history::{self, Ordered};
use super::layers::{Layers, block_spec};
use super::snapshots;
use super::warning::Warned;
use crate::advice::refused;
use crate::clock::Second;
use crate::cluster::Cluster;
use crate::name::Source;
use crate::observer::Observer;
use crate::{Failure, checks, volume_key};

/// A volume or a clone that is to be created.
#[derive(Clone, Debug, Default)]
pub struct NewVolume {
    pub name: String,
    /// In bytes. A clone is at least as large as its source.
    pub size: u64,
    pub settings: Vec<VolumeSetting>,
}

/// Creates an empty volume.
pub async fn create(cluster: &Cluster, new: NewVolume, layers: &Layers) -> Result<Volume, Failure> {
    if !layers.encrypt {
        volume_key::check_unused()?;
    } else if new.settings.contains(&VolumeSetting::Compress(true)) {
        // Before the user is asked for a key.
        return Err(Failure::usage(
            "an encrypted volume cannot be compressed; leave out --compress",
        ));
    }
    let spec = block_spec(cluster, layers).await?;
    if !layers.encrypt && !new.settings.is_empty() {
        return provision(cluster, Provision { spec, ..new.into() }).await;
    }
    let NewVolume { name, size, settings } = new;
    let key = match layers.encrypt {
        true => Some(new_key(&volume_key::new_secret(&name)?, KeyCost::default())?),
        false => None,
    };
    let volume =
        cluster.execute_for_volume(Command::CreateVolume { name, size, spec, key }).await?;
    // Below level 9, no command has both a key and settings.
    let changed = change_settings(cluster, &volume, settings).await;
    if changed.is_err() {
        // The first error is the one to report.
        let _ = cluster.attempt(Command::DeleteVolume { volume: volume.id, force: false }).await;
    }
    changed
}

/// Creates an empty volume that is encrypted with this secret, in one command.
pub async fn create_encrypted(
    cluster: &Cluster,
    new: NewVolume,
    layers: &Layers,
    secret: Vec<u8>,
) -> Result<Volume, Failure> {
    let (spec, secret) = (block_spec(cluster, layers).await?, volume_key::checked(secret)?);
    let key =
        Some(tokio::task::spawn_blocking(move || new_key(&secret, KeyCost::default())).await??);
    provision(cluster, Provision { spec, key, ..new.into() }).await
}

/// Creates a clone of a snapshot, of a second, or of the present content of a volume.
pub async fn clone(
    cluster: &Cluster,
    new: NewVolume,
    source: &Source,
    observer: &dyn Observer,
) -> Result<Volume, Failure> {
    checks::volume_name(&new.name)?;
    match source {
        Source::Volume(volume) => clone_volume(cluster, new, volume, observer).await,
        Source::Snapshot(name) => {
            let volume = cluster.volume(&name.volume).await?;
            if let Some(second) = history::second_named(&volume, &name.snapshot) {
                let Warned { value, warnings } =
                    clone_as_of(cluster, new, &volume, second, observer).await?;
                warnings.into_iter().for_each(|it| observer.warn_of(it));
                return Ordered::of_clone(&value).finish(cluster, observer).await;
            }
            clone_snapshot(cluster, new, volume.id, snapshots::find_in(&volume, name)?.id).await
        }
    }
}

/// Creates a clone of the snapshot with these IDs.
pub async fn clone_snapshot(
    cluster: &Cluster,
    new: NewVolume,
    volume: VolumeId,
    snapshot: SnapshotId,
) -> Result<Volume, Failure> {
    if new.size == 0 && new.settings.is_empty() {
        return cluster
            .execute_for_volume(Command::CloneVolume { volume, snapshot, name: new.name })
            .await;
    }
    provision(cluster, Provision { source: Some((volume, snapshot)), ..new.into() }).await
}

/// Creates a clone of a volume as it was at a second. It can be used when its replay is done.
pub(super) async fn clone_as_of(
    cluster: &Cluster,
    new: NewVolume,
    source: &Volume,
    second: Second,
    observer: &dyn Observer,
) -> Result<Warned<Volume>, Failure> {
    checks::volume_name(&new.name)?;
    let connection = cluster.connect_for_blocks().await?;
    let warnings = history::prepare(&connection.services, source, second, observer).await?.warnings;
    let source = Some((source.id, SnapshotId(0)));
    let clone =
        provision(cluster, Provision { source, as_of: Some(second.0), ..new.into() }).await?;
    Ok(Warned::new(clone, warnings))
}

/// Takes a snapshot that goes away with the clone.
async fn clone_volume(
    cluster: &Cluster,
    new: NewVolume,
    volume: &str,
    observer: &dyn Observer,
) -> Result<Volume, Failure> {
    cluster.require(FeatureLevel::CSI).await?;
    if cluster.volume(&new.name).await.is_ok() {
        return Err(refused(&Refusal::VolumeExists { name: new.name }));
    }
    let volume = cluster.volume(volume).await?;
    let name = snapshots::take_own(cluster, &volume, Snapshot::FOR_CLONE, observer).await?;
    let (volume, snapshot) = snapshots::find(cluster, &name).await?;
    let cloned =
        provision(cluster, Provision { source: Some((volume.id, snapshot.id)), ..new.into() })
            .await;
    if cloned.is_err() {
        // The first error is the one to report.
        let _ = cluster
            .attempt(Command::RetireSnapshot { volume: volume.id, snapshot: snapshot.id })
            .await;
    }
    cloned
}

async fn provision(cluster: &Cluster, new: Provision) -> Result<Volume, Failure> {
    let new = Provision { settings: needed(cluster, new.settings).await?, ..new };
    cluster.execute_for_volume(Command::Provision(Box::new(new))).await
}

impl From<NewVolume> for Provision {
    fn from(NewVolume { name, size, settings }: NewVolume) -> Self {
        Self {
            name,
            size,
            settings,
            spec: None,
            source: None,
            tenancy: None,
            key: None,
            as_of: None,
        }
    }
}
