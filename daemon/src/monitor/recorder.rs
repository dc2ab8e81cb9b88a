//! Records events: the leader those of the cluster and its history, and each daemon those of its store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use torus_backup::Tables;
use torus_base::{Run, Worker, WorkerError, poll_while};
use torus_client::clock::{now_ms, utc};
use torus_client::metadata::Daemon;
use torus_client::status::problems::ProblemCode;
use torus_client::status::trends::Room;
use torus_client::text::count;
use torus_metadata::{
    Client, Command, Error, Faults, FeatureLevel, Incident, MetadataService, Observer, PeerMap,
    Queries,
};

use super::Monitor;
use super::findings::Findings;
use super::history::{Historian, Look};
use super::sample::Sample;

const TICK: Duration = Duration::from_secs(1);
/// The time between two looks of the leader, and between two copies of its counters, unless the leader or a peer changes.
const INTERVAL: Duration = Duration::from_secs(10);
/// A look reads all volumes. So the time grows with each so many of them, up to a minute.
const VOLUMES_PER_INTERVAL: usize = 2000;

/// Whether this daemon leads, and the peers.
type LeaderAndPeers = (bool, Option<PeerMap>);

struct Recorder<'a> {
    monitor: &'a Monitor,
    metadata: &'a dyn MetadataService,
    /// `None` with `--dev`.
    client: Option<&'a Client>,
    /// What the last run has seen.
    seen: Option<LeaderAndPeers>,
    /// The last event of each subject, up to the one with the number `read`.
    known: BTreeMap<String, Incident>,
    read: u64,
    /// The damaged and the repaired copies that are recorded.
    damage: [u64; 2],
    well_since_ms: BTreeMap<String, u64>,
    historian: Historian,
}

pub(super) async fn run(monitor: &Monitor, client: Option<Client>) {
    // Recording may wait for the metadata throughout an outage.
    let watching = async {
        loop {
            sleep(TICK).await;
            if is_cut_off(monitor) {
                monitor.cut_off_ms.lock().get_or_insert_with(now_ms);
            }
        }
    };
    let recorder = Recorder {
        monitor,
        // Not the client of the view: the connections that it made here would end with this thread.
        metadata: client.as_ref().map_or(&**monitor.storage.view.service(), |it| it),
        client: client.as_ref(),
        seen: None,
        known: BTreeMap::new(),
        read: 0,
        damage: [0; 2],
        well_since_ms: BTreeMap::new(),
        historian: Historian::default(),
    };
    tokio::join!(watching, monitor.storage.workers.drive(recorder));
}

fn is_cut_off(monitor: &Monitor) -> bool {
    monitor.member.as_ref().and_then(Observer::has_majority) == Some(false)
}

impl Worker for Recorder<'_> {
    fn name(&self) -> &'static str {
        "events"
    }

    async fn wait(&mut self) {
        let began = Instant::now();
        sleep(TICK).await;
        let volumes =
            self.monitor.storage.view.read().all.as_ref().map_or(0, |it| it.volumes.len());
        let intervals =
            u32::try_from(volumes / VOLUMES_PER_INTERVAL).unwrap_or(u32::MAX).clamp(1, 6);
        if intervals > 1 {
            // The allocator would keep what the copies of so many volumes have taken.
            torus_host::heap::trim();
        }
        poll_while(TICK, || {
            began.elapsed() < INTERVAL * intervals
                && self.seen == Some(self.leader_and_peers())
                && self.monitor.cut_off_ms.lock().is_none()
        })
        .await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        let (monitor, member) = (self.monitor, self.monitor.member.as_ref());
        if is_cut_off(monitor) {
            return Err(WorkerError::postponed("this daemon reaches no majority"));
        }
        if member.is_some_and(|it| it.level() < FeatureLevel::MONITORING) {
            return Err(WorkerError::until_upgraded());
        }
        let (is_leader, _) = *self.seen.insert(self.leader_and_peers());
        self.record_outage().await?;
        self.record_damage().await?;
        match member.zip(self.client).filter(|_| !is_leader) {
            Some((member, client)) => {
                self.well_since_ms.clear();
                self.historian = Historian::default();
                Ok(copy_activity(monitor, member, client).await?)
            }
            None => {
                // Not the monitor's sample, which would keep a copy of all volumes in memory.
                let sample = Sample::take(&monitor.address, None).await;
                self.record_findings(&sample).await?;
                self.record_sickness(&sample).await?;
                // What keeps it from being recorded, such as a full disk, is a problem of its own.
                self.record_history(&sample).await.map_err(|it| WorkerError::Postponed(it.line()))
            }
        }
    }
}

/// Only a voter can be the next leader.
async fn copy_activity(monitor: &Monitor, member: &Observer, client: &Client) -> Result<(), Error> {
    if votes(monitor, client).await? {
        member.remember(client.activity().await?);
    }
    Ok(())
}

async fn votes(monitor: &Monitor, client: &Client) -> Result<bool, Error> {
    let group = client.stale().group().await?;
    Ok(group.members.iter().any(|it| it.votes && it.address == monitor.address.as_str()))
}

