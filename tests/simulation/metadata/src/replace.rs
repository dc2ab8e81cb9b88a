//! Members leave the group, lose their data, and come back as new ones.

use std::sync::Arc;
use std::time::Duration;

use torus_metadata::{AdminClient, AdminError, GroupMember, GroupStatus};

use crate::member::{address, addresses, name};
use crate::network::dial;
use crate::world::{Loss, World};

const PAUSE: Duration = Duration::from_millis(200);

/// How a member is replaced.
#[derive(Clone, Copy, Debug)]
enum Way {
    /// It works, and is removed before it is stopped.
    Planned,
    /// It is lost, and removed afterwards.
    Lost,
    /// It is lost, and comes back at its address. Nobody removes it.
    Wiped,
    /// As `Wiped`, but its log is only damaged, and it finds that out itself.
    Damaged,
}

/// Replaces members until no more faults are injected. One at a time: Raft survives the loss of one
/// log only when the others have all the entries again.
pub(crate) async fn run(world: Arc<World>) {
    let rng = world.rng("replacements");
    let admin = AdminClient::over(dial(), addresses(&world));
    let mut last = None;
    loop {
        tokio::time::sleep(rng.millis(1000..8000)).await;
        if world.faults_are_over() {
            return;
        }
        let Ok(status) = admin.status().await else { continue };
        let is_there = |node| status.members.iter().any(|member| member.node == node);
        if !is_complete(&world, &status) || last.is_some_and(is_there) {
            continue;
        }
        let member = usize::try_from(rng.within(0..world.swarm.members as u64)).unwrap_or(0);
        let Some(old) = status.members.iter().find(|it| it.address == address(member)) else {
            continue;
        };
        let way = *rng.pick(&[Way::Planned, Way::Lost, Way::Wiped, Way::Damaged]);
        world.trace.note_text(&format!("{} is replaced: {way:?}", name(member)));
        last = Some(old.node);
        match way {
            Way::Planned => {}
            Way::Lost | Way::Wiped => world.lose(member, Loss::Folder),
            Way::Damaged => world.lose(member, Loss::PartOfLog),
        }
        if let Way::Planned | Way::Lost = way {
            // A removed member does not know that it is.
            let mut others = addresses(&world);
            others.remove(member);
            let others = AdminClient::over(dial(), others);
            // The new one may have taken its place already.
            while !matches!(
                others.remove_member(old.node).await,
                Ok(()) | Err(AdminError::NoSuchMember(_))
            ) {
                tokio::time::sleep(PAUSE).await;
            }
            check_votes(&world, &others).await;
        }
        if let Way::Planned = way {
            world.lose(member, Loss::Folder);
        }
        world.trace.sometimes("a member was replaced");
    }
}

/// Whether the leader says that all members are there, and the right ones vote.
fn is_complete(world: &World, status: &GroupStatus) -> bool {
    let is_known = |member: &GroupMember| status.matched.contains_key(&member.node);
    status.members.iter().all(is_known) && world.swarm.layout.check(status).is_ok()
}

/// After the removal of one member, each change must still be on two disks.
async fn check_votes(world: &World, admin: &AdminClient) {
    let status = loop {
        match admin.status().await {
            Ok(status) if status.leader().is_some_and(|leader| leader.node == status.node) => {
                break status;
            }
            _ => tokio::time::sleep(PAUSE).await,
        }
    };
    let voters = status.members.iter().filter(|member| member.votes).count();
    if voters < 2 {
        let members = status.members.len();
        world.trace.violation(format!("{voters} of {members} members votes after a removal"));
    }
}
