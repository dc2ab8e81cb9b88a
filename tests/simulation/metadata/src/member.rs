//! The process of one member: the real code on the simulated disk and network.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::watch;
use tonic::transport::Server;
use torus_base::chain;
use torus_blockstore::PeerId;
use torus_metadata::{
    Command, Diverged, FeatureLevel, Member, MemberOptions, MemberState, MetadataService, Peer,
    Revision, Site, Tuning, WatchItem,
};
use uuid::Uuid;

use crate::disk::SimStorage;
use crate::network::{PORT, dial, listen};
use crate::upgrade::offer_new_commands;
use crate::world::World;

type Ended = Result<(), Box<dyn Error>>;

/// The host name of a member.
pub(crate) fn name(member: usize) -> String {
    format!("m{member}")
}

/// The address of a member.
pub(crate) fn address(member: usize) -> String {
    format!("{}:{PORT}", name(member))
}

/// The member at an address.
pub(crate) fn number(address: &str) -> Option<usize> {
    address.strip_prefix('m')?.split(':').next()?.parse().ok()
}

/// The addresses of all members.
pub(crate) fn addresses(world: &World) -> Vec<String> {
    (0..world.swarm.members).map(address).collect()
}

fn tuning(world: &World, number: usize, level: FeatureLevel) -> Tuning {
    Tuning {
        level,
        snapshot_after: world.swarm.snapshot_after,
        keep_entries: world.swarm.keep_entries,
        dial: dial(),
        ..Tuning::on(Arc::new(SimStorage(Arc::clone(&world.disks[number]))))
    }
}

/// Runs until the process is killed.
pub(crate) async fn run(world: Arc<World>, number: usize, dir: PathBuf) -> Ended {
    let level = world.upgrade.start(&world, number);
    world.trace.note_text(&format!("{} starts at level {level}", name(number)));
    let options = MemberOptions {
        has_moved: false,
        dir,
        address: address(number),
        peer: PeerId(Uuid::from_u128(number as u128 + 1)),
        // The first one creates the cluster; the others ask any member to join, as it does itself
        // when it has lost its data.
        join: if number == 0 && !world.is_formed() { Vec::new() } else { addresses(&world) },
        blocks_of: None,
    };
    let peer = options.peer;
    let incoming = listen().await?;
    let member = match Member::start_with(options, tuning(&world, number, level)).await {
        Ok(member) => Arc::new(member),
        Err(error) => {
            world.trace.violation(format!("{} cannot start: {}", name(number), chain(&error)));
            return Ok(());
        }
    };
    world.set_member(number, &member);
    let server = Server::builder()
        .tcp_nodelay(true)
        .http2_keepalive_interval(Some(Duration::from_secs(5)))
        .http2_keepalive_timeout(Some(Duration::from_secs(5)))
        .add_routes(member.routes());
    let incoming = member.demux(incoming);
    tokio::spawn(async move { server.serve_with_incoming(incoming).await });
    tokio::spawn(follow(Arc::clone(&world), number, member.own_service()));
    tokio::spawn(register(
        Arc::clone(&world),
        number,
        peer,
        level,
        member.state(),
        member.service(),
    ));
    if level == FeatureLevel::OWN {
        tokio::spawn(offer_new_commands(Arc::clone(&world), member.own_service()));
    }
    let mut state = member.state();
    let failed = state.wait_for(|state| matches!(state, MemberState::Failed(_))).await?.clone();
    if let MemberState::Failed(error) = &failed
        && let Some(torus_raft::Failure::Unsupported(why)) = error.downcast_ref()
    {
        world.trace.violation(format!("{} is too old: {why}", name(number)));
    }
    if let MemberState::Failed(error) = failed
        && let Some(diverged) = error.downcast_ref::<Diverged>()
    {
        world.trace.sometimes("a member discarded its history");
        // The digests must not be what finds a fork.
        if !(diverged.is_fork() && world.is_rolled_back()) {
            world.trace.violation(format!("{} differs from the majority", name(number)));
        }
    }
    world.trace.note_text(&format!("{} has failed", name(number)));
    world.member_failed(number);
    // The nemesis restarts the process, as a supervisor would.
    std::future::pending().await
}

/// Registers the daemon as a peer, once it is a member.
async fn register(
    world: Arc<World>,
    number: usize,
    id: PeerId,
    level: FeatureLevel,
    mut state: watch::Receiver<MemberState>,
    service: Arc<dyn MetadataService>,
) {
    if state.wait_for(|state| matches!(state, MemberState::Running { .. })).await.is_err() {
        return;
    }
    let (zone, machine) = world.swarm.layout.place(number);
    let register = Command::RegisterPeer(Peer::new(id, address(number), zone, 100));
    let describe = Command::DescribePeer { peer: id, site: Site { machine, ..Site::default() } };
    for command in [register, describe].into_iter().filter(|command| command.level() <= level) {
        while service.execute(command.clone()).await.is_err() {
            world.trace.note_text(&format!("{} is not registered yet", name(number)));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Watches the events of this member, which must be the same on all members.
async fn follow(world: Arc<World>, number: usize, service: Arc<dyn MetadataService>) {
    let who = name(number);
    let mut from = Revision(0);
    loop {
        let mut items = service.watch(Some(from), Vec::new().into());
        while let Some(item) = items.next().await {
            match item {
                Ok(WatchItem::Events { revision, events }) => {
                    world.record_events(&who, revision, format!("{events:?}"));
                    world.applied[number].store(revision.0, Ordering::Relaxed);
                    from = revision;
                }
                Ok(WatchItem::Progress(_) | WatchItem::Listed(_)) => {}
                Err(torus_metadata::Error::Compacted { compacted }) => from = compacted,
                Err(_) => {}
            }
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
