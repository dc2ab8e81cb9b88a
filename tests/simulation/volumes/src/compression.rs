//! An operator who turns compression on and off, and the check that volumes know what their compressed pages take.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::sleep;
use torus_blockstore::{BlockKind, BlockState, BlockStore};
use torus_metadata::{Command, Volume, VolumeSetting};
use torus_simulation::Chance;
use torus_volume::volume_usage;

use super::chain;
use super::cluster::{Client, Cluster};

/// Works until this is dropped.
pub(crate) async fn switch(cluster: Arc<Cluster>) {
    let chance = Chance::new(cluster.context.seed, "operator of compression");
    loop {
        sleep(chance.millis(1000..40_000)).await;
        for volume in cluster.volumes().await.into_values().filter(|it| it.key.is_none()) {
            let settings = vec![VolumeSetting::Compress(chance.percent(70))];
            // It may have been deleted since.
            let _ = cluster.execute(Command::ChangeVolume { volume: volume.id, settings }).await;
        }
    }
}

/// Garbage collection would never begin if a volume took its pages for larger than they are.
pub(crate) async fn check_count(
    cluster: &Cluster,
    client: &Client,
    volume: &Volume,
) -> Result<(), String> {
    let usage = volume_usage(&client.services, volume).await.map_err(|it| chain(&it))?;
    if usage.saved == 0 || !volume.compaction.forwardings.is_empty() {
        return Ok(());
    }
    cluster.context.trace.sometimes("compressed pages were counted");
    let mut lengths = BTreeMap::new();
    for incarnation in cluster.nodes.iter().filter_map(|node| node.incarnation()) {
        for (block, state) in incarnation.store().list(None, usize::MAX) {
            if let BlockState::Sealed(seal) = state
                && (block.volume, block.whole().kind) == (volume.id, BlockKind::Data)
            {
                lengths.insert(block.whole(), u64::from(seal.length));
            }
        }
    }
    let (live, all) = (
        (usage.stored - usage.garbage).saturating_sub(usage.history),
        lengths.values().sum::<u64>(),
    );
    match live <= all {
        true => Ok(()),
        false => Err(format!("{} counts {live} live bytes in blocks of {all}", volume.name)),
    }
}
