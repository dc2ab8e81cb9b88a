//! The state machine of a member, shared between applying the log, queries and watches.

use std::collections::BTreeSet;

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use uuid::Uuid;

use crate::machine::Machine;
use crate::model::{Answer, Query};
use crate::outbox::AuditOutbox;

#[derive(Default)]
pub struct Replica {
    machine: RwLock<Machine>,
    /// Notified after each change. It wakes tasks in the order in which they started waiting, which
    /// keeps simulated runs deterministic; tokio's `watch` channel wakes them in random order.
    changed: Notify,
    /// Of this member alone.
    pub outbox: AuditOutbox,
    /// See [`Users::set_provisional`](crate::Users::set_provisional).
    pub(crate) provisional: Mutex<BTreeSet<Uuid>>,
}

impl Replica {
    /// Runs `change` on the machine and notifies the watches.
    pub fn update<T>(&self, change: impl FnOnce(&mut Machine) -> T) -> T {
        let mut machine = self.machine.write();
        let before = machine.state.revision();
        let result = change(&mut machine);
        if machine.state.revision() != before {
            self.changed.notify_waiters();
        }
        result
    }

    pub fn answer(&self, query: &Query) -> Answer {
        self.read().state.answer(query)
    }

    pub fn read(&self) -> RwLockReadGuard<'_, Machine> {
        // A panic while applying ends the process or the test, so the data is not used any more.
        self.machine.read()
    }

    /// Resolves when the revision changes after this call.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }
}
