//! Volumes and snapshots: finding them, opening them, and how they depend on each other.

pub mod content;
pub mod deletion;
pub mod selection;
pub mod writers;

use std::time::Duration;

use clap::Args;
use torus_blockstore::{BlockLayer, BlockLayerKind, BlockSpec};
use torus_host::chain;
use torus_metadata::{Command, Queries, Refusal, Response, Snapshot, Volume as Metadata};
use torus_volume::{Error, KeyCost, OpenError, Options, Volume, new_key};

use crate::advice::refused;
use crate::clock::now_ms;
use crate::cluster::Cluster;
use crate::connection::{Connection, owner};
use crate::name::{SnapshotName, final_name};
use crate::volume_key;
use crate::{Code, Failure};

/// How long closing a volume may take after a failure.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the import that filled the volume was killed.
pub fn is_leftover(volume: &Metadata) -> bool {
    final_name(&volume.name).is_some() && volume.lock.is_none()
}

/// The name of the snapshot that a clone was made from.
pub fn parent(volume: &Metadata, volumes: &[Metadata]) -> Option<String> {
    let parent = volume.parent?;
    let Some(found) = volumes.iter().find(|other| other.id == parent.volume) else {
        return Some(format!("volume {}, snapshot {}", parent.volume, parent.snapshot));
    };
    let snapshot = found.snapshots.iter().find(|snapshot| snapshot.id == parent.snapshot);
    let snapshot = snapshot.map_or_else(|| parent.snapshot.to_string(), |it| it.name.clone());
    Some(format!("{}@{snapshot}", found.name))
}

/// The names of the clones of a snapshot.
pub fn clones_of<'a>(
    volume: &Metadata,
    snapshot: &Snapshot,
    volumes: &'a [Metadata],
) -> Vec<&'a str> {
    let is_clone = |other: &&Metadata| {
        other.parent.is_some_and(|it| (it.volume, it.snapshot) == (volume.id, snapshot.id))
    };
    volumes.iter().filter(is_clone).map(|clone| &*clone.name).collect()
}

/// The names of the clones of all snapshots of a volume.
pub fn clones<'a>(volume: &Metadata, volumes: &'a [Metadata]) -> Vec<&'a str> {
    volume.snapshots.iter().flat_map(|snapshot| clones_of(volume, snapshot, volumes)).collect()
}

/// Fails if a snapshot is protected. The metadata checks it too, but does not say which one.
pub fn check_unprotected(volume: &Metadata, snapshot: &Snapshot) -> Result<(), Failure> {
    if !snapshot.is_protected {
        return Ok(());
    }
    let name = format!("{}@{}", volume.name, snapshot.name);
    Err(Failure::new(Code::Protected, format!("{name} is protected"))
        .with_hint(format!("an admin can run 'torusctl snapshot unprotect {name}'")))
}

/// Executes a command that deletes a volume or a snapshot.
pub async fn delete(cluster: &Cluster, command: Command) -> Result<(), Failure> {
    check_deleted(cluster, cluster.attempt(command).await?).await
}

/// If clones are in the way of a deletion, the error says how to release what they share.
pub async fn check_deleted(cluster: &Cluster, response: Response) -> Result<(), Failure> {
    match response {
        Ok(_) => Ok(()),
        Err(Refusal::HasClones { volume, snapshot, .. }) => {
            let name = SnapshotName { volume, snapshot };
            let (volume, snapshot) = find_snapshot(cluster, &name).await?;
            let steps = steps_to_release(&volume, &snapshot, &cluster.volumes().await?).join(", ");
            Err(Failure::new(Code::HasDependents, format!("clones share the data of {name}"))
                .with_hint(format!("flatten or delete first: {steps}")))
        }
        Err(refusal) => Err(refused(&refusal)),
    }
}

/// The commands after which no clone needs a snapshot.
fn steps_to_release(volume: &Metadata, snapshot: &Snapshot, volumes: &[Metadata]) -> Vec<String> {
    let clones = clones_of(volume, snapshot, volumes);
    let clones = volumes.iter().filter(|other| clones.contains(&&*other.name));
    let steps = clones.flat_map(|clone| {
        let by_head = clone.parent.is_some_and(|parent| parent.needed_by_head);
        let flatten = by_head.then(|| format!("'torusctl volume flatten {}'", clone.name));
        let delete = |name| format!("'torusctl snapshot delete {name}'");
        flatten.into_iter().chain(sharing_snapshots(clone).map(delete))
    });
    steps.collect()
}

