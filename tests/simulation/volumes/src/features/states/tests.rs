//! Orders of events that are too rare for the seeds to find.

use torus_metadata::{Feed, Scope, View};
use torus_volume::PAGE;

use super::*;
use crate::BLOCK_SIZE;

#[test]
fn a_census_that_overlaps_the_cancellation_of_an_import_finds_what_is_missing() {
    let swarm = Swarm { volumes: 0, ..Swarm::quiet(3, 3) };
    assert_eq!(check(1, swarm, false, cancel_during_census).violation, None);
}

async fn cancel_during_census(context: &Arc<Context>) -> Checked {
    let (outside, url, size) = (Outside::new(context), "http://images/db".to_owned(), trial::SIZE);
    outside.add_image(&url, vec![1; size.try_into().map_err(line)?].into());
    torus_backup::simulate(Some(Rc::new(outside::Access(outside))));
    let site = Site::start(context, 0).await?;
    let (name, rate) = ("db".to_owned(), PAGE.into());
    let import = BackupRequest::Import { url, name, size, spec: None, rate, compress: None };
    let is_filling = |it: Volume| matches!(it.feed, Some(Feed::Filling { .. }));
    site.order_until("the import", &import, async || site.volume("db").await.is_ok()).await?;
    persist("the map", async || require(is_filling(site.volume("db").await?), "it is not ready"))
        .await?;

    let program = site.cluster.client(0);
    let checker = checker_of(&program);
    let (poll, volume) = (checker.poll_peers().await.map_err(line)?, site.volume("db").await?.id);
    let mut family = checker.family(volume).ok_or("it is gone")?;
    require(is_filling(family.volume().clone()), "the import has ended")?;

    site.order(&BackupRequest::Cancel { volume, force: true }).await?;
    let count = checker.count(&poll, &mut family).await.map_err(line)?.ok_or("it is gone")?;
    require(family.volume().is_incomplete, "the census has not seen the cancellation")?;
    require(!count.lost.is_empty(), "the census finds all blocks")
}

#[test]
fn a_volume_that_has_changed_between_two_stays_in_the_trash_has_lost_nothing() {
    let swarm = Swarm { volumes: 0, ..Swarm::quiet(3, 3) };
    assert_eq!(check(1, swarm, false, undelete_during_census).violation, None);
}

async fn undelete_during_census(context: &Arc<Context>) -> Checked {
    let site = Site::start(context, 0).await?;
    let name = || "db".to_owned();
    let create = Command::CreateVolume { name: name(), size: trial::SIZE, spec: None, key: None };
    site.execute(create).await?;
    let (program, volume) = (site.cluster.client(0), site.volume("db").await?.id);
    let write_and_delete = async || {
        let open = program.open("db").await.map_err(line)?;
        open.write(0, vec![1; PAGE as usize].into(), false).await.map_err(line)?;
        open.close().await.map_err(line)?;
        site.execute(Command::TrashVolume { volume, force: true, now_ms: 1 }).await
    };
    write_and_delete().await?;
    let checker = checker_of(&program);
    let poll = checker.poll_peers().await.map_err(line)?;
    let mut family = checker.family(volume).ok_or("it is gone")?;

    site.execute(Command::UndeleteVolume { volume, name: name() }).await?;
    write_and_delete().await?;
    let former = family.volume().head.clone();
    let count = checker.count(&poll, &mut family).await.map_err(line)?.ok_or("it is gone")?;
    require(count.lost.is_empty(), "the census looks for the blocks of the former head")?;
    require(family.volume().head != former, "the census has not seen the new head")
}

fn checker_of(program: &Client) -> VolumeChecker {
    let (peers, meta) = (Arc::new(program.peers.clone()), Arc::clone(&program.services.meta));
    let view = View::new(Arc::clone(&meta), Scope::All);
    view.start();
    VolumeChecker::new(peers, meta, view, BLOCK_SIZE, program.options.clone())
}
