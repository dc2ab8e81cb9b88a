//! Adds changes of the Raft group and actions on workers to the audit trail.
//! They are no commands, so their entries are commands of their own.

use std::sync::Arc;

use torus_dial::Caller;

use super::core::Core;
use crate::model::{AuditEntry, Command, FeatureLevel, NodeId};
use crate::now_ms;
use crate::rpc::admin::{Change, Mode};
use crate::rpc::workers::WorkerAction;
use crate::service::MetadataService;

/// `node` is the member that the answer names. `caller`: `None` for a daemon.
pub(super) fn record(core: &Arc<Core>, caller: Option<Caller>, change: &Change, node: NodeId) {
    let change = match change {
        Change::Join(_) => format!("add member {node} to the Raft group"),
        Change::Invite(address) => format!("invite {address} to the Raft group"),
        Change::Move(node, address) => format!("move member {node} to {address}"),
        Change::Promote(.., Some(Mode::DryRun)) => return,
        Change::Remove(node, _) => format!("remove member {node} from the Raft group"),
        Change::Transfer(_) => format!("make member {node} the leader"),
        Change::Promote(node, ..) => format!("give member {node} a vote"),
        Change::JoinCluster(_) | Change::Log(_) => return,
    };
    add(core, caller, change);
}

pub(super) fn record_action(
    core: &Arc<Core>,
    caller: Option<Caller>,
    action: WorkerAction,
    worker: &str,
) {
    let verb = match action {
        WorkerAction::Pause => "pause",
        WorkerAction::Resume => "resume",
        WorkerAction::Run => "run",
    };
    add(core, caller, format!("{verb} worker {worker} at {}", core.options.address));
}

fn add(core: &Arc<Core>, caller: Option<Caller>, mut change: String) {
    let (user, host) = match (caller, core.node()) {
        (Some(caller), Some(node)) => {
            // The trail drops an entry that equals an earlier one, and a user may do the same twice.
            change += &format!(" (log entry {})", node.status().last_log.unwrap_or(0));
            (caller.to_string(), caller.address.to_string())
        }
        _ => ("peer".to_owned(), core.options.address.clone()),
    };
    if core.replica.read().state.level() < FeatureLevel(5) {
        return;
    }
    let client = core.client();
    let entry = AuditEntry { at_ms: now_ms(), user, host, change };
    core.spawn(async move {
        if let Err(error) = client.execute(Command::RecordChange(entry.clone())).await {
            tracing::warn!(%error, user = entry.user, change = entry.change, "cannot add to the audit trail");
        }
    });
}
