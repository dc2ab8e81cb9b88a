//! Raises the feature level of the cluster, on the leader.

use torus_raft::RaftNode;

use super::core::Core;
use crate::client::admin::AdminClient;
use crate::clock::now_ms;
use crate::machine::Proposal;
use crate::model::{FeatureLevel, NodeId};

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
    // Members that join later must support it too: `join` waits for the change lock.
    if common > present && core.propose(node, &Proposal::RaiseLevel(common)).await.is_ok() {
        tracing::info!(level = %common, "raised the feature level of the cluster");
        if present < FeatureLevel::FLOOR && common >= FeatureLevel::FLOOR {
            set_floor(core, node).await;
        }
    }
}

/// This leader could not set the floor when it was elected, and may have been restored from before the upgrade.
pub(super) async fn set_floor(core: &Core, node: &RaftNode) {
    let tenure = {
        let machine = core.replica.read();
        // A new cluster has assigned nothing.
        (machine.state.last_volume_id > 0).then_some(machine.tenure)
    };
    if let Some(tenure) = tenure {
        // If this fails, the next leader does it.
        drop(core.propose(node, &Proposal::BeginTenure(tenure, Some(now_ms()))).await);
    }
}
