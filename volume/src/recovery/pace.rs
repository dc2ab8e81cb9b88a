//! Keeps a recovery from waiting for one slow peer. Its late answers are dropped, as if it were down.
//!
//! The pool cannot help here: a recovery names the peers that it asks, and a new client has no verdicts yet.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};
use torus_blockstore::PeerId;
use torus_blockstore::slow::{SILENCE, SILENT_FACTOR};

/// Requests rotate among the peers that answer within this time.
const QUICK: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Pace {
    /// How long the last request to each peer has taken, or how long it was waited for.
    times: Mutex<BTreeMap<PeerId, Duration>>,
    waits_for_all: AtomicBool,
}

impl Pace {
    /// Whether [`ask_all`](Self::ask_all) waits for every answer.
    pub(super) fn wait_for_all(&self, waits_for_all: bool) {
        self.waits_for_all.store(waits_for_all, Ordering::Relaxed);
    }

    /// The answers of all peers, except those that come much later than most. `ask` gives `None` if a peer fails.
    pub(super) async fn ask_all<T, F: Future<Output = Option<T>>>(
        &self,
        mut peers: Vec<PeerId>,
        ask: impl Fn(PeerId) -> F,
    ) -> BTreeMap<PeerId, T> {
        let began = Instant::now();
        let most = peers.len() / 2 + 1;
        let mut answers = BTreeMap::new();
        let mut asked: FuturesUnordered<_> =
            peers.iter().map(|&peer| self.timed(peer, ask(peer))).collect();
        loop {
            let next = if answers.len() < most || self.waits_for_all.load(Ordering::Relaxed) {
                asked.next().await
            } else {
                let were_late = peers.iter().all(|peer| self.time_of(*peer) >= SILENCE);
                let least = if were_late { Duration::ZERO } else { SILENCE };
                let end = began + least.max(SILENT_FACTOR * began.elapsed());
                timeout_at(end, asked.next()).await.ok().flatten()
            };
            let Some((peer, answer)) = next else { break };
            peers.retain(|it| *it != peer);
            answers.extend(answer.map(|answer| (peer, answer)));
        }
        peers.into_iter().for_each(|peer| self.note_late(peer, began));
        answers
    }

    /// The answer of the quick peer whose `turn` it is, or that of another if it is late.
    pub(super) async fn ask_one<T, F: Future<Output = Option<T>>>(
        &self,
        mut peers: Vec<PeerId>,
        turn: usize,
        ask: impl Fn(PeerId) -> F,
    ) -> Option<(PeerId, T)> {
        let turn = turn.checked_rem(peers.len())?;
        peers.rotate_left(turn);
        peers.sort_by_key(|peer| self.time_of(*peer).max(QUICK));
        let began = Instant::now();
        let first = peers[0];
        let hedge = async {
            let second = *peers.get(1)?;
            sleep(SILENCE.max(SILENT_FACTOR * self.time_of(second))).await;
            Some((second, self.timed(second, ask(second)).await.1?))
        };
        tokio::select! {
            biased;
            (_, answer) = self.timed(first, ask(first)) => Some((first, answer?)),
            Some(answer) = hedge => {
                self.note_late(first, began);
                Some(answer)
            }
        }
    }

    async fn timed<T>(&self, peer: PeerId, answer: impl Future<Output = T>) -> (PeerId, T) {
        let began = Instant::now();
        let answer = answer.await;
        self.times.lock().insert(peer, began.elapsed());
        (peer, answer)
    }

    fn note_late(&self, peer: PeerId, asked: Instant) {
        tracing::info!(%peer, "recovering without the answer of a slow peer");
        self.times.lock().insert(peer, asked.elapsed().max(SILENCE));
    }

    fn time_of(&self, peer: PeerId) -> Duration {
        self.times.lock().get(&peer).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each answers after as many tenths of a second as its number says.
    fn peers(tenths: &[u8]) -> Vec<PeerId> {
        tenths.iter().map(|it| PeerId::decode([*it; 16])).collect()
    }

    async fn ask(peer: PeerId) -> Option<u8> {
        let tenths = peer.0.as_bytes()[0];
        sleep(Duration::from_millis(100) * tenths.into()).await;
        Some(tenths)
    }

    /// The answers, and the milliseconds until then.
    async fn all(pace: &Pace, tenths: &[u8]) -> (Vec<u8>, u128) {
        let began = Instant::now();
        let answers = pace.ask_all(peers(tenths), ask).await;
        (answers.into_values().collect(), began.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_peer_is_waited_for_once_unless_it_is_needed() {
        let pace = Pace::default();
        assert_eq!(all(&pace, &[0, 1, 40]).await, (vec![0, 1], 1000));
        assert_eq!(all(&pace, &[0, 1, 40]).await, (vec![0, 1], 400));
        assert_eq!(all(&pace, &[0, 40]).await, (vec![0, 40], 4000));
        assert_eq!(all(&pace, &[0, 20, 40]).await, (vec![0, 20, 40], 4000));
        pace.wait_for_all(true);
        assert_eq!(all(&pace, &[0, 1, 40]).await, (vec![0, 1, 40], 4000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_peer_loses_its_turn() {
        let (pace, began) = (Pace::default(), Instant::now());
        for (turn, expected) in [0, 0, 1, 0].into_iter().enumerate() {
            assert_eq!(pace.ask_one(peers(&[40, 0, 1]), turn, ask).await.unwrap().1, expected);
        }
        assert_eq!(began.elapsed().as_millis(), 1100);
    }
}
