//! Raises the feature level of the cluster, on the leader.

use torus_raft::RaftNode;

use super::core::Core;
use crate::client::admin::AdminClient;
use crate::machine::Proposal;
use crate::model::{FeatureLevel, NodeId};
use crate::now_ms;

/// Raises the feature level of the cluster to what all members support.
pub(super) async fn maintain_level(core: &Core, node: &RaftNode) {
    let Ok(_lock) = core.change_lock.acquire().await else { return };
    let present = core.replica.read().state.level();
    let mut common = core.tuning.level;
    for member in node.status().members {
        if common <= present {
            return;
        }
        if member.node != node.identity().node {
            match AdminClient::probe(&core.tuning.dial, &member.address).await {
                Some(Ok(found)) if found.node == NodeId(member.node) => {
                    common = common.min(found.known_level);
                }
                // Its level is not known.
                _ => return,
            }
        }
    }
    let raise = Proposal::RaiseLevel(common, (common >= FeatureLevel::FLOOR).then(now_ms));
    // Members that join later must support it too: `join` waits for the change lock.
    if common > present && core.propose(node, &raise).await.is_ok() {
        tracing::info!(level = %common, "raised the feature level of the cluster");
    }
}
