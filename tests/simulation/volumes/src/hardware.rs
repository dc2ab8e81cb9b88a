//! Disks and links that are slower than usual.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use torus_distributor::{Request, Response};

use super::network::Host;

/// What the disk and the link of a host add to their usual times.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Slowness {
    pub(crate) read: Duration,
    pub(crate) sync: Duration,
    pub(crate) hangs_until: Option<Instant>,
    /// In each direction.
    pub(crate) distance: Duration,
    pub(crate) per_kibibyte: Duration,
}

#[derive(Default)]
pub(crate) struct Hardware(Mutex<BTreeMap<Host, (Slowness, Link)>>);

/// The link of a host. Connections share it evenly, and it is never idle while one of them has data.
#[derive(Default)]
struct Link {
    /// Until when it is busy for each pair of hosts.
    flows: BTreeMap<(Host, Host), Instant>,
    /// When it will have carried all that was sent.
    drained: Option<Instant>,
}

impl Link {
    /// How long a message takes that would take `alone` on an idle link.
    fn carry(&mut self, flow: (Host, Host), alone: Duration, now: Instant) -> Duration {
        self.flows.retain(|_, until| now < *until);
        let drained = *self.drained.insert(self.drained.unwrap_or(now).max(now) + alone);
        let others = self.flows.keys().filter(|it| **it != flow).map(|_| alone).sum::<Duration>();
        let until = self.flows.entry(flow).or_insert(now);
        *until = drained.min(*until + alone + others);
        *until - now
    }
}

impl Hardware {
    pub(crate) fn set(&self, host: Host, slowness: Slowness) {
        self.0.lock().expect("no panic").insert(host, (slowness, Link::default()));
    }

    pub(crate) async fn use_disk(&self, host: Host, is_read: bool) {
        let found = self.0.lock().expect("no panic").get(&host).map(|it| it.0);
        if let Some(it) = found {
            let hang = it.hangs_until.map_or(Duration::ZERO, |end| end - Instant::now());
            sleep(hang + if is_read { it.read } else { it.sync }).await;
        }
    }

    /// How long the links at both ends take for a message from one host to the other.
    pub(crate) fn carry(&self, (one, other): (Host, Host), bytes: usize) -> Duration {
        let (mut hosts, now) = (self.0.lock().expect("no panic"), Instant::now());
        let time = |host| {
            let (it, link) = hosts.get_mut(&host)?;
            let alone = it.per_kibibyte * u32::try_from(bytes >> 10).ok()?;
            Some(link.carry((one, other), alone, now) + it.distance)
        };
        [one, other].into_iter().filter_map(time).sum()
    }
}

pub(crate) fn request_bytes(request: &Request) -> usize {
    match request {
        Request::Append(append) => append.data.length(),
        Request::Relay(relay) => relay.append.data.length(),
        Request::Put { data, .. } => data.len(),
        Request::Probe { .. } => 32 << 10,
        _ => 0,
    }
}

pub(crate) fn response_bytes(response: &Response) -> usize {
    match response {
        Response::Data(data) | Response::Fetched(Some((_, data))) => data.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_gets_its_share_of_a_link_and_then_all_of_it() {
        let (mut link, now, second) = (Link::default(), Instant::now(), Duration::from_secs(1));
        let mut send = |to, seconds| link.carry((Host(0), Host(to)), second * seconds, now);
        assert_eq!(send(1, 10), 10 * second);
        assert_eq!(send(2, 1), 2 * second, "it does not wait for the other flow");
        assert_eq!(send(2, 29), 40 * second, "it is alone after 20 s");
    }
}
