//! Looks after the space of volumes: sweeps those without a writer, compacts the blocks of snapshots and of closed volumes, and
//! counts the space of many snapshots. The peers share the volumes by their IDs.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use torus_blockstore::VolumeId;
use torus_metadata::{Command, ContentVersion, FeatureLevel, Feed, Queries, Volume, VolumeFormat};
use torus_volume::{
    Compactor, Services, Surveys, is_slow_to_count, recover_forwardings, snapshot_usage,
    sweep_closed,
};

use crate::Agent;
use crate::error::Result;

/// How often a peer looks for work.
const INTERVAL: Duration = Duration::from_secs(5);
/// A new pool takes peers for empty until they have reported their space, which they do twice a second.
const REPORT_TIME: Duration = Duration::from_millis(1500);
/// The pause before work is repeated that has failed, or has missed a peer.
const RETRY: Duration = Duration::from_secs(60);
/// Work that waits for peers must not hold up other volumes for ever. No pause is longer either.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Each runs on its own, so a long compaction holds up no sweep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Chore {
    Sweep,
    Compaction,
    Count,
}

/// What was done for a volume.
#[derive(Default)]
struct Done {
    /// The version that needs nothing more, with whether the volume was closed.
    version: Option<(ContentVersion, bool)>,
    next: Option<Instant>,
    surveys: Surveys,
}

/// Runs for ever.
pub(super) async fn run(agent: &Agent) {
    tokio::join!(
        repeat(agent, Chore::Sweep),
        repeat(agent, Chore::Compaction),
        repeat(agent, Chore::Count)
    );
}

async fn repeat(agent: &Agent, chore: Chore) {
    let mut all_done = BTreeMap::<VolumeId, Done>::new();
    let version = |it: &Volume| {
        (it.content_version(), chore == Chore::Compaction && it.closed_head().is_some())
    };
    loop {
        sleep(INTERVAL).await;
        let (peers, Some(position)) = agent.present() else { continue };
        let is_own = |it: &Volume| {
            it.id.get() % peers.len() as u64 == position as u64 && chore.applies(agent, it)
        };
        let due: Vec<VolumeId> = {
            let known = agent.host.view().read();
            let Some(all) = &known.all else { continue };
            all_done.retain(|id, _| all.volumes.contains_key(id));
            let is_due = |it: &&Volume| {
                all_done.get(&it.id).is_none_or(|done| {
                    done.version != Some(version(it)) && done.next <= Some(Instant::now())
                })
            };
            all.volumes.values().filter(|it| is_own(it)).filter(is_due).map(|it| it.id).collect()
        };
        let Some(services) = due.first().map(|_| agent.services()) else { continue };
        if chore == Chore::Compaction {
            sleep(REPORT_TIME).await;
        }
        for id in due {
            let Some(volume) = agent.host.view().read().volume(id, Volume::clone).filter(is_own)
            else {
                continue;
            };
            let (done, mut began) = (all_done.entry(id).or_default(), Instant::now());
            let result = match chore {
                Chore::Sweep => {
                    timeout(TIMEOUT, sweep(agent, &services, &volume)).await.unwrap_or(Ok(false))
                }
                Chore::Compaction => {
                    compact(agent, &services, &volume, &mut done.surveys, &mut began).await
                }
                Chore::Count => {
                    timeout(TIMEOUT, count(agent, &services, &volume)).await.unwrap_or(Ok(false))
                }
            };
            if let Err(error) = &result {
                tracing::info!(
                    volume = volume.name,
                    ?chore,
                    error = error.line(),
                    "cannot free or count space now; retrying later"
                );
            }
            done.version = matches!(result, Ok(true)).then(|| version(&volume));
            // Reads may be waiting for a forwarding that was lost.
            let is_urgent = chore == Chore::Sweep && volume.compaction.lost_after.is_some();
            let least = if done.version.is_some() || is_urgent { Duration::ZERO } else { RETRY };
            done.next = Some(
                Instant::now()
                    + (began.elapsed().min(TIMEOUT) * chore.share())
                        .clamp(least, chore.pause_max()),
            );
        }
    }
}