impl Recorder<'_> {
    fn leader_and_peers(&self) -> LeaderAndPeers {
        let is_leader = self.monitor.member.as_ref().is_none_or(Observer::is_leader);
        (is_leader, self.monitor.storage.view.read().peers.clone())
    }

    async fn record_history(&mut self, sample: &Sample) -> Result<(), torus_backup::Error> {
        let service = match self.client {
            Some(client) => Arc::new(client.clone()),
            None => Arc::clone(self.monitor.storage.view.service()),
        };
        let confirmed = sample.overview.as_ref().filter(|it| !it.is_old).and(sample.store());
        let store = confirmed.filter(|it| it.metadata.level >= FeatureLevel::CONSOLE);
        let Some((store, activity)) = store.zip(sample.activity.as_deref()) else { return Ok(()) };
        let room = Room { free: store.peers.free.bytes, usable: store.usable() };
        let Sample { at_ms, problems, history, .. } = sample;
        let look = Look { at_ms: *at_ms, problems, activity, room, history };
        self.historian.record(&Tables(service), look).await
    }

    async fn record_findings(&mut self, sample: &Sample) -> Result<(), Error> {
        for (number, incident) in self.metadata.incidents(self.read).await? {
            self.known.insert(incident.subject.clone(), incident);
            self.read = number;
        }
        let mut findings = Findings { at_ms: now_ms(), known: &self.known, new: Vec::new() };
        if let Some(overview) = sample.overview.as_ref().filter(|it| !it.is_old)
            && let Some(store) = &overview.store
        {
            findings.of_group(&overview.group);
            findings.of_peers(store);
            findings.of_hardware(store, &sample.problems, &mut self.well_since_ms);
            findings.of_problems(&sample.problems, ProblemCode::DiskFailing, "disk-cleared");
            findings.of_problems(&sample.problems, ProblemCode::ClientLost, "client-cleared");
            findings.of_data(store);
            findings.of_schedules(store);
            findings.of_certificates(&overview.group);
            findings.of_credentials(&store.credentials);
        }
        for incident in findings.new {
            self.record(incident).await?;
        }
        Ok(())
    }

    /// A disk cannot judge itself: it is slow only in comparison with others.
    async fn record_sickness(&self, sample: &Sample) -> Result<(), Error> {
        let store = sample.overview.as_ref().filter(|it| !it.is_old).and(sample.store());
        let Some(store) = store.filter(|it| it.metadata.level >= FeatureLevel::FAULTS) else {
            return Ok(());
        };
        let (now_ms, sick) = (sample.at_ms, Faults::sick_at(sample.at_ms));
        let codes = [ProblemCode::DiskSlow, ProblemCode::StoreFailed];
        let problems = sample.problems.iter().filter(|it| codes.contains(&it.code));
        let subjects: Vec<_> = problems.map(|it| &it.subject).collect();
        for peer in &store.metadata.peers {
            let log = peer.faults.clone().unwrap_or_default();
            if subjects.contains(&&Daemon::from(peer).handle()) && log.with(sick, now_ms) != log {
                self.metadata.execute(Command::RecordFaults(peer.id, sick, now_ms)).await?;
            }
        }
        Ok(())
    }

    /// Nothing can be recorded during an outage, and the next leader may have been down. So each voter records its own.
    async fn record_outage(&self) -> Result<(), Error> {
        let Some((at_ms, client)) = self.monitor.cut_off_ms.lock().zip(self.client) else {
            return Ok(());
        };
        if votes(self.monitor, client).await? {
            let address = &self.monitor.address;
            let message = format!(
                "the daemon at {address} could not reach most other hosts until {}; that loses no data",
                utc(now_ms())
            );
            let (kind, subject) = ("majority-lost".to_owned(), format!("member at {address}"));
            self.record(Incident { at_ms, kind, subject, message }).await?;
        }
        *self.monitor.cut_off_ms.lock() = None;
        Ok(())
    }

    async fn record_damage(&mut self) -> Result<(), Error> {
        let Some(counters) = self.monitor.storage.server().map(|it| *it.service().counters())
        else {
            return Ok(());
        };
        let address = &self.monitor.address;
        for (at, (verb, total)) in
            [("found", counters.damaged), ("repaired", counters.repaired)].into_iter().enumerate()
        {
            if total > self.damage[at] {
                let copies = count(total - self.damage[at], "damaged copy");
                let message = format!("the daemon at {address} has {verb} {copies}");
                let (kind, subject) = (format!("damage-{verb}"), format!("disk at {address}"));
                self.record(Incident { at_ms: now_ms(), kind, subject, message }).await?;
                self.damage[at] = total;
            }
        }
        Ok(())
    }

    async fn record(&self, incident: Incident) -> Result<(), Error> {
        self.metadata.execute(Command::RecordIncident(incident.clone())).await?;
        tracing::info!(event = incident.kind, subject = incident.subject, "{}", incident.message);
        Ok(())
    }
}
