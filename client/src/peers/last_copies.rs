//! Finds volumes that would lose data, or be unavailable, without some peers.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use tokio::time::timeout;
use torus_backup::{Job, Work};
use torus_blockstore::{BlockKind, BlockRef, PeerId};
use torus_health::Cause;
use torus_metadata::{Gap, Snapshot, Volume};
use torus_volume::Services;

use crate::Failure;
use crate::census::Inquiry;
use crate::cluster::Cluster;
use crate::metadata::Metadata;
use crate::text::count;

/// Time for reading the map of a fill. Such a read waits if its block has no copy.
const LIST_TIMEOUT: Duration = Duration::from_secs(20);

/// What a volume needs of which no other peer that answers has an intact copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    Blocks(u64),
    /// The list of its blocks.
    List,
    /// What was written last, which is not in complete blocks yet.
    LastWrites,
}

/// The volumes that need data of which only the peers `without` may have an intact copy. Reads the lists of the
/// blocks of all volumes, including those in the trash.
pub async fn only_on(
    cluster: &Cluster,
    metadata: &Metadata,
    without: &[PeerId],
) -> Result<BTreeMap<String, Missing>, Failure> {
    let mut inquiry = Inquiry::begin(cluster).await?;
    inquiry.poll = inquiry.poll.without(without);
    inquiry.poll.situation.former_rings.clone_from(&metadata.former_rings);
    let mut found = BTreeMap::new();
    for mut family in inquiry.families() {
        // First, as the job goes on.
        family.unfilled = unfilled(cluster, &inquiry.checker.services, family.volume()).await?;
        let Some(count) = inquiry.count(&mut family).await? else { continue };
        let causes = count.verdict(&inquiry.poll, family.volume()).causes;
        let missing = causes.iter().find_map(|cause| match cause {
            Cause::Gap(Gap::List) => Some(Missing::List),
            Cause::Gap(Gap::LastWrites) => Some(Missing::LastWrites),
            Cause::Gap(_) | Cause::PastMargin if cause.stops_work() => {
                Some(Missing::Blocks(count.waiting.len()))
            }
            _ => None,
        });
        found.extend(missing.map(|missing| (name_of(family.volume()), missing)));
    }
    Ok(found)
}

fn name_of(volume: &Volume) -> String {
    match (&volume.retired, volume.trashed) {
        (None, None) => volume.name.clone(),
        (retired, _) => {
            format!("{} in the trash", retired.as_ref().map_or(&volume.name, |it| &it.name))
        }
    }
}

/// The blocks that the restore or import of a volume has yet to store.
async fn unfilled(
    cluster: &Cluster,
    services: &Services,
    volume: &Volume,
) -> Result<Option<Range<BlockRef>>, Failure> {
    if volume.snapshots.iter().all(Snapshot::keeps_data) {
        return Ok(None);
    }
    let nothing = BlockRef {
        volume: volume.id,
        kind: BlockKind::Data,
        inode: Default::default(),
        index: Default::default(),
    };
    let mut jobs = cluster.tables().await?.all::<Job>().await?.into_iter().map(|row| row.value);
    match jobs.find(|job| matches!(job.work, Work::Fill { .. }) && job.volumes == [volume.id]) {
        // If the map cannot be read, all blocks count.
        Some(job) => Ok(timeout(LIST_TIMEOUT, job.unfilled(services, volume))
            .await
            .ok()
            .and_then(Result::ok)
            .flatten()
            .or(Some(nothing..nothing))),
        None => Ok(Some(nothing..nothing)),
    }
}

/// `disk (3 blocks), other (the list of its blocks)`
pub fn names(found: &BTreeMap<String, Missing>) -> String {
    let name = |(name, missing): (&String, &Missing)| match missing {
        Missing::Blocks(blocks) => format!("{name} ({})", count(*blocks, "block")),
        Missing::List => format!("{name} (the list of its blocks)"),
        Missing::LastWrites => format!("{name} (its last writes)"),
    };
    found.iter().map(name).collect::<Vec<_>>().join(", ")
}
