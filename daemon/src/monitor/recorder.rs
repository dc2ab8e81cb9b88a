//! Records events: the leader those of the cluster, and each daemon those of its store.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use torus_client::clock::{now_ms, utc};
use torus_client::text::count;
use torus_metadata::{
    Client, Command, Error, FeatureLevel, Incident, MetadataService, Observer, Queries,
};

use super::Monitor;
use super::findings::Findings;

const TICK: Duration = Duration::from_secs(1);
/// Ticks between two looks of the leader, and between two copies of its counters.
const TICKS: u64 = 10;

struct Recorder<'a> {
    monitor: &'a Monitor,
    metadata: &'a dyn MetadataService,
    /// The last event of each subject, up to the one with the number `read`.
    known: BTreeMap<String, Incident>,
    read: u64,
    /// The damaged and the repaired copies that are recorded.
    damage: [u64; 2],
    /// Since when this daemon has had no majority, until that is recorded.
    cut_off_ms: &'a Mutex<Option<u64>>,
}

pub(super) async fn run(monitor: &Monitor, client: Option<Client>) {
    let cut_off_ms = Mutex::new(None);
    // Recording may wait for the metadata throughout an outage.
    let watching = async {
        loop {
            sleep(TICK).await;
            if is_cut_off(monitor) {
                cut_off_ms.lock().get_or_insert_with(now_ms);
            }
        }
    };
    tokio::join!(watching, keep_recording(monitor, client, &cut_off_ms));
}

fn is_cut_off(monitor: &Monitor) -> bool {
    monitor.member.as_ref().and_then(Observer::has_majority) == Some(false)
}

async fn keep_recording(
    monitor: &Monitor,
    client: Option<Client>,
    cut_off_ms: &Mutex<Option<u64>>,
) {
    // Not the client of the view: the connections that it made here would end with this thread.
    let metadata = client.as_ref().map_or(&**monitor.storage.view.service(), |it| it);
    let mut recorder =
        Recorder { monitor, metadata, known: BTreeMap::new(), read: 0, damage: [0; 2], cut_off_ms };
    let (member, mut last) = (monitor.member.as_ref(), None);
    for tick in 0_u64.. {
        sleep(TICK).await;
        if is_cut_off(monitor) || member.is_some_and(|it| it.level() < FeatureLevel::MONITORING) {
            continue;
        }
        let is_leader = member.is_none_or(Observer::is_leader);
        let now = Some((is_leader, monitor.storage.view.read().peers.clone()));
        if now == last && tick % TICKS > 0 && cut_off_ms.lock().is_none() {
            continue;
        }
        last = now;
        let step = async {
            recorder.record_outage(client.as_ref()).await?;
            recorder.record_damage().await?;
            match member.zip(client.as_ref()).filter(|_| !is_leader) {
                Some((member, client)) => copy_activity(monitor, member, client).await,
                None => recorder.record_findings().await,
            }
        };
        if let Err(error) = step.await {
            tracing::debug!(%error, "cannot record events yet");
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
    async fn record_findings(&mut self) -> Result<(), Error> {
        let sample = self.monitor.sample(Duration::ZERO).await;
        for (number, incident) in self.metadata.incidents(self.read).await? {
            self.known.insert(incident.subject.clone(), incident);
            self.read = number;
        }
        let mut findings = Findings { at_ms: now_ms(), known: &self.known, new: Vec::new() };
        if let Some(sample) = sample
            && let Some(overview) = sample.overview.as_ref().filter(|it| !it.is_old)
            && let Some(store) = &overview.store
        {
            findings.of_group(&overview.group);
            findings.of_peers(store);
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

    /// Nothing can be recorded during an outage, and the next leader may have been down. So each voter records its own.
    async fn record_outage(&self, client: Option<&Client>) -> Result<(), Error> {
        let Some((at_ms, client)) = self.cut_off_ms.lock().zip(client) else { return Ok(()) };
        if votes(self.monitor, client).await? {
            let address = &self.monitor.address;
            let message =
                format!("the peer at {address} could not reach a majority until {}", utc(now_ms()));
            let (kind, subject) = ("majority-lost".to_owned(), format!("member at {address}"));
            self.record(Incident { at_ms, kind, subject, message }).await?;
        }
        *self.cut_off_ms.lock() = None;
        Ok(())
    }

    async fn record_damage(&mut self) -> Result<(), Error> {
        let Some(counters) = self.monitor.storage.server().map(|it| *it.keeper().counters()) else {
            return Ok(());
        };
        let address = &self.monitor.address;
        for (at, (verb, total)) in
            [("found", counters.damaged), ("repaired", counters.repaired)].into_iter().enumerate()
        {
            if total > self.damage[at] {
                let copies = count(total - self.damage[at], "damaged copy");
                let message = format!("the peer at {address} has {verb} {copies}");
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
