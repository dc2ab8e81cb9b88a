//! Reports the outcomes of requests to the [judge](crate::outliers), and probes the peers that it avoids.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use tokio::time::{Instant, sleep, timeout};
use torus_blockstore::slow::{SILENCE, TOLERATED};
use torus_blockstore::{Complaint, LARGE_TRANSFER, PeerId, VolumeId};
use torus_metadata_core::Peer;

use super::Shared;
use crate::outliers::{Avoidance, Likeness, Probe, Ticket, Work, is_much_longer};
use crate::peers::REQUEST_TIMEOUT;
use crate::{Health, PeerError, Refusal, Request, Response};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Requests in a large probe: the data of a block. Less would not reveal a link that has dropped to a lower speed.
const LARGE_PROBE: usize = 16;
const LARGE_EVERY: usize = 5;

/// A request that the detector counts as open.
struct Timed {
    shared: Arc<Shared>,
    peer: PeerId,
    ticket: Ticket,
    does_time_count: bool,
}

impl Timed {
    fn end(mut self, answer: &Result<Response, PeerError>) {
        // A refusal is not timed, because it is quick even if the disk is slow.
        self.does_time_count = matches!(answer, Ok(_) | Err(PeerError::TooSlow));
    }
}

impl Drop for Timed {
    fn drop(&mut self) {
        let mut outliers = self.shared.outliers.lock();
        match self.does_time_count {
            true => outliers.answered(self.peer, self.ticket, Instant::now()),
            false => outliers.abandoned(self.peer, self.ticket),
        }
    }
}

impl Shared {
    /// Sends a request, and times it if it waits for the disk. The result must be polled without delay.
    pub(super) fn ask(
        self: &Arc<Self>,
        peer: PeerId,
        request: Request,
    ) -> impl Future<Output = Result<Response, PeerError>> + use<> {
        let work = match &request {
            Request::Read { .. } | Request::ReadMany(_) => Some(Work::Read),
            Request::Append(append) if !append.sync => None,
            Request::Append(append) if append.data.length() < LARGE_TRANSFER => Some(Work::Flush),
            Request::Append(_) | Request::Seal { .. } | Request::Put { .. } => Some(Work::Bulk),
            _ => None,
        };
        let answer = self.peers.request(peer, request);
        let timed = work.map(|work| {
            let ticket = self.outliers.lock().sent(peer, work, Instant::now());
            // A read that is dropped was too slow for its caller.
            Timed { shared: Arc::clone(self), peer, ticket, does_time_count: work == Work::Read }
        });
        answer.inspect(|answer| timed.into_iter().for_each(|it| it.end(answer)))
    }

    /// How long a read from the peer would take now.
    pub(super) fn read_wait(&self, peer: PeerId) -> Duration {
        self.outliers.lock().read_wait(peer, Instant::now())
    }

    pub(super) fn avoid_slow(self: &Arc<Self>) {
        let slow = self.outliers.lock().find_slow(&self.alike(), Instant::now());
        // Without a comparable peer, nothing could rule out this host's link as the cause.
        for peer in slow.into_iter().filter(|peer| !self.equals(*peer).is_empty()) {
            self.avoid(peer, Avoidance::Suspect, "it is much slower than others");
        }
    }

    pub(super) fn avoid_if_silent(self: &Arc<Self>, peer: PeerId) {
        if self.outliers.lock().is_silent(peer, &self.alike(), Instant::now()) {
            self.avoid(peer, Avoidance::Suspect, "it is silent while others answer");
        }
    }

    pub(super) fn avoid_after_timeout(self: &Arc<Self>, peer: PeerId) {
        if !self.outliers.lock().is_excused(peer, &self.alike(), Instant::now()) {
            self.avoid(peer, Avoidance::Out, "a request has timed out");
        }
    }

    pub(super) fn avoid(self: &Arc<Self>, peer: PeerId, avoidance: Avoidance, reason: &str) {
        if self.outliers.lock().avoid(peer, avoidance, Instant::now()) {
            tracing::warn!(%peer, "avoiding a peer, as {reason}");
            tokio::spawn(supervise(Arc::downgrade(self), peer));
        }
    }

