//! The sync thread: syncs the store and sends the replies that wait for it.
//!
//! This is a group commit: a sync serves all requests that were executed before it started.
//! Requests that arrive during a sync wait for the next one. So there is only one sync at a time,
//! however many writers there are.
//!
//! A connection that has a fast disk [to itself](Solitude) syncs on its own thread, which saves a wake-up.

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::Responder;
use crate::Response;
use crate::keeper::Keeper;
use crate::outbox::Outbox;

/// Other connections of a thread can wait for a sync that is this short.
const QUICK: Duration = Duration::from_millis(2);
/// A connection counts as alone after so many syncs in a row.
const ALONE_AFTER: u64 = 16;

/// A reply that waits for a sync.
pub(super) struct Waiter {
    pub(super) response: Response,
    pub(super) responder: Responder,
    /// Only for a request of a client.
    pub(super) waits_since: Option<Instant>,
}

/// A handle to the sync thread. The thread ends after this is dropped.
pub(super) struct Syncer {
    shared: Arc<Shared>,
    wake: SyncSender<()>,
}

struct Shared {
    keeper: Arc<Keeper>,
    waiters: Mutex<Vec<Waiter>>,
    activity: Mutex<Activity>,
}

/// What has happened on the peer since its start.
#[derive(Clone, Copy, Default)]
struct Activity {
    /// Requests that use the disk, and syncs that were not quick.
    events: u64,
    syncs_begun: u64,
    syncs_ended: u64,
}

/// Finds out whether nothing but the small writes of one connection happens on a peer.
#[derive(Default)]
pub(super) struct Solitude {
    /// What the count of events is if so.
    events: u64,
    /// How many syncs had ended when something else last happened.
    since: u64,
}

impl Solitude {
    pub(super) fn count_small_write(&mut self) {
        self.events += 1;
    }

    fn is_alone(&mut self, now: Activity) -> bool {
        if std::mem::replace(&mut self.events, now.events) != now.events {
            self.since = now.syncs_ended;
        }
        now.syncs_begun == now.syncs_ended && self.since + ALONE_AFTER <= now.syncs_ended
    }
}

impl Syncer {
    pub(super) fn start(keeper: Arc<Keeper>) -> std::io::Result<Self> {
        let shared =
            Arc::new(Shared { keeper, waiters: Mutex::default(), activity: Mutex::default() });
        let ((wake, woken), theirs) = (sync_channel(1), Arc::clone(&shared));
        let run = move || woken.iter().for_each(|()| theirs.sync());
        thread::Builder::new().name("torus-sync".to_owned()).spawn(run)?;
        Ok(Self { shared, wake })
    }

    pub(super) fn count_request(&self) {
        self.shared.activity.lock().events += 1;
    }

    /// Sends the reply after the next sync. The caller must [begin](Self::begin) one.
    pub(super) fn after_sync(&self, waiter: Waiter) {
        self.shared.waiters.lock().push(waiter);
    }

    /// Begins a sync if replies wait for one.
    pub(super) fn begin(&self, solitude: Option<&mut Solitude>) {
        if self.shared.waiters.lock().is_empty() {
            return;
        }
        if solitude.is_some_and(|it| it.is_alone(*self.shared.activity.lock())) {
            return self.shared.sync();
        }
        // If the channel is full, the thread will look again anyway.
        _ = self.wake.try_send(());
    }
}

impl Shared {
    fn sync(&self) {
        let (keeper, batch) = (&self.keeper, std::mem::take(&mut *self.waiters.lock()));
        if batch.is_empty() {
            return;
        }
        self.activity.lock().syncs_begun += 1;
        let began = Instant::now();
        let synced = keeper.sync();
        let took = began.elapsed();
        keeper.record_sync(took);
        let mut activity = self.activity.lock();
        activity.events += u64::from(took > QUICK);
        activity.syncs_ended += 1;
        drop(activity);
        let mut outboxes: Vec<Arc<Outbox>> = Vec::new();
        for Waiter { response, responder, waits_since } in batch {
            waits_since.inspect(|since| keeper.client_load.add_wait(since.elapsed()));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_alone_until_anything_else_happens() {
        let (mut solitude, mut now) = (Solitude::default(), Activity::default());
        let mut flush = |others: u64, running: u64| {
            solitude.count_small_write();
            (now.events, now.syncs_begun) = (now.events + 1 + others, now.syncs_ended + running);
            let is_alone = solitude.is_alone(now);
            now.syncs_ended += 1 - running;
            is_alone
        };
        for _ in 0..2 {
            assert!(!flush(1, 0));
            assert!((1..ALONE_AFTER).all(|_| !flush(0, 0)));
            assert!(flush(0, 0));
        }
        assert!((0..100).all(|_| !flush(0, 1)), "a sync hangs");
    }
}
