//! Passes a message that the leader cannot deliver to another peer, through the record of its receiver.

use std::time::Duration;

use torus_backup::Row;
use torus_client::cluster::wait_for;
use torus_client::notify::delivery::News;
use torus_client::notify::{Receiver, Relay};
use torus_client::status::problems::Severity;
use torus_client::status::state::State;

use super::{Notifier, Outbox, Sample, TICK};

/// For the peer to notice, to look at the cluster, and to send.
const TIMEOUT: Duration = Duration::from_secs(35);

impl Notifier {
    /// Asks one peer, and after a failure the next. Returns the time of the delivery.
    pub(super) async fn relay(
        &self,
        name: &str,
        outbox: &mut Outbox,
        sample: &Sample,
        news: News,
    ) -> Option<u64> {
        let own = self.monitor.address.as_str();
        let members = &sample.overview.as_ref().filter(|it| !it.is_old)?.group.members;
        let mut others: Vec<_> = members
            .iter()
            .filter(|it| it.state == State::Up && it.address != own)
            .map(|it| &it.address)
            .collect();
        others.sort_by_key(|address| host(address) == host(own));
        let next = others[outbox.failed_relays.checked_rem(others.len())?];
        let peer = outbox
            .good_relay
            .take()
            .filter(|it| others.contains(&it))
            .unwrap_or_else(|| next.clone());
        let asked = Relay::Asked { peer: peer.clone(), news };
        self.agreed.update(name, |it: &mut Receiver| it.relay = Some(asked.clone())).await.ok()?;
        let outcome = async || {
            Ok(match self.local.get::<Receiver>(name).await?.and_then(|it| it.value.relay) {
                Some(Relay::Done { delivered_ms }) => Some(delivered_ms),
                _ => None,
            })
        };
        let delivered_ms = wait_for(TIMEOUT, outcome).await.ok().flatten().flatten();
        outbox.good_relay = delivered_ms.and(Some(peer));
        outbox.failed_relays += usize::from(delivered_ms.is_none());
        delivered_ms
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
        let delivered_ms =
            self.send(&row.key, Severity::of(&sample.problems), news.clone()).await.ok();
        let finish = |it: &mut Receiver| {
            if matches!(it.relay, Some(Relay::Taken)) {
                it.relay = Some(Relay::Done { delivered_ms });
            }
        };
        // If this fails, the leader repeats the message.
        drop(self.agreed.update(&row.key, finish).await);
    }
}

fn host(address: &str) -> Option<&str> {
    address.rsplit_once(':').map(|(host, _)| host)
}
