//! Opens volumes and snapshots for the work of an operation.

use std::time::Duration;

use torus_metadata::{Volume as Metadata, cluster_time};
use torus_volume::{Error, OpenError, Options, Volume};

use crate::clock::Second;
use crate::cluster::Cluster;
use crate::connection::{Connection, owner};
use crate::name::SnapshotName;
use crate::{Code, Failure, volume_key};

/// How long closing a volume may take after a failure.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(10);

/// How operations open volumes and snapshots.
pub fn options() -> Options {
    Options { unlock: volume_key::unlock, ..options_of("torusctl") }
}

/// The defaults for any program.
pub fn options_of(program: &str) -> Options {
    Options { parse_time: Second::in_name, ..Options::new(owner(program), cluster_time::now_ms) }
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
            Ok(opened) => end_maintenance(&opened).await.map_err(Failure::from),
            Err(OpenError::InUse { .. } | OpenError::NoSuchVolume { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        };
        closed.map_err(|failure| {
            failure.context(format!(
                "volume {} was not closed properly, and cannot be recovered now",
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
