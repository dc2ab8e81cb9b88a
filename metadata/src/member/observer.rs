//! What the monitoring of a daemon needs from its member.

use std::sync::Arc;

use tokio::sync::watch;

use super::core::Core;
use crate::model::{Activity, FeatureLevel, Latency};
use crate::rpc::files::FileReport;

/// Reads the memory of one member.
#[derive(Clone)]
pub struct Observer(pub(super) Arc<Core>);

impl Observer {
    /// How many requests the daemon has refused for lack of rights.
    pub fn refusals(&self) -> u64 {
        self.0.replica.outbox.refused()
    }

    pub fn is_leader(&self) -> bool {
        self.0.node().is_some_and(|node| node.leadership().borrow().is_self)
    }

    /// Whether a majority of the voters has answered in the last seconds. `None` without a cluster.
    pub fn has_majority(&self) -> Option<bool> {
        self.0.node().map(|_| *self.0.is_connected.borrow())
    }

    /// Like [`has_majority`](Self::has_majority), which however assumes one for the first seconds after a start.
    pub fn is_in_contact(&self) -> bool {
        self.0.first_contact.get().is_some() && self.has_majority() == Some(true)
    }

    /// Whether its disk has no room for the entries of the leader.
    pub fn is_exhausted(&self) -> bool {
        self.0.node().is_some_and(|node| node.status().is_exhausted)
    }

    /// Sets what the status of the member says about the files of its daemon.
    pub fn report_files(&self, report: FileReport) {
        *self.0.files.lock() = report;
    }

    /// Whether the cluster has removed this daemon.
    pub fn is_removed(&self) -> bool {
        *self.0.is_removed.borrow()
    }

    pub fn level(&self) -> FeatureLevel {
        self.0.replica.read().state.level()
    }

    /// How long commits took while this member was the leader.
    pub fn commits(&self) -> Latency {
        *self.0.commits.lock()
    }

    /// Keeps a copy of what the leader knows, in case this member follows it.
    pub fn remember(&self, activity: Activity) {
        if !self.is_leader() {
            self.0.activity.replace(activity);
        }
    }

    /// Ends when the metadata of this member changes after this call.
    pub fn changed(&self) -> impl Future<Output = ()> {
        self.0.replica.changed()
    }

    /// The log filters that operators send. An empty one stands for that of the start.
    pub fn log_filters(&self) -> watch::Receiver<String> {
        self.0.log_filter.subscribe()
    }
}
