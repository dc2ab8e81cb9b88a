//! Adds the administration of a member to the audit trail.
//! They are no commands, so their entries are commands of their own.

use std::sync::Arc;

use torus_base::Foreign;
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
        Change::Log(filter) if filter.is_empty() => format!("reset the log level of member {node}"),
        Change::Log(filter) => {
            format!("set the log level of member {node} to {}", Foreign::new(filter))
        }
        Change::JoinCluster(_) => return,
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

pub(super) fn add(core: &Arc<Core>, caller: Option<Caller>, mut change: String) {
    let level = core.replica.read().state.level();
    if level < FeatureLevel(5) {
        return;
    }
    let entry = match (caller, core.node()) {
        (Some(caller), Some(node)) => {
            // Without IDs, the trail drops an entry that equals an earlier one.
            if level < FeatureLevel::AUDIT {
                change += &format!(" (log entry {})", node.status().last_log.unwrap_or(0));
            }
            AuditEntry::by(&caller, now_ms(), change)
        }
        _ => AuditEntry::by_peer(&core.options.address, now_ms(), change),
    };
    // The daemon repeats what fails here.
    let (client, replica) = (core.client(), Arc::clone(&core.replica));
    core.spawn(async move {
        if client.execute(Command::RecordChange(entry.clone())).await.is_err() {
            replica.outbox.add(entry);
        }
    });
}
