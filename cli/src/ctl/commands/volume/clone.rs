//! `torusctl volume clone`.

use std::slice;
use std::time::Duration;

use torus_client::Failure;
use torus_client::advice::refused;
use torus_client::clock::now_ms;
use torus_client::cluster::Cluster;
use torus_client::name::{SnapshotName, Source};
use torus_client::size::Bytes;
use torus_client::volumes::find_snapshot;
use torus_client::volumes::writers::perform;
use torus_client::{checks, records};
use torus_host::interrupt;
use torus_metadata::{Command, FeatureLevel, Provision, Refusal, Snapshot, Task, Volume};

use super::execute;
use crate::report::Report;

/// How long the program that has the volume in use may take for its snapshot.
const WRITER_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(cluster: &Cluster, source: &Source, name: &str) -> Result<Report, Failure> {
    checks::volume_name(name)?;
    let (clone, what) = match source {
        Source::Volume(volume) => (of_volume(cluster, volume, name).await?, "volume"),
        Source::Snapshot(source) => {
            let (volume, snapshot) = find_snapshot(cluster, source).await?;
            let (volume, snapshot, name) = (volume.id, snapshot.id, name.to_owned());
            (execute(cluster, Command::CloneVolume { volume, snapshot, name }).await?, "snapshot")
        }
    };
    let text = format!(
        "Created volume {name} of {} as a clone of {source}.\n\
         It shares data with that {what}; 'torusctl volume flatten {name}' copies the data, so \
         that the {what} can be deleted.\n",
        Bytes(clone.size),
    );
    Ok(Report::new(text, records::volume(&clone, &cluster.volumes().await?)))
}

/// Takes a snapshot that goes away with the clone.
async fn of_volume(cluster: &Cluster, volume: &str, name: &str) -> Result<Volume, Failure> {
    cluster.require(FeatureLevel::CSI).await?;
    if cluster.volume(name).await.is_ok() {
        return Err(refused(&Refusal::VolumeExists { name: name.to_owned() }));
    }
    let (volume, created_ms) = (cluster.volume(volume).await?.name, now_ms());
    let snapshot = format!("{}{created_ms}-{}", Snapshot::FOR_CLONE, std::process::id());
    let task = Task::Snapshot { name: snapshot.clone(), created_ms };
    perform(cluster, slice::from_ref(&volume), &task, WRITER_TIMEOUT, &interrupt::token()?).await?;
    let (volume, snapshot) = find_snapshot(cluster, &SnapshotName { volume, snapshot }).await?;
    let (volume, snapshot, name) = (volume.id, snapshot.id, name.to_owned());
    let source = Some((volume, snapshot));
    let new = Provision { name, size: 0, spec: None, source, settings: Vec::new(), tenancy: None };
    let cloned = execute(cluster, Command::Provision(Box::new(new))).await;
    if cloned.is_err() {
        // The first error is the one to report.
        let _ = cluster.attempt(Command::RetireSnapshot { volume, snapshot }).await;
    }
    cloned
}
