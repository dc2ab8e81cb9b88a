//! Sends a change to several peers, and waits for their replies.
//!
//! It does not wait for an avoided peer that a new placement would leave out. That peer counts as failed, so the writer
//! goes on without it exactly as if it were dead.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use torus_blockstore::slow::SILENCE;
use torus_blockstore::{BlockRef, PeerId, PoolFuture, ReplicationError, VolumeId};

use super::Shared;
use crate::write::{Event, ReplicatedWrite};
use crate::{PeerError, Refusal, Request, Response};

/// How often a pending change asks the detector whether to keep waiting.
const TICK: Duration = Duration::from_millis(125);

/// The reply of one peer.
pub(super) type Answer = (PeerId, Result<Response, PeerError>);

#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    /// An append ends at the first failure, so that the writer can continue without that peer.
    Append(VolumeId),
    /// A seal waits even for avoided peers until `needed` have succeeded: a recovery cannot choose others.
    Seal {
        block: BlockRef,
        needed: usize,
    },
    Put(BlockRef),
    /// A deletion waits even for avoided peers, but not for long: the writer needs the space on the others.
    Delete,
}

impl Shared {
    /// Sends a request to each peer at once.
    pub(super) fn replicate(
        self: &Arc<Self>,
        peers: Vec<PeerId>,
        change: Change,
        request: impl Fn(PeerId) -> Request,
    ) -> PoolFuture<(), ReplicationError> {
        let send = |&peer: &PeerId| self.ask(peer, request(peer)).map(move |answer| (peer, answer));
        let answers = peers.iter().map(send).collect();
        let write = ReplicatedWrite::new(peers.iter().copied());
        if let Change::Append(_) = change {
            return Arc::clone(self).collect(write, change, answers).boxed();
        }
        // Use a task: only writers poll without delay, and a reply that is picked up late would look slow.
        let task = tokio::spawn(Arc::clone(self).collect(write, change, answers));
        let ended = AbortOnDropHandle::new(task);
        ended.map(|it| it.unwrap_or(Err(ReplicationError::Lost { failed: peers }))).boxed()
    }

    /// Waits for the outcome of a change that was sent to all peers of `write`.
    pub(super) async fn collect(
        self: Arc<Self>,
        mut write: ReplicatedWrite,
        change: Change,
        mut answers: FuturesUnordered<impl Future<Output = Answer>>,
    ) -> Result<(), ReplicationError> {
        let mut waited = Duration::ZERO;
        self.avoid_slow();
        loop {
            let event = if write.has_failed() && matches!(change, Change::Append(_)) {
                self.event_of(answers.next().now_or_never().flatten())
            } else if let Some(peer) = self.dispensable(&write, change, waited) {
                Event::Failed(peer)
            } else {
                let began = Instant::now();
                let Ok(answer) = timeout(TICK, answers.next()).await else {
                    // After a pause of this process, replies may be waiting in the sockets.
                    let was_paused = began.elapsed() > SILENCE / 2;
                    waited = if was_paused { Duration::ZERO } else { waited + TICK };
                    if waited >= SILENCE {
                        write.waiting().for_each(|peer| self.avoid_if_silent(peer));
                    }
                    continue;
                };
                self.event_of(answer)
            };
            if let Some(outcome) = write.step(event) {
                return outcome;
            }
        }
    }

    /// A peer that has not replied, and is not worth waiting for.
    fn dispensable(
        &self,
        write: &ReplicatedWrite,
        change: Change,
        waited: Duration,
    ) -> Option<PeerId> {
        let mut avoided = write.waiting().filter(|peer| self.outliers.lock().is_avoided(*peer));
        let (volume, block) = match change {
            Change::Delete => return avoided.next().filter(|_| waited >= SILENCE),
            Change::Seal { needed, .. } if write.succeeded() < needed => return None,
            Change::Append(volume) => (volume, None),
            Change::Seal { block, .. } | Change::Put(block) => (block.volume, Some(block)),
        };
        avoided
            .find(|peer| self.placement(volume, block).is_ok_and(|it| it.excluded.contains(peer)))
    }

    /// Converts a reply, and logs errors.
    fn event_of(self: &Arc<Self>, answer: Option<Answer>) -> Event {
        let Some((peer, answer)) = answer else { return Event::StopWaiting };
        match answer {
            Ok(_) => Event::Done(peer),
            Err(PeerError::Refused(Refusal::Fenced { newest })) => Event::Fenced(peer, newest),
            Err(error) => {
                // The link logs when a peer comes and goes.
                let is_logged = matches!(
                    error,
                    PeerError::NoReply
                        | PeerError::Refused(Refusal::ShuttingDown | Refusal::Unchecked)
                );
                if !is_logged && self.outliers.lock().may_warn(peer, Instant::now()) {
                    tracing::warn!(%peer, %error, "a peer failed a request");
                } else {
                    tracing::debug!(%peer, %error, "a peer failed a request");
                }
                self.record_failure(peer, &error);
                Event::Failed(peer)
            }
        }
    }
}
