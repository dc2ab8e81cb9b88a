//! Gives a member a new address.
//!
//! The member tells all others. Each of them connects to the new address at once, so they can elect a leader even
//! if all have moved. The leader then writes the address to the log. Votes and logs stay as they are.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;
use torus_raft::RaftNode;

use super::change::{check_leader, retry_on_conflict};
use super::core::Core;
use crate::client::admin::AdminClient;
use crate::model::NodeId;
use crate::rpc::Failure;
use crate::rpc::admin::{Denied, Membership};

const RETRY: Duration = Duration::from_millis(500);
/// Attempts between two log lines.
const REMINDER: u32 = 20;

/// Tells the others the address of this member, while the group has another one for it.
pub(super) async fn announce(core: Arc<Core>, node: Arc<RaftNode>) {
    let id = NodeId(node.identity().node);
    let own = &core.options.address;
    let is_outdated = || {
        let applied = core.replica.read().state.group().members.clone();
        let mut known = node.status().members.into_iter().map(Into::into).chain(applied);
        known.any(|member| member.node == id && member.address != *own)
    };
    let tell = async |other: String| {
        let mut attempts = 0;
        while is_outdated() {
            let answer = AdminClient::announce(&core.tuning.dial, &other, id, own.clone()).await;
            attempts += 1;
            if attempts % REMINDER == 0
                && let Err(denied) = answer.unwrap_or(Err(Denied::Unreachable(other.clone())))
            {
                let why = denied.at(&other);
                tracing::warn!(%why, "the cluster does not have the new address yet; --join must name the others");
            }
            sleep(RETRY).await;
        }
    };
    let members = node.status().members.into_iter().filter(|member| member.node != id.0);
    let mut all: BTreeSet<_> = members.map(|member| member.address).collect();
    // This member may become the leader.
    all.extend(core.options.join.iter().chain([own]).cloned());
    join_all(all.into_iter().map(&tell)).await;
}

/// Takes the new address of a member, if that member answers there.
pub(super) async fn accept(core: &Core, id: NodeId, address: String) -> Result<Membership, Denied> {
    let node = core.member()?;
    let Some(Ok(found)) = AdminClient::probe(&core.tuning.dial, &address).await else {
        return Err(Denied::Unreachable(address));
    };
    // 0: a member has not applied its log yet.
    let generation = core.replica.read().state.generation();
    let is_same_group = found.generation == generation || found.generation.min(generation) == 0;
    if (found.cluster, found.node) != (core.cluster(&node), id) || !is_same_group {
        return Err(Denied::NoSuchMember(id));
    }
    let check_free = || {
        let members = node.status().members;
        match members.iter().any(|other| other.node != id.0 && other.address == address) {
            true => Err(Denied::AddressTaken(address.clone())),
            false => Ok(()),
        }
    };
    // A redirection lasts until the process ends. After a refusal, the member would not be found at its own address.
    check_free()?;
    node.redirect(id.0, address.clone());
    check_leader(&node)?;
    let _lock = core.change_lock.acquire().await.map_err(|_| Failure::Unavailable)?;
    check_free()?;
    retry_on_conflict(|| node.set_address(id.0, address.clone())).await?;
    tracing::info!(node = %id, address, "a member has a new address");
    Ok(core.membership(&node, id))
}
