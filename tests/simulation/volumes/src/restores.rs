//! Restores unused volumes to snapshots. The client may die at any moment; then the volume must be
//! either restored or unchanged.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use torus_metadata::Error as MetadataError;
use torus_simulation::Chance;
use torus_volume::OpenError;

use super::cluster::{Client, Cluster, Tracked};
use super::oracle::{Origin, Snapshot};
use super::workload::User;
use super::{chain, check, snapshots};

/// Time limit for a restore without faults.
const RESTORE_LIMIT: Duration = Duration::from_secs(120);

/// The event to count for a generation with this origin.
pub(crate) fn event(origin: Origin) -> Option<&'static str> {
    match origin {
        Origin::Former | Origin::Either => None,
        Origin::Restored => Some("a restored volume had the right content"),
        Origin::RestoredUnconfirmed => Some("an unconfirmed restore took effect"),
        Origin::NotRestored => Some("an interrupted restore had no effect"),
    }
}

/// Whether the metadata may have received the restore command, or may still receive it.
pub(crate) fn is_open(error: &OpenError) -> bool {
    matches!(error, OpenError::Metadata(MetadataError::Unavailable { .. }))
}

fn draw(volume: &Tracked, chance: &Chance) -> Option<Snapshot> {
    let snapshots = volume.history.snapshots();
    (!snapshots.is_empty()).then(|| chance.pick(&snapshots).clone())
}

impl User {
    /// Restores a snapshot, if there is one.
    pub(crate) async fn restore(&self, client: &Client) {
        let trace = &self.cluster.context.trace;
        let Tracked { name, history, .. } = &self.volume;
        let Some(present) = self.cluster.present(&self.volume).await else { return client.kill() };
        let Some(snapshot) = draw(&self.volume, &self.chance) else { return client.kill() };
        // A restore takes a few round trips. Half of the time the client dies during it.
        let roof = *self.chance.pick(&[300, 3000, 60_000, 60_000]);
        history.restoring(&snapshot);
        let restoring = client.restore(&present.name, &snapshot.name);
        let result = timeout(self.chance.millis(10..roof), restoring).await;
        match &result {
            Ok(Ok(())) => {
                history.restored();
                trace.sometimes("a snapshot was restored");
            }
            Ok(Err(error)) => {
                if !is_open(error) {
                    history.not_restored();
                }
                if history.has(&snapshot) && matches!(error, OpenError::NoSuchSnapshot { .. }) {
                    trace.violation(format!("{name}: restoring: {}", chain(error)));
                }
                trace.sometimes("a restore was refused or failed");
                if trace.is_verbose() {
                    println!("{}", chain(error));
                }
            }
            Err(_) => trace.sometimes("a client died while it restored"),
        }
        let is_done = matches!(result, Ok(Ok(())));
        trace.note("restore", &[client.process.number, is_done.into(), result.is_err().into()]);
        client.kill();
    }
}

/// Restores a snapshot without faults and checks the volume.
pub(crate) async fn restore_again(cluster: &Arc<Cluster>, volume: &Tracked) -> Result<(), String> {
    let chance = Chance::new(cluster.context.seed, &format!("last restore of {}", volume.name));
    let Some(snapshot) = draw(volume, &chance) else { return Ok(()) };
    restore_and_check(cluster, volume, &snapshot).await
}

/// Checks that a snapshot after a restore keeps old blocks that the snapshot before it lacks, when nothing else needs them.
/// Random steps hardly ever get there.
pub(crate) async fn check_branch(cluster: &Arc<Cluster>, volume: &Tracked) -> Result<(), String> {
    let Tracked { name, host, history, .. } = volume;
    let known = history.snapshots().clone();
    let [oldest, .., newest] = &known[..] else { return Ok(()) };
    let chance = Chance::new(cluster.context.seed, &format!("branch of {name}"));
    // A full cluster may refuse the snapshot.
    if cluster.context.swarm.full || chance.percent(70) {
        return Ok(());
    }
    restore_and_check(cluster, volume, oldest).await?;
    let (_client, open) = check::open_at_last(cluster, volume, *host).await?;
    let found = check::read_at_last(&open, volume).await?;
    let generation = history.begin(found).map_err(|what| format!("{name}: {what}"))?;
    check::step(name, "a snapshot", async { open.snapshot("branch", 0).await.map(drop) }).await?;
    history.taken(Snapshot::new("branch".to_owned(), &generation, 0));
    check::step(name, "close", open.close()).await?;

    restore_and_check(cluster, volume, newest).await?;
    snapshots::delete(cluster, volume, 0).await;
    check::check_space(cluster, volume).await?;
    cluster.context.trace.sometimes("a snapshot outlived the one that it was restored from");
    snapshots::check_all(cluster, volume).await
}

async fn restore_and_check(
    cluster: &Arc<Cluster>,
    volume: &Tracked,
    snapshot: &Snapshot,
) -> Result<(), String> {
    let name = &volume.name;
    let Some(present) = cluster.present(volume).await else { return Ok(()) };
    let started = Instant::now();
    volume.history.restoring(snapshot);
    loop {
        let client = cluster.client(volume.host);
        match timeout(RESTORE_LIMIT, client.restore(&present.name, &snapshot.name)).await {
            Ok(Ok(())) => break,
            Ok(Err(error)) if started.elapsed() >= RESTORE_LIMIT => {
                return Err(format!("{name} cannot be restored: {}", chain(&error)));
            }
            Ok(Err(_)) => sleep(Duration::from_millis(500)).await,
            Err(_) => return Err(format!("{name} is not restored")),
        }
    }
    volume.history.restored();
    cluster.context.trace.sometimes("a snapshot was restored without faults");
    check::check_volume(cluster, volume).await
}
