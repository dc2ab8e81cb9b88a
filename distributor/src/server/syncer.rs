//! The sync thread: syncs the store and sends the replies that wait for it.
//!
//! This is a group commit: a sync serves all requests that were executed before it started.
//! Requests that arrive during a sync wait for the next one. So there is only one sync at a time,
//! however many writers there are.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use tokio::time::Instant;

use super::Responder;
use crate::Response;
use crate::keeper::Keeper;
use crate::outbox::Outbox;

/// A reply that waits for a sync.
pub(super) struct Waiter {
    pub(super) response: Response,
    pub(super) responder: Responder,
    /// Only for a request of a client.
    pub(super) waits_since: Option<Instant>,
}

/// A handle to the sync thread. The thread ends after this is dropped and all replies are sent.
pub(super) struct Syncer(Sender<Waiter>);

impl Syncer {
    pub(super) fn start(keeper: Arc<Keeper>) -> std::io::Result<Self> {
        let (queue, waiting) = channel();
        thread::Builder::new()
            .name("torus-sync".to_owned())
            .spawn(move || run(&keeper, &waiting))?;
        Ok(Self(queue))
    }

    /// Sends the reply after a sync that starts after this call.
    pub(super) fn after_sync(&self, waiter: Waiter) {
        // Without the thread, the responder is dropped. Its client then gets no reply.
        drop(self.0.send(waiter));
    }
}

fn run(keeper: &Keeper, waiting: &Receiver<Waiter>) {
    while let Ok(first) = waiting.recv() {
        let batch: Vec<_> = std::iter::once(first).chain(waiting.try_iter()).collect();
        let began = Instant::now();
        let synced = keeper.sync();
        keeper.record_sync(began.elapsed());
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
