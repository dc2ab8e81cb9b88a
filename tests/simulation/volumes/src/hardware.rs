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

/// For each host, with the time until which its link is busy for each pair of hosts.
#[derive(Default)]
pub(crate) struct Hardware(Mutex<BTreeMap<Host, (Slowness, Flows)>>);

type Flows = BTreeMap<(Host, Host), Instant>;

impl Hardware {
    pub(crate) fn set(&self, host: Host, slowness: Slowness) {
        self.0.lock().expect("no panic").insert(host, (slowness, Flows::new()));
    }

    pub(crate) async fn use_disk(&self, host: Host, is_read: bool) {
        let found = self.0.lock().expect("no panic").get(&host).map(|it| it.0);
        if let Some(it) = found {
            let hang = it.hangs_until.map_or(Duration::ZERO, |end| end - Instant::now());
            sleep(hang + if is_read { it.read } else { it.sync }).await;
        }
    }

    /// How long the links at both ends take for a message from one host to the other. Connections share a link evenly.
    pub(crate) fn carry(&self, (one, other): (Host, Host), bytes: usize) -> Duration {
        let (mut hosts, now) = (self.0.lock().expect("no panic"), Instant::now());
        let time = |host| {
            let (it, flows) = hosts.get_mut(&host)?;
            flows.retain(|_, until| now < *until);
            let sharing = 1 + flows.keys().filter(|flow| **flow != (one, other)).count();
            let busy_until = flows.entry((one, other)).or_insert(now);
            *busy_until += it.per_kibibyte * u32::try_from((sharing * bytes) >> 10).ok()?;
            Some(*busy_until - now + it.distance)
        };
        [one, other].into_iter().filter_map(time).sum()
    }
}

pub(crate) fn request_bytes(request: &Request) -> usize {
    match request {
        Request::Append(append) => append.data.length(),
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
