//! The worker that probes the paths to all other hosts, and reports to the leader. One daemon of each host does that.

mod echo;
mod history;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep_until};
use torus_base::{Run, Worker, WorkerError, chain};
use torus_blockstore::PeerId;
use torus_metadata_core::{FeatureLevel, Peer, Presence, Queries, Report, View, host_of};

use self::echo::Echo;
use self::history::History;
use crate::Identity;

/// The time from one round of probes to the next grows with the number of hosts.
const INTERVAL_PER_HOST: Duration = Duration::from_millis(100);
const INTERVAL_MIN: Duration = Duration::from_secs(2);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

pub struct PathProber {
    identity: Identity,
    host: String,
    view: View,
    /// The probed paths, by peer and address.
    paths: BTreeMap<(PeerId, String), (Echo, History)>,
    next: Instant,
    level: FeatureLevel,
}

impl PathProber {
    /// Creates the prober for the daemon at `address`.
    pub fn new(identity: Identity, address: &str, view: View) -> Self {
        view.start();
        let host = host_of(address).to_owned();
        let paths = BTreeMap::new();
        Self { identity, host, view, paths, next: Instant::now(), level: FeatureLevel(0) }
    }

    /// One peer of each other host; none if another daemon of this host probes.
    fn targets(&self) -> Vec<(PeerId, String)> {
        let peers = self.view.read().peers.clone().unwrap_or_default();
        let mut peers: Vec<&Peer> = peers.values().collect();
        // The last peer of each host represents it, so sort the present ones last.
        peers.sort_by_key(|it| matches!(it.presence, Presence::Present(_)));
        let mut hosts: BTreeMap<_, _> = peers.into_iter().map(|it| (it.host(), it)).collect();
        if hosts.remove(&*self.host).is_some_and(|it| it.id != self.identity.peer) {
            return Vec::new();
        }
        hosts.into_values().map(|it| (it.id, it.address.clone())).collect()
    }
}

impl Worker for PathProber {
    fn name(&self) -> &'static str {
        "network"
    }

    async fn wait(&mut self) {
        sleep_until(self.next).await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        let targets = self.targets();
        let interval =
            INTERVAL_PER_HOST.saturating_mul(targets.len().try_into().unwrap_or(u32::MAX));
        self.next = Instant::now() + interval.clamp(INTERVAL_MIN, INTERVAL_MAX);
        if targets.is_empty() && self.paths.is_empty() {
            return Ok(());
        }
        // Errors only postpone the run. After a failed run, the next probes would come late.
        let postponed = |error| WorkerError::Postponed(chain(&error));
        if self.level < FeatureLevel::SYMPTOMS {
            self.level = self.view.service().level().await.map_err(postponed)?;
            self.level
                .require(FeatureLevel::SYMPTOMS)
                .map_err(|_| WorkerError::until_upgraded())?;
        }
        self.paths.retain(|target, _| targets.contains(target));
        targets.into_iter().for_each(|target| _ = self.paths.entry(target).or_default());
        let cluster = self.identity.cluster;
        let probes = self.paths.iter_mut().map(|((peer, address), (echo, history))| async move {
            let finding = echo.probe(Identity { cluster, peer: *peer }, address).await;
            history.add(*peer, finding, Instant::now())
        });
        let paths = join_all(probes).await.into_iter().flatten().collect();
        let report = Report::Paths(self.identity.peer, paths);
        self.view.service().renew(None, Some(report)).await.map_err(postponed)
    }
}
