//! Runs each [delegated](crate::delegation) append in a task of its own, while its connection goes on.

use std::sync::{Arc, Weak};

use futures::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::{PeerServer, Responder};
use crate::{PeerError, PeerFuture, Peers, Receipt, Refusal, Request, Response, carry_out};

/// The most bytes that wait for another peer. Beyond that, relays end here and gathers are left undone, so clients send the bytes.
const WAITING_MAX: usize = 128 << 20;
/// Even an empty append takes a part of the next connection's budget. With this charge, they all take a quarter at most.
const CHARGE_MIN: u32 = 64 << 10;

pub(super) struct Delegation {
    /// They have this server as their local peer.
    peers: Weak<dyn Peers>,
    budget: Arc<Semaphore>,
}

impl PeerServer {
    /// Lets clients delegate appends to this server. It must be the local peer of `peers`.
    pub fn delegate_among(&self, peers: &Arc<dyn Peers>) {
        let budget = Arc::new(Semaphore::new(WAITING_MAX));
        self.inner.delegation.get_or_init(|| Delegation { peers: Arc::downgrade(peers), budget });
    }

    pub(super) fn take_on(&self, mut request: Request, mut responder: Responder) {
        let delegation = self.inner.delegation.get();
        let block_size = self.service().store().geometry().block_size;
        let fits = request.delegated_bytes() <= Some(block_size.into());
        let (Some(delegation), Some(peers), true) =
            (delegation, delegation.and_then(|it| it.peers.upgrade()), fits)
        else {
            return responder.reply(Err(Refusal::Invalid));
        };
        let reserve = |bytes: u32| {
            Arc::clone(&delegation.budget).try_acquire_many_owned(bytes.max(CHARGE_MIN)).ok()
        };
        let permit = match &mut request {
            Request::Relay(relay) if relay.next.is_empty() => None,
            Request::Relay(relay) => {
                let permit = reserve(u32::try_from(relay.append.data.length()).unwrap_or(u32::MAX));
                if permit.is_none() {
                    relay.next.clear();
                }
                permit
            }
            // The source and the append.
            _ => match reserve(2 * block_size) {
                None => return responder.reply(Ok(Response::Receipt(Receipt::default()))),
                permit => permit,
            },
        };
        // With the budget of the connection, a wait for another peer would hold up the client's other requests, and peers could
        // wait for each other in a circle.
        if permit.is_some() {
            responder.release_payload();
        }
        let runtime = Handle::try_current().unwrap_or_else(|_| self.inner.runtime.clone());
        let server = self.clone();
        runtime.spawn(async move {
            let result = carry_out(&*peers, request, |own| server.call_on_thread(own)).await;
            drop(permit);
            let outbox = responder.outbox();
            responder.reply(result);
            outbox.inspect(|outbox| outbox.flush());
        });
    }

    fn call_on_thread(&self, request: Request) -> PeerFuture {
        let (sender, answer) = tokio::sync::oneshot::channel();
        let server = self.clone();
        let execute = move || server.execute(request, Responder::Local(sender));
        self.inner.runtime.spawn_blocking(execute);
        answer.map(|answer| answer.unwrap_or(Err(PeerError::NoReply))).boxed()
    }
}
