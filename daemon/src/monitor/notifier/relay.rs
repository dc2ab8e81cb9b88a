//! Passes a message that the leader cannot deliver to another peer, through the record of its receiver.

use std::time::Duration;

use torus_backup::Row;
use torus_client::clock::now_ms;
use torus_client::cluster::wait_for;
use torus_client::notify::delivery::News;
use torus_client::notify::outbox::Setback;
use torus_client::notify::{Receiver, Relay};
use torus_client::status::problems::Severity;
use torus_client::status::state::State;

use super::{Attempts, Notifier, Sample, TICK};

/// For the peer to notice, to look at the cluster, and to send.
const TIMEOUT: Duration = Duration::from_secs(35);

impl Notifier {
    /// Asks one peer, and after a failure the next. Returns the time of the delivery, if that peer has answered.
    pub(super) async fn relay(
        &self,
        name: &str,
        attempts: &mut Attempts,
        sample: &Sample,
        news: News,
    ) -> Option<Result<u64, Setback>> {
        let own = self.monitor.address.as_str();
        let members = &sample.overview.as_ref().filter(|it| !it.is_old)?.group.members;
        let mut others: Vec<_> = members
            .iter()
            .filter(|it| it.state == State::Up && it.address != own)
            .map(|it| &it.address)
            .collect();
        others.sort_by_key(|address| host(address) == host(own));
        let next = others[attempts.failed_relays.checked_rem(others.len())?];
        let peer = attempts
            .good_relay
            .take()
            .filter(|it| others.contains(&it))
            .unwrap_or_else(|| next.clone());
        let asked = Relay::Asked { peer: peer.clone(), news };
        self.agreed.update(name, |it: &mut Receiver| it.relay = Some(asked.clone())).await.ok()?;
        let outcome = async || {
            Ok(match self.local.get::<Receiver>(name).await?.and_then(|it| it.value.relay) {
                Some(Relay::Done { delivered_ms, setback }) => {
                    Some(delivered_ms.ok_or(setback.unwrap_or(Setback::Refused)))
                }
                _ => None,
            })
        };
        let outcome = wait_for(TIMEOUT, outcome).await.ok().flatten();
        // A peer that was asked for a pause does reach the receiver.
        let is_good = matches!(outcome, Some(Ok(_) | Err(Setback::Throttled { .. })));
        attempts.good_relay = is_good.then_some(peer);
        attempts.failed_relays += usize::from(!is_good);
        outcome
    }

    /// That of a former leader would be outdated when its peer returns.
    pub(super) async fn withdraw_relay(&self, row: &Row<Receiver>) {
        if row.value.relay.is_some() && self.member.has_majority() == Some(true) {
            // The next look tries again.
            drop(self.agreed.update(&row.key, |it: &mut Receiver| it.relay = None).await);
        }
    }

    pub(super) async fn relay_if_asked(&self, row: &Row<Receiver>) {
        let Some(Relay::Asked { peer, news }) = &row.value.relay else { return };
        if peer != self.monitor.address.as_str() {
            return;
        }
        let Some(sample) = self.monitor.sample(TICK).await else { return };
        // This fails if the row is outdated, so a peer that lags sends no old message.
        let mut taken = row.clone();
        taken.value.relay = Some(Relay::Taken);
        if self.agreed.commit(vec![taken.save()]).await.is_err() {
            return;
        }
        let sent =
            self.send_at(now_ms(), &row.key, Severity::of(&sample.problems), news.clone()).await;
        let (delivered_ms, setback) = (sent.clone().ok(), sent.err().map(|it| it.setback));
        let finish = |it: &mut Receiver| {
            if matches!(it.relay, Some(Relay::Taken)) {
                it.relay = Some(Relay::Done { delivered_ms, setback });
            }
        };
        // If this fails, the leader repeats the message.
        drop(self.agreed.update(&row.key, finish).await);
    }
}

fn host(address: &str) -> Option<&str> {
    address.rsplit_once(':').map(|(host, _)| host)
}