/// The snapshots of a clone that share data with its parent.
pub fn sharing_snapshots(clone: &Metadata) -> impl Iterator<Item = SnapshotName> {
    let sharing = clone.snapshots.iter().filter(|snapshot| snapshot.needs_parent);
    sharing.map(|it| SnapshotName { volume: clone.name.clone(), snapshot: it.name.clone() })
}

/// The snapshot with this name, and its volume.
pub async fn find_snapshot(
    cluster: &Cluster,
    name: &SnapshotName,
) -> Result<(Metadata, Snapshot), Failure> {
    let volume = cluster.volume(&name.volume).await?;
    let snapshot = volume.snapshots.iter().find(|it| it.name == name.snapshot).cloned();
    Ok((volume, snapshot.ok_or_else(|| no_snapshot(name))?))
}

pub fn no_snapshot(name: &SnapshotName) -> Failure {
    let volume = &name.volume;
    Failure::new(Code::NotFound, format!("there is no snapshot {name}"))
        .with_hint(format!("'torusctl snapshot list {volume}' lists the snapshots"))
}

/// How a new volume is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct Layers {
    /// Block layers, outermost first, like crc [default: those of the cluster]
    #[arg(long, value_name = "SPEC")]
    pub block_spec: Option<BlockSpec>,
    /// How many peers store each block [default: as set for the cluster]
    #[arg(long, value_name = "COPIES")]
    pub replication: Option<u32>,
    /// Encrypt the data on this side, with a key that peers never see.
    #[arg(long)]
    pub encrypt: bool,
}

/// The number of copies that is asked for by `--replication` or by the layer `rep` of a block spec.
pub fn copies_wanted(
    replication: Option<u32>,
    spec: Option<&BlockSpec>,
) -> Result<Option<u32>, Failure> {
    match (replication, spec.and_then(BlockSpec::copies)) {
        (Some(replication), Some(spec)) if replication != spec => Err(Failure::usage(format!(
            "the block spec asks for {spec} copies and --replication for {replication}; leave one out"
        ))),
        (replication, spec) => Ok(replication.or(spec)),
    }
}

/// The command that creates a volume.
pub async fn creation(
    cluster: &Cluster,
    name: &str,
    size: u64,
    layers: &Layers,
) -> Result<Command, Failure> {
    if !layers.encrypt {
        volume_key::check_unused()?;
    }
    let spec = block_spec(cluster, layers).await?;
    let key = layers.encrypt.then(|| {
        let secret = volume_key::new_secret(name)?;
        Ok::<_, Failure>(new_key(&secret, KeyCost::default())?)
    });
    Ok(Command::CreateVolume { name: name.to_owned(), size, spec, key: key.transpose()? })
}

/// The block spec for a new volume; `None` is that of the cluster.
pub async fn block_spec(cluster: &Cluster, layers: &Layers) -> Result<Option<BlockSpec>, Failure> {
    copies_wanted(layers.replication, layers.block_spec.as_ref())?;
    let Some(copies) = layers.replication else { return Ok(layers.block_spec.clone()) };
    // An invalid number is refused before the cluster is asked.
    with_copies(&BlockSpec::default(), copies)?;
    match &layers.block_spec {
        Some(spec) => with_copies(spec, copies).map(Some),
        None => spec_with_copies(cluster, copies).await.map(Some),
    }
}

/// The block spec of the cluster, with a number of copies of its own.
pub async fn spec_with_copies(cluster: &Cluster, copies: u32) -> Result<BlockSpec, Failure> {
    let settings = cluster.query(Queries::settings).await?;
    with_copies(&settings.ok_or_else(|| refused(&Refusal::NotInitialised))?.0.block_spec, copies)
}

fn with_copies(spec: &BlockSpec, copies: u32) -> Result<BlockSpec, Failure> {
    let mut layers = spec.layers().to_vec();
    layers.retain(|layer| layer.kind != BlockLayerKind::Replication);
    let layer = BlockLayer { kind: BlockLayerKind::Replication, copies: Some(copies) };
    // The last layer is always the base.
    layers.insert(layers.len().saturating_sub(1), layer);
    BlockSpec::new(layers).map_err(Failure::usage)
}

/// How torusctl opens volumes and snapshots.
pub fn options() -> Options {
    Options { unlock: volume_key::unlock, ..Options::new(owner("torusctl"), now_ms) }
}

/// Opens a volume to change its content. What its last client has not flushed is lost.
pub async fn open(connection: &Connection, name: &str) -> Result<Volume, OpenError> {
    torus_volume::open(connection.services.clone(), name, options()).await
}