    /// The members that suit the log of a volume and that this client avoids or cannot reach, with the reasons.
    pub(super) fn complaints(&self, volume: VolumeId) -> Vec<(PeerId, Complaint)> {
        let Some(placer) = self.rings.current() else { return Vec::new() };
        let ring = placer.ring();
        let members =
            self.rings.volume(volume, |it| ring.present_in(&it.layout(ring))).unwrap_or_default();
        let health = Arc::clone(&self.peers.health().borrow());
        let outliers = self.outliers.lock();
        let complaint = |peer| match health.get(&peer)? {
            Health::Down => Some((peer, Complaint::Unreachable)),
            _ if outliers.is_recovering(peer) => Some((peer, Complaint::OnProbation)),
            _ => outliers.is_avoided(peer).then_some((peer, Complaint::Slow)),
        };
        members.into_iter().filter_map(complaint).collect()
    }

    /// Compares peers. Disks of one host often degrade together, so they are compared only if there is no other host.
    fn alike(&self) -> impl Fn(PeerId, PeerId) -> Option<Likeness> {
        |peer, witness| {
            let is_nearer =
                self.peers.is_on_this_host(witness) && !self.peers.is_on_this_host(peer);
            let peers = self.view.read().peers.clone()?;
            let peer = peers.get(&peer)?;
            let witness = peers.get(&witness)?;
            let is_beside = |it: &Peer| it.host() == peer.host();
            let is_alike = peer.class() == witness.class()
                && (!is_beside(witness) || peers.values().all(is_beside));
            is_alike.then_some(if is_nearer { Likeness::Nearer } else { Likeness::Same })
        }
    }

    /// The other members that are healthy, and should be as fast as `peer`.
    fn equals(&self, peer: PeerId) -> Vec<PeerId> {
        let mut others = self.rings.current().map(|it| it.ring().present()).unwrap_or_default();
        others.retain(|it| *it != peer && self.alike()(peer, *it) == Some(Likeness::Same));
        others.retain(|it| self.peers.is_up(*it) && !self.outliers.lock().is_avoided(*it));
        others
    }

    /// Probes a peer. If that takes long, a healthy peer is probed for comparison; those are chosen in turn.
    async fn probe(&self, peer: PeerId, turn: usize) -> Probe {
        let count = if turn % LARGE_EVERY == LARGE_EVERY - 1 { LARGE_PROBE } else { 1 };
        let Some(took) = self.time_probes(peer, count).await else { return Probe::Failed };
        if took <= TOLERATED {
            return Probe::Good;
        }
        let others = self.equals(peer);
        let usual = match others.get(turn % others.len().max(1)) {
            Some(other) => self.time_probes(*other, count).await,
            None => None,
        };
        // Single probes vary more than means do.
        let is_slow =
            usual.map_or(count == 1 && took > SILENCE, |usual| is_much_longer(took, 2 * usual));
        if is_slow { Probe::Slow } else { Probe::Good }
    }

    async fn time_probes(&self, peer: PeerId, count: usize) -> Option<Duration> {
        let began = Instant::now();
        let send = |number| self.peers.request(peer, Request::Probe { sync: number == count });
        for answer in Vec::from_iter((1..=count).map(send)) {
            // Requests to the peer in this process have no timeout.
            match timeout(REQUEST_TIMEOUT, answer).await.ok()? {
                // An older version refuses the probe, but has received it.
                Ok(_) | Err(PeerError::Refused(Refusal::Invalid)) => {}
                Err(_) => return None,
            }
        }
        Some(began.elapsed())
    }
}

/// Probes a peer until its probation is over.
async fn supervise(shared: Weak<Shared>, peer: PeerId) {
    for turn in 0.. {
        sleep(PROBE_INTERVAL).await;
        let Some(shared) = shared.upgrade() else { return };
        if !shared.peers.health().borrow().contains_key(&peer) {
            return shared.outliers.lock().forget(peer);
        }
        let probe = shared.probe(peer, turn).await;
        if shared.outliers.lock().probed(peer, probe, Instant::now()) {
            return tracing::info!(%peer, "the peer has passed its probation");
        }
    }
}
