//! The operator of the group: creates it and the volumes, records leader changes, transfers the
//! leadership, watches all changes, and reads everything at the end.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use torus_metadata::{
    AdminClient, Client, Command, InitOptions, MetadataService, Outcome, Query, Revision, RingKind,
    WatchItem,
};

use crate::client::Caller;
use crate::history::REPLICATION;
use crate::member::{address, addresses};
use crate::network::dial;
use crate::single::survive;
use crate::world::World;
use crate::{replace, rollback, upgrade};

type Ended = Result<(), Box<dyn Error>>;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const VOTERS_TIMEOUT: Duration = Duration::from_secs(50);

pub(crate) async fn run(world: Arc<World>) -> Ended {
    let first = AdminClient::over(dial(), [address(0)]);
    let options = InitOptions {
        block_size: 512 << 10,
        block_spec: "crc".parse()?,
        replication: REPLICATION,
        ring: RingKind::Ketama,
        voters_max: None,
    };
    // An operator starts all daemons before `init`.
    tokio::time::sleep(Duration::from_secs(1)).await;
    first.init(options).await?;
    wait_for_voters(&world, &first).await;
    let client = Client::over(dial(), addresses(&world));
    for number in 0..world.swarm.volumes {
        let name = format!("volume{number}");
        let create = Command::CreateVolume { name, size: 1 << 30, spec: None, key: None };
        if let Outcome::Volume(volume) = client.execute(create).await?.outcome {
            world.history.created(volume.id, volume.inode_index.0);
        }
    }
    world.trace.note_text("the group is formed");
    world.set_formed();
    tokio::spawn(follow_leader(Arc::clone(&world)));
    let watching = tokio::spawn(watch(Arc::clone(&world), client.clone()));
    if world.swarm.transfers {
        tokio::spawn(transfer_leadership(Arc::clone(&world)));
    }
    if world.swarm.replaces {
        tokio::spawn(replace::run(Arc::clone(&world)));
    }
    while world.idle.load(Ordering::Relaxed) < world.swarm.clients {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    final_reads(&world).await;
    world.set_verified();
    let admin = AdminClient::over(dial(), addresses(&world));
    wait_for_voters(&world, &admin).await;
    upgrade::finished(&admin).await;
    if let Some(fault) = world.swarm.single_fault {
        survive(&world, fault).await;
    }
    let before = loop {
        if let Some(volumes) = rollback::volumes(&client).await {
            break volumes;
        }
    };
    world.set_survived();
    while !world.is_rolled_back() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    watching.abort();
    rollback::check(&world, &before).await;
    world.is_finished.store(true, Ordering::Relaxed);
    std::future::pending().await
}

/// Waits until all members have joined, and the votes are spread. That takes seconds when all is well.
async fn wait_for_voters(world: &World, admin: &AdminClient) {
    let end = world.trace.now() + VOTERS_TIMEOUT;
    loop {
        if let Ok(status) = admin.status().await
            && status.leader().is_some_and(|leader| leader.node == status.node)
        {
            match world.swarm.layout.check(&status) {
                Ok(()) => return,
                Err(what) if world.trace.now() > end => return world.trace.violation(&what),
                Err(_) => {}
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Records every change of the leader.
async fn follow_leader(world: Arc<World>) {
    let admin = AdminClient::over(dial(), addresses(&world));
    let mut last = None;
    loop {
        if let Ok(status) = admin.status().await
            && let Some(leader) = status.leader()
        {
            let now = (status.term, leader.node);
            if last.is_some_and(|last| last < now) {
                world.trace.sometimes("the leader changed");
            }
            if last.is_none_or(|last| last < now) {
                world
                    .trace
                    .note_text(&format!("node {} leads in term {}", leader.node, status.term));
                last = Some(now);
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Transfers the leadership periodically.
async fn transfer_leadership(world: Arc<World>) {
    let rng = world.rng("transfers");
    let admin = AdminClient::over(dial(), addresses(&world));
    while !world.faults_are_over() {
        tokio::time::sleep(rng.millis(1000..6000)).await;
        if admin.transfer_leader(None).await.is_ok() {
            world.trace.sometimes("the leadership was transferred");
        }
    }
}

/// Watches over the network. All changes must arrive in order and without gaps, even if the watch
/// continues at another member.
async fn watch(world: Arc<World>, client: Client) {
    let mut seen = Revision(0);
    loop {
        let mut items = client.watch(Some(seen), Vec::new().into());
        let mut is_new = true;
        while let Some(item) = items.next().await {
            match item {
                Ok(WatchItem::Events { revision, events }) => {
                    if revision <= seen {
                        let text = format!("a watch received {revision:?} after {seen:?}");
                        world.trace.violation(&text);
                    }
                    check_complete(&world, seen, Revision(revision.0 - 1));
                    world.record_events("a watch", revision, format!("{events:?}"));
                    if std::mem::take(&mut is_new) {
                        world.trace.sometimes("a watch continued at another member");
                    }
                    seen = revision;
                }
                Ok(WatchItem::Progress(revision)) => check_complete(&world, seen, revision),
                // This watch does not request lists.
                Ok(WatchItem::Listed(_)) => {}
                Err(torus_metadata::Error::Compacted { compacted }) => {
                    world.trace.sometimes("a watch missed compacted changes");
                    seen = seen.max(compacted);
                }
                Err(_) => {}
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn check_complete(world: &World, seen: Revision, to: Revision) {
    if let Some(missed) = world.first_between(seen, to) {
        world.trace.violation(format!("a watch reached {to:?} without {missed:?}"));
    }
}

/// Reads everything, so that lost changes show in the history.
async fn final_reads(world: &Arc<World>) {
    let caller = Caller::new(world, "operator");
    for volume in world.history.volumes() {
        while !caller.read_volume(volume).await {}
    }
    while caller.read_ring().await.is_none() {}
    // The service must accept commands again.
    let client = Client::over(dial(), addresses(world));
    let open =
        || Command::OpenSession { owner: "operator".to_owned(), ttl_ms: 60_000, origin: None };
    while client.execute(open()).await.is_err() {}
    while client.query(Query::Sessions).await.is_err() {}
}
