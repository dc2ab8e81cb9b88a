//! The sync thread: syncs the store and sends the replies that wait for it.
//!
//! This is a group commit: a sync serves all requests that were executed before it started.
//! Requests that arrive during a sync wait for the next one. So there is only one sync at a time,
//! however many writers there are.

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Responder;
use crate::Response;
use crate::outbox::Outbox;
use crate::service::StoreService;

/// A reply that waits for a sync.
pub(super) struct Waiter {
    pub(super) response: Response,
    pub(super) responder: Responder,
    /// When the request began to wait. `None` unless it is a client's request.
    pub(super) waits_since: Option<Instant>,
}

/// Waiting replies with the number of the sync that each needs, in ascending order. Syncs of disk checks count too.
type Waiters = Mutex<Vec<(u64, Waiter)>>;

/// A handle to the sync thread. The thread ends after this is dropped.
pub(super) struct Syncer {
    service: Arc<StoreService>,
    waiters: Arc<Waiters>,
    wake: SyncSender<()>,
}

impl Syncer {
    pub(super) fn start(service: Arc<StoreService>) -> std::io::Result<Self> {
        let (wake, woken) = sync_channel(1);
        let waiters = Arc::default();
        let syncer = Self { service: Arc::clone(&service), waiters: Arc::clone(&waiters), wake };
        let work = move || woken.iter().for_each(|()| run(&service, &waiters));
        thread::Builder::new().name("torus-sync".to_owned()).spawn(work)?;
        Ok(syncer)
    }

    /// Sends the reply after a sync that starts after this call. The caller must [begin](Self::begin) one.
    pub(super) fn after_sync(&self, waiter: Waiter) {
        let mut waiters = self.waiters.lock();
        waiters.push((self.service.store().next_sync(), waiter));
    }

    /// Begins a sync if replies wait for one.
    pub(super) fn begin(&self) {
        if !self.waiters.lock().is_empty() {
            // If the channel is full, the thread will look again anyway.
            _ = self.wake.try_send(());
        }
    }
}

/// The earliest sync that is needed, and those that wait for it.
fn next_batch(waiters: &Waiters) -> Option<(u64, Vec<Waiter>)> {
    let mut waiters = waiters.lock();
    let number = waiters.first()?.0;
    let count = waiters.partition_point(|(other, _)| *other == number);
    Some((number, waiters.drain(..count).map(|(_, waiter)| waiter).collect()))
}

fn run(service: &StoreService, waiters: &Waiters) {
    while let Some((number, batch)) = next_batch(waiters) {
        let began = Instant::now();
        let synced = service.sync_through(number);
        service.record_sync(began.elapsed());
        let mut outboxes: Vec<Arc<Outbox>> = Vec::new();
        for Waiter { response, responder, waits_since } in batch {
            waits_since.inspect(|since| service.client_load.add_wait(since.elapsed()));
            if let Some(outbox) = responder.outbox()
                && !outboxes.iter().any(|known| Arc::ptr_eq(known, &outbox))
            {
                outboxes.push(outbox);
            }
            responder.reply(synced.clone().map(|()| response));
        }
        for outbox in outboxes {
            outbox.flush();
        }
    }
}
