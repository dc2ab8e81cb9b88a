//! The Raft transport of a daemon, which listens before it has a node.

use std::sync::Arc;

use parking_lot::RwLock;
use torus_raft::Transport;

/// The node's transport, if there is one.
#[derive(Clone, Default)]
pub(super) struct SharedTransport(Arc<RwLock<Option<Transport>>>);

impl SharedTransport {
    /// Sets or removes the transport.
    pub(super) fn set(&self, transport: Option<Transport>) {
        *self.0.write() = transport;
    }

    pub(super) fn get(&self) -> Option<Transport> {
        self.0.read().clone()
    }
}
