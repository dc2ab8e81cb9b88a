//! The checks at the end of a run, when there are no faults any more.

use std::collections::BTreeSet;

use torus_backup::{BackupRequest, Job, Manifest, Series};
use torus_blockstore::{BlockRef, BlockStore};
use torus_metadata::{Command, Volume};

use super::copies::{all_backups, choice};
use super::history::History;
use super::site::Site;
use super::tenant::{Tenant, read_once};
use super::{Checked, PAGES, STORE, World, line, persist, require};

pub(super) async fn run(world: &World, tenants: [Tenant<'_>; 2]) -> Checked {
    let [first, second] = &world.sites;
    check_jobs_end(first).await?;
    for tenant in &tenants {
        check_next_backup(first, &tenant.volume().await?).await?;
    }
    let backups = all_backups(first).await?;
    let retired = || tenants.iter().flat_map(|tenant| &tenant.retired);
    for name in retired().flat_map(|it| &it.backups).filter(|_| !world.outside.loses_data) {
        require(
            backups.iter().any(|it| it.name() == *name),
            format!("{name} has expired after its volume was deleted"),
        )?;
    }
    for backup in &backups {
        let live = tenants.iter().map(|it| (&it.name, &it.history));
        let mut all = live.chain(retired().map(|it| (&it.name, &it.history)));
        let (_, history) = all
            .find(|(name, _)| **name == backup.volume.name)
            .ok_or(format!("{} is of no volume", backup.name()))?;
        check_backup(world, backup, history).await?;
    }
    for tenant in &tenants {
        check_space_of(first, &tenant.volume().await?).await?;
    }
    check_jobs_end(second).await?;
    check_all_is_freed(first).await?;
    check_all_is_freed(second).await
}

async fn check_jobs_end(site: &Site) -> Checked {
    persist("the last job", async || {
        let jobs = site.tables.all::<Job>().await.map_err(line)?;
        jobs.first().map_or(Ok(()), |job| Err(format!("{:?}", job.value)))
    })
    .await
}

/// Whatever the store has lost, the backup after a verification has no damage.
async fn check_next_backup(site: &Site, volume: &Volume) -> Checked {
    let verify = async |names: Vec<String>| {
        persist("verifying", async || {
            site.order(&BackupRequest::Verify(choice(names.clone()))).await
        })
        .await
    };
    verify(Vec::new()).await?;
    let back_up =
        BackupRequest::BackUp { volumes: vec![volume.id], store: STORE.to_owned(), is_full: false };
    persist("the last backup", async || site.order(&back_up).await).await?;
    check_jobs_end(site).await?;
    let series = site.tables.get::<Series>(&Series::key(STORE, volume.id)).await.map_err(line)?;
    let last = series.and_then(|it| it.value.last).ok_or("the last backup was not recorded")?;
    let damage = verify(vec![format!("{}@{}", volume.name, last.point.name)]).await?.warnings;
    require(damage.is_empty(), format!("a backup is called good, but: {damage:?}"))
}

/// A backup in which `verify` finds no damage must give its content to the other cluster.
async fn check_backup(world: &World, backup: &Manifest, history: &History) -> Checked {
    let (site, name, copy) = (&world.sites[1], backup.name(), "restored");
    let verified = persist("verifying", async || {
        site.order(&BackupRequest::Verify(choice(vec![name.clone()]))).await
    })
    .await?;
    if let Some(damage) = verified.warnings.first() {
        world.context.trace.sometimes("a damaged backup was found");
        return require(
            world.outside.loses_data,
            format!("the store has lost nothing, but: {damage}"),
        );
    }
    let restore = BackupRequest::Restore {
        choice: choice(vec![name.clone()]),
        name: Some(copy.to_owned()),
        rate: 0,
    };
    site.order_until(&format!("restoring {name}"), &restore, async || {
        site.volume(copy).await.is_ok()
    })
    .await?;
    check_jobs_end(site).await?;
    let found =
        persist(&format!("reading {name}"), async || read_once(site, 0, copy).await).await?;
    history.check_copy(&name, &found, 0..PAGES, backup.point.at_ms)?;
    world.context.trace.sometimes("a backup was restored");
    site.delete(copy).await
}

/// The space of deleted snapshots comes back although nobody opens the volume.
async fn check_space_of(site: &Site, volume: &Volume) -> Checked {
    for snapshot in &volume.snapshots {
        // One that was deleted before may have gone meanwhile.
        let _ = site
            .execute(Command::DeleteSnapshot {
                volume: volume.id,
                snapshot: snapshot.id,
                force: true,
            })
            .await;
    }
    let client = site.cluster.maintainer(0);
    persist(&format!("freeing the space of {}", volume.name), async || {
        let needed = client.needed(&site.volume(&volume.name).await?).await?;
        let unneeded = stored(site)
            .into_iter()
            .find(|block| block.volume == volume.id && !needed.contains(block));
        unneeded.map_or(Ok(()), |block| Err(format!("a peer still has {block}")))
    })
    .await
}

async fn check_all_is_freed(site: &Site) -> Checked {
    let mut volumes: Vec<Volume> = site.cluster.volumes().await.into_values().collect();
    // Clones first. The last one takes a deleted parent to the trash.
    volumes.sort_by_key(|volume| std::cmp::Reverse(volume.id));
    for volume in &volumes {
        site.delete(&volume.name).await?;
        let _ = site.execute(Command::PurgeVolume(volume.id)).await;
    }
    persist("freeing all space", async || {
        stored(site).first().map_or(Ok(()), |block| Err(format!("a peer still has {block}")))
    })
    .await
}

fn stored(site: &Site) -> BTreeSet<BlockRef> {
    let running = site.cluster.nodes.iter().filter_map(|node| node.incarnation());
    running.flat_map(|it| it.store().list(None, usize::MAX)).map(|(name, _)| name.whole()).collect()
}