/// Opens a volume for work that its users do not notice. The volume still belongs to its last client, which may
/// have died, or may be cut off: that one can take it back at any time, and then has all that it has written.
pub async fn maintain(connection: &Connection, name: &str) -> Result<Volume, OpenError> {
    let options = Options { keeps_writer: true, ..options() };
    match torus_volume::open(connection.services.clone(), name, options).await {
        Err(OpenError::TakenOver { .. } | OpenError::Recover(Error::TakenOver { .. })) => {
            let (name, owner) = (name.to_owned(), "its client, which has returned".to_owned());
            Err(OpenError::InUse { name, owner })
        }
        opened => opened,
    }
}

/// Recovers volumes whose last user died. Until then, the end of their log stays where it is.
pub async fn recover_left(cluster: &Cluster, volumes: &[Metadata]) -> Result<(), Failure> {
    let connection = cluster.connect_for_blocks().await?;
    for volume in volumes {
        let closed = match maintain(&connection, &volume.name).await {
            Ok(opened) => end_maintenance(&opened).await.map_err(|error| chain(&error)),
            Err(OpenError::InUse { .. } | OpenError::NoSuchVolume { .. }) => Ok(()),
            Err(error) => Err(chain(&error)),
        };
        closed.map_err(|error| {
            Failure::failed(format!(
                "volume {} was not closed properly, and cannot be recovered now: {error}",
                volume.name
            ))
        })?;
    }
    Ok(())
}

/// Closes a volume after [`maintain`]. If its client has taken it back, there is nothing left to close.
pub(crate) async fn end_maintenance(volume: &Volume) -> Result<(), Error> {
    match volume.close().await {
        Err(Error::TakenOver { .. }) => Ok(()),
        closed => closed,
    }
}

/// Opens a snapshot for reading.
pub async fn open_snapshot(
    connection: &Connection,
    name: &SnapshotName,
) -> Result<Volume, OpenError> {
    let services = connection.services.clone();
    torus_volume::open_snapshot(services, &name.volume, &name.snapshot, options()).await
}

/// Restores a volume to a snapshot; fails if the volume is open.
pub async fn restore(connection: &Connection, name: &SnapshotName) -> Result<(), OpenError> {
    let services = connection.services.clone();
    torus_volume::restore(services, &name.volume, &name.snapshot, options()).await
}

/// Closes a volume whose content does not matter, or that failed.
pub async fn abandon(volume: &Volume) {
    // If this takes too long, the lock is released when the session expires.
    let _ = tokio::time::timeout(ABANDON_TIMEOUT, volume.close()).await;
}

/// The error of a command that needs the volume for itself.
pub fn cannot_open(error: OpenError) -> Failure {
    match error {
        OpenError::InUse { .. } => Failure::from(error).with_hint("stop that program first"),
        error => error.into(),
    }
}

/// The user pressed Ctrl-C.
pub fn interrupted() -> Failure {
    Failure::new(Code::Interrupted, "interrupted; nothing was changed")
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::fixtures::{clone_of, with_snapshots};

    #[test]
    fn a_shared_snapshot_is_released_by_flattening_and_by_deleting_snapshots() {
        let golden = with_snapshots(1, "golden");
        let mut flat =
            Metadata { snapshots: golden.snapshots.clone(), ..clone_of(&golden, 2, "a") };
        flat.snapshots[1].needs_parent = true;
        flat.parent.as_mut().unwrap().needed_by_head = false;
        let volumes = [golden.clone(), flat, clone_of(&golden, 3, "b")];
        expect!["'torusctl snapshot delete a@tue', 'torusctl volume flatten b'"]
            .assert_eq(&steps_to_release(&golden, &golden.snapshots[0], &volumes).join(", "));
    }

    #[test]
    fn copies_are_a_layer() {
        let with = |spec: &str, copies| {
            let spec = with_copies(&spec.parse().unwrap(), copies);
            spec.map_or_else(|failure| failure.line(), |spec| spec.to_string())
        };
        expect!["crc,rep=3,base"].assert_eq(&with("crc", 3));
        expect!["crc,rep=2,base"].assert_eq(&with("crc,rep=3", 2));
        expect![[r#"the number of copies must be from 1 to 16, not "99""#]]
            .assert_eq(&with("crc", 99));
    }

    #[test]
    fn copies_are_asked_for_once() {
        let wanted = |spec: &str, replication| {
            copies_wanted(replication, Some(&spec.parse().unwrap())).map_err(|it| it.line())
        };
        assert_eq!(wanted("crc", None), Ok(None));
        assert_eq!(wanted("crc,rep=3", None), Ok(Some(3)));
        assert_eq!(wanted("crc,rep=3", Some(3)), Ok(Some(3)));
        let both = "the block spec asks for 3 copies and --replication for 2; leave one out";
        assert_eq!(wanted("crc,rep=3", Some(2)), Err(both.to_owned()));
    }
}