impl Chore {
    fn applies(self, agent: &Agent, volume: &Volume) -> bool {
        match self {
            Self::Sweep => {
                let is_closed = volume.lock.is_none()
                    && volume.head.is_some()
                    && matches!(volume.feed, None | Some(Feed::Standby));
                (is_closed && !volume.is_clean)
                    || (volume.compaction.lost_after.is_some() && volume.trashed.is_none())
            }
            Self::Compaction => {
                Compactor::applies_to(volume)
                    || (volume.compaction.running.is_some() && volume.trashed.is_none())
            }
            Self::Count => {
                volume.trashed.is_none() && is_slow_to_count(volume, agent.global.block_size)
            }
        }
    }

    /// A volume that keeps changing gets at most this part of the time, unless the pause would be longer than below.
    fn share(self) -> u32 {
        if self == Self::Count { 500 } else { 50 }
    }

    fn pause_max(self) -> Duration {
        if self == Self::Count { 144 * TIMEOUT } else { TIMEOUT }
    }
}

/// Each of these returns whether nothing is left to do.
async fn sweep(agent: &Agent, services: &Services, volume: &Volume) -> Result<bool> {
    if volume.compaction.lost_after.is_some()
        && volume.trashed.is_none()
        && can_record(agent).await?
    {
        return Ok(recover_forwardings(services, volume, &agent.options).await?);
    }
    let is_complete = sweep_closed(services, volume, &agent.options).await?;
    if is_complete && volume.lineage > 0 && volume.trashed.is_none() {
        agent
            .tables
            .0
            .execute(Command::MarkSwept { volume: volume.id, version: volume.content_version() })
            .await?;
    }
    Ok(is_complete)
}

/// Copying is paced on its own, so it moves `began` on.
async fn compact(
    agent: &Agent,
    services: &Services,
    volume: &Volume,
    surveys: &mut Surveys,
    began: &mut Instant,
) -> Result<bool> {
    if let Some(id) = volume.compaction.running {
        // Its peer has died, or no longer has this volume.
        agent
            .tables
            .0
            .execute(Command::EndCompaction { volume: volume.id, id, forwarding: None })
            .await?;
        return Ok(true);
    }
    if let Some(clone) = old_clone(agent, volume) {
        tracing::info!(
            volume = volume.name,
            clone,
            "not compacted until this version has opened the clone"
        );
        return Ok(true);
    }
    let Ok(begun) =
        timeout(TIMEOUT, Compactor::begin(services, volume, &agent.options, surveys)).await
    else {
        return Ok(false);
    };
    let Some(mut compactor) = begun? else { return Ok(true) };
    loop {
        if let Some(it) = agent.compactions.run(|| agent.syncs(), compactor.step()).await? {
            tracing::info!(
                volume = volume.name,
                sources = it.sources,
                targets = it.targets,
                "compacted blocks"
            );
            *began = Instant::now();
            return Ok(true);
        }
    }
}

/// The name of a clone that a program from before level 9 may still use.
fn old_clone(agent: &Agent, parent: &Volume) -> Option<String> {
    let is_old = |it: &&Volume| {
        it.format == VolumeFormat::Old
            && it.trashed.is_none()
            && it.parent.is_some_and(|it| it.volume == parent.id)
    };
    agent.host.view().read().all.as_ref()?.volumes.values().find(is_old).map(|it| it.name.clone())
}

async fn count(agent: &Agent, services: &Services, volume: &Volume) -> Result<bool> {
    if !can_record(agent).await? {
        return Ok(false);
    }
    let usage = snapshot_usage(services, volume).await.map_err(torus_volume::Error::from)?;
    let (all, own) = (usage.all, usage.own.into_iter().collect());
    agent.tables.0.execute(Command::RecordSpace { volume: volume.id, all, own }).await?;
    Ok(true)
}

async fn can_record(agent: &Agent) -> Result<bool> {
    Ok(agent.tables.0.level().await? >= FeatureLevel::COMPACTION)
}
