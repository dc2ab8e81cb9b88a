//! One fault at a time. At the end of a run, when everything else is well, the service must go on
//! in spite of it: commands are answered, and a session stays open.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use torus_metadata::{AdminClient, Applied, Client, Command, MetadataService, Outcome};

use crate::client::keep;
use crate::disk::NEARLY_FULL;
use crate::member::{addresses, name, number};
use crate::network::dial;
use crate::world::World;

/// As the session of an open volume.
const TTL: Duration = Duration::from_secs(5);
/// How long a command may take. A client waits 4 s for a leader that does not answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(7);
/// How long the fault lasts: the session would end twice without keep-alives.
const FAULT_TIME: Duration = Duration::from_secs(12);

/// A fault of the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SingleFault {
    /// One client cannot reach it; all others can.
    CutLink,
    FullDisk,
    /// Its machine or its zone is cut off.
    HostLoss,
}

/// Checks that the service survives `fault`.
pub(crate) async fn survive(world: &Arc<World>, fault: SingleFault) {
    if fault == SingleFault::HostLoss {
        // The other members are all needed then, and a write to a disk that had stalled may still be waiting.
        tokio::time::sleep(FAULT_TIME).await;
    }
    let client = Client::over(dial(), addresses(world));
    let ttl_ms = u32::try_from(TTL.as_millis()).unwrap_or(u32::MAX);
    let open = || Command::OpenSession { owner: "operator".to_owned(), ttl_ms, origin: None };
    let session = loop {
        if let Ok(Applied { outcome: Outcome::Session(id), .. }) = client.execute(open()).await {
            break id;
        }
    };
    let has_ended = Arc::new(AtomicBool::new(false));
    let keeping = keep(Arc::clone(world), client.clone(), session, TTL, Arc::clone(&has_ended));
    let _keeping = AbortOnDropHandle::new(tokio::spawn(keeping));

    let leader = leader(world).await;
    world.trace.note_text(&format!("a single fault: {fault:?} of {}", name(leader)));
    let lost = world.swarm.layout.together(leader);
    let others = (0..world.swarm.members).filter(|it| !lost.contains(it)).map(name);
    let others: Vec<String> = others.chain(["operator".to_owned()]).collect();
    let links = || {
        lost.iter().flat_map(|&lost| others.iter().map(move |other| (name(lost), other.clone())))
    };
    match fault {
        SingleFault::CutLink => turmoil::partition("operator", name(leader)),
        SingleFault::HostLoss => links().for_each(|(one, other)| turmoil::partition(one, other)),
        SingleFault::FullDisk => world.disks[leader].set_free(NEARLY_FULL),
    }
    // Each member has an address of its own, so the client may wait for each lost one, and for another that asks the leader.
    let waits = if fault == SingleFault::HostLoss { lost.len() + 1 } else { 1 };
    let timeout = ANSWER_TIMEOUT * waits.try_into().unwrap_or(1);
    let end = world.trace.now() + FAULT_TIME;
    while world.trace.now() < end {
        let answer = client.with_deadline(timeout).execute(open()).await;
        if let Err(error) = answer {
            world.trace.violation(format!("{fault:?} of the leader stops the service: {error}"));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    if has_ended.load(Ordering::Relaxed) {
        world.trace.violation(format!("{fault:?} of the leader has ended a session"));
    }
    match fault {
        SingleFault::CutLink => turmoil::repair("operator", name(leader)),
        SingleFault::HostLoss => links().for_each(|(one, other)| turmoil::repair(one, other)),
        SingleFault::FullDisk => world.disks[leader].set_free(u64::MAX),
    }
    world.trace.sometimes(match fault {
        SingleFault::CutLink => "the service went on without a link to the leader",
        SingleFault::HostLoss => "the service went on without the host of the leader",
        SingleFault::FullDisk => "the service went on with a full disk of the leader",
    });
}

async fn leader(world: &World) -> usize {
    let admin = AdminClient::over(dial(), addresses(world));
    loop {
        if let Ok(status) = admin.status().await
            && let Some(leader) = status.leader().and_then(|leader| number(&leader.address))
        {
            return leader;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
