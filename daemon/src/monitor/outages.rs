//! Reports afterwards that the whole cluster was down, as after a power cut.
//!
//! While a daemon reaches a majority, it updates the modification time of the empty file `metadata/contact`. That needs no
//! commit and no sync. When it first reaches one after a start, it asks the others since when they have. If none did before
//! that start, the cluster was down. The leader reports it: it has all commits, so it was among the last to stop.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::future::join_all;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use torus_backup::Tables;
use torus_base::{Run, Worker, WorkerError};
use torus_client::clock::{now_ms, span, utc};
use torus_client::notify::Receiver;
use torus_client::notify::delivery::Entry;
use torus_client::status::group::{MemberProbe, probe};
use torus_client::status::problems::Severity;
use torus_metadata::{
    AdminClient, Client, Command, FeatureLevel, Incident, MetadataService, Observer, Queries,
};

use super::Monitor;
use crate::metadata_disk::METADATA_DIR;

const KIND: &str = "outage";
const TICK: Duration = Duration::from_secs(1);
/// The time between two updates of the file. An outage can seem longer by as much.
const INTERVAL: Duration = Duration::from_secs(30);
/// For so long, a follower reports the outage if it becomes the leader and the first one has not.
const STANDBY: Duration = Duration::from_secs(90);

struct Outages {
    member: Observer,
    client: Client,
    address: String,
    file: PathBuf,
    started: Instant,
    /// When this daemon found out whether its start has ended an outage.
    checked: Option<Instant>,
    unreported: Option<Outage>,
}

#[derive(Clone, Copy)]
struct Outage {
    from_ms: u64,
    until_ms: u64,
}

pub(super) async fn run(monitor: &Monitor, client: Option<Client>, data_dir: &Path) {
    let Some((member, client)) = monitor.member.clone().zip(client) else { return };
    let file = data_dir.join(METADATA_DIR).join("contact");
    let outages = Outages {
        member,
        client,
        address: monitor.address.to_string(),
        file,
        started: Instant::now(),
        checked: None,
        unreported: None,
    };
    monitor.storage.workers.drive(outages).await;
}

impl Worker for Outages {
    fn name(&self) -> &'static str {
        "outages"
    }

    async fn wait(&mut self) {
        sleep(if self.checked.is_some() { INTERVAL } else { TICK }).await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        if !self.member.is_in_contact() {
            return Err(WorkerError::postponed("this peer reaches no majority"));
        }
        // After a downgrade, nothing would update the file.
        if self.member.level() < FeatureLevel::ALERTING {
            return Err(WorkerError::until_upgraded());
        }
        if self.checked.is_none() {
            self.unreported = self.find().await?;
        }
        let checked = *self.checked.get_or_insert_with(Instant::now);
        match self.unreported {
            Some(outage) if self.member.is_leader() => {
                self.report(outage).await?;
                self.unreported = None;
            }
            Some(_) if checked.elapsed() > STANDBY => self.unreported = None,
            _ => {}
        }
        let file = self.file.clone();
        Ok(spawn_blocking(move || touch(&file)).await??)
    }
}

impl Outages {
    async fn find(&self) -> Result<Option<Outage>, WorkerError> {
        let modified = match fs::metadata(&self.file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            found => found?.modified()?,
        };
        let from_ms =
            modified.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis().try_into()?;
        let until_ms = now_ms();
        let members = self.client.group().await?.members;
        let has_stayed_up =
            async |address: &str| match probe(AdminClient::own_status(address)).await {
                MemberProbe::Member(status) => {
                    let age = status.first_contact_age_ms.map(Duration::from_millis);
                    age.is_none_or(|age| age > self.started.elapsed())
                }
                _ => false,
            };
        let others = members.iter().filter(|member| member.address != self.address);
        let answers = join_all(others.map(|member| has_stayed_up(&member.address))).await;
        Ok((!answers.contains(&true)).then_some(Outage { from_ms, until_ms }))
    }

    async fn report(&self, outage: Outage) -> Result<(), WorkerError> {
        let events = self.client.incidents(0).await?;
        // The first leader may have reported it.
        let uptime_ms = self.started.elapsed().as_millis().try_into()?;
        let since_start = now_ms().saturating_sub(uptime_ms)..=now_ms();
        if events.iter().any(|(_, event)| event.kind == KIND && since_start.contains(&event.at_ms))
        {
            return Ok(());
        }
        let message = outage.describe();
        let entry =
            Entry::new(KIND.into(), utc(outage.from_ms), Severity::Critical, message.clone());
        let announce = |receiver: &mut Receiver| {
            if outage.length_ms().is_none_or(|ms| ms >= receiver.after_ms) {
                receiver.ledger.announce(entry.clone());
            }
        };
        let tables = Tables(Arc::new(self.client.clone()));
        for receiver in tables.all::<Receiver>().await? {
            tables.update(&receiver.key, announce).await?;
        }
        tracing::info!(event = KIND, "{message}");
        let event = Incident {
            at_ms: outage.until_ms,
            kind: KIND.into(),
            subject: "cluster".into(),
            message,
        };
        self.client.execute(Command::RecordIncident(event)).await?;
        Ok(())
    }
}

/// After a shutdown the time is exact, so that a quick restart sends no message.
impl Drop for Outages {
    fn drop(&mut self) {
        if self.checked.is_some()
            && self.member.is_in_contact()
            && let Err(error) = touch(&self.file)
        {
            tracing::warn!(%error, "cannot record the time of the shutdown");
        }
    }
}

fn touch(file: &Path) -> io::Result<()> {
    File::create(file)?.set_modified(UNIX_EPOCH + Duration::from_millis(now_ms()))
}

impl Outage {
    /// `None` if the clock has gone back.
    fn length_ms(self) -> Option<u64> {
        self.until_ms.checked_sub(self.from_ms)
    }

    fn describe(self) -> String {
        let length = match self.length_ms() {
            Some(ms) => format!("up to {}", span(ms.next_multiple_of(1000))),
            None => "an unknown time, as the clock has gone back".to_owned(),
        };
        format!(
            "the whole cluster was down for {length}: it was last seen running at {}, and was \
             back at {}; unless that was planned, check the power supply of the hosts",
            utc(self.from_ms),
            utc(self.until_ms)
        )
    }
}
