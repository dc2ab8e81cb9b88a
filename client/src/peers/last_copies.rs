//! Finds volumes that would lose data, or be unavailable, without some peers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use torus_backup::{Job, Tables, Work};
use torus_blockstore::{BlockKind, BlockRef, PeerId, VolumeId};
use torus_health::{Cause, Family, VolumeChecker};
use torus_metadata::{Gap, Snapshot, Volume};
use torus_volume::Services;

use crate::Failure;
use crate::census::Inquiry;
use crate::cluster::Cluster;
use crate::metadata::Metadata;
use crate::status::overview::Store;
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

/// A volume that depends on some peers.
#[derive(Debug)]
pub(crate) struct AtRisk {
    pub(crate) volume: VolumeId,
    pub(crate) is_trashed: bool,
    name: String,
    missing: Missing,
}

/// The volumes that need data of which only the peers `without` may have an intact copy. Reads the lists of the
/// blocks of all volumes, including those in the trash.
pub async fn only_on(
    cluster: &Cluster,
    metadata: &Metadata,
    without: &[PeerId],
) -> Result<BTreeMap<String, Missing>, Failure> {
    let inquiry = Inquiry::begin(cluster).await?;
    let found = search(inquiry, metadata, without, &BTreeSet::new()).await?;
    Ok(found.into_iter().map(|it| (it.name, it.missing)).collect())
}

/// The same, but it trusts the last census of each volume if that leaves no doubt.
pub(crate) async fn at_risk(
    checker: VolumeChecker,
    store: &Store,
    without: &BTreeSet<PeerId>,
) -> Result<Vec<AtRisk>, Failure> {
    let inquiry = Inquiry::with(checker).await?;
    let families: Vec<_> = inquiry.families().filter(|_| !inquiry.poll.has_damage()).collect();
    let volumes: Vec<_> = families.iter().map(Family::volume).collect();
    let state = store.situation();
    let verdicts = state.is_safe_without(&(without | &state.doubtful), &volumes);
    let safe = volumes.iter().zip(verdicts).filter(|(_, is_safe)| *is_safe);
    let safe = safe.map(|(volume, _)| volume.id).collect();
    let without: Vec<_> = without.iter().copied().collect();
    search(inquiry, &store.metadata, &without, &safe).await
}

async fn search(
    mut inquiry: Inquiry,
    metadata: &Metadata,
    without: &[PeerId],
    skipped: &BTreeSet<VolumeId>,
) -> Result<Vec<AtRisk>, Failure> {
    inquiry.poll = inquiry.poll.without(without);
    inquiry.poll.situation.former_rings.clone_from(&metadata.former_rings);
    let mut found = Vec::new();
    for mut family in inquiry.families().filter(|it| !skipped.contains(&it.volume().id)) {
        // First, as the job goes on.
        family.unfilled = unfilled(&inquiry.checker.services, family.volume()).await?;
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
        let volume = family.volume();
        found.extend(missing.map(|missing| AtRisk {
            volume: volume.id,
            is_trashed: volume.trashed.is_some(),
            name: name_of(volume),
            missing,
        }));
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
    let jobs = Tables(Arc::clone(&services.meta)).all::<Job>().await?;
    let mut jobs = jobs.into_iter().map(|row| row.value);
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

pub(crate) fn list(found: &[AtRisk]) -> String {
    names(&found.iter().map(|it| (it.name.clone(), it.missing)).collect())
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
