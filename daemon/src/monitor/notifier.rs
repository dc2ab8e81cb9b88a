//! Sends notifications. That is the leader's job. Without a majority, it falls to the daemon with the lowest ID among those that
//! still reach each other, which keeps in memory what it has sent until the metadata takes it.

mod relay;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use torus_backup::{Row, Tables};
use torus_base::{Panic, Run, Worker, WorkerError, catch_panic};
use torus_client::clock::now_ms;
use torus_client::cluster::STATUS_TIMEOUT;
use torus_client::notify::delivery::{DeliveryState, News, PendingAlerts};
use torus_client::notify::{Channel, Message, Receiver, Sent};
use torus_client::status::problems::{Problem, ProblemCode, Severity};
use torus_client::status::state::State;
use torus_metadata::{Client, FeatureLevel, Observer, Queries, Revision};

use super::Monitor;
use super::sample::Sample;

const TICK: Duration = Duration::from_secs(1);
/// The time between two looks at the cluster.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
/// The time between two heartbeats, and between two reminders.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a message was not delivered. It doubles with each failure, as the receiver may only fail to confirm.
const RETRY: Duration = Duration::from_secs(30);
const RETRY_MAX: Duration = Duration::from_secs(15 * 60);

const NO_SECRET: &str = "backups of the metadata have no secrets, so repeat 'torusctl notify add'";

struct Notifier {
    monitor: Arc<Monitor>,
    member: Observer,
    /// What this member knows, with or without a majority.
    local: Tables,
    agreed: Tables,
    programs: PathBuf,
    started: Instant,
}

/// What this daemon has in memory about a receiver.
#[derive(Default)]
struct Outbox {
    pending: PendingAlerts,
    /// The time of the last failure, and the pause after it.
    failed: Option<(Instant, Duration)>,
    /// The delivery state before and after the messages that the metadata does not know of.
    unsaved: Option<(DeliveryState, DeliveryState)>,
    /// How the last attempt has ended, until the metadata knows.
    outcome: Option<Result<u64, String>>,
    /// What was delivered, until the metadata knows.
    sent: Vec<Sent>,
    has_tested: bool,
    last_message: Option<Instant>,
    last_heartbeat: Option<Instant>,
    /// Decides which peer is asked next.
    failed_relays: usize,
    /// The peer that has delivered the last relayed message.
    good_relay: Option<String>,
}

/// What a run has seen of the cluster.
#[derive(Clone)]
enum Look {
    Skipped,
    OffDuty,
    At(Arc<Sample>),
}

/// The worker. Each receiver is served by a task, so a slow one misses some runs, and delays no other.
struct Receivers {
    notifier: Rc<Notifier>,
    stored: (Revision, BTreeMap<String, Row<Receiver>>),
    /// One is locked while its receiver is served.
    outboxes: BTreeMap<String, Arc<Mutex<Outbox>>>,
    tasks: JoinSet<Result<(), Panic>>,
    /// The last panic of a task. It fails the runs for a while, as most tasks have nothing to send.
    panic: Option<(Instant, Panic)>,
    next_look: Instant,
}

/// Needs a `LocalSet`.
pub(super) async fn run(monitor: Arc<Monitor>, client: Option<Client>, programs: PathBuf) {
    let Some((member, client)) = monitor.member.clone().zip(client) else { return };
    let [local, agreed] =
        [client.stale(), client].map(|it| Tables(Arc::new(it.with_deadline(STATUS_TIMEOUT))));
    let (workers, started) = (monitor.storage.workers.clone(), Instant::now());
    let notifier = Rc::new(Notifier { monitor, member, local, agreed, programs, started });
    let (stored, outboxes, tasks) = Default::default();
    let receivers =
        Receivers { notifier, stored, outboxes, tasks, panic: None, next_look: started };
    workers.drive(receivers).await;
}

impl Worker for Receivers {
    fn name(&self) -> &'static str {
        "notifications"
    }

    async fn wait(&mut self) {
        sleep(TICK).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        let idle = self.idle().await;
        let mut look = Look::Skipped;
        if !idle.is_empty() && (run.is_requested() || self.next_look <= Instant::now()) {
            self.next_look = Instant::now() + LOOK_INTERVAL;
            look = self.notifier.look_if_on_duty().await.map_or(Look::OffDuty, Look::At);
        }
        for (row, outbox) in idle {
            let (notifier, look) = (Rc::clone(&self.notifier), look.clone());
            self.tasks
                .spawn_local(async move { catch_panic(notifier.serve(row, outbox, look)).await });
        }
        while let Some(ended) = match run.is_requested() {
            true => self.tasks.join_next().await,
            false => self.tasks.try_join_next(),
        } {
            if let Err(panic) = ended? {
                self.panic = Some((Instant::now(), panic));
            }
        }
        let failing = self.stored.1.values().find(|it| it.value.failure.is_some());
        match (&self.panic, failing) {
            (Some((at, panic)), _) if at.elapsed() < RETRY => Err(panic.clone().into()),
            (_, Some(Row { key, .. })) => Err(WorkerError::Postponed(format!(
                "messages do not reach {key}; see 'torusctl notify list'"
            ))),
            _ => Ok(()),
        }
    }
}

impl Receivers {
    /// The receivers that are not being served.
    async fn idle(&mut self) -> Vec<(Row<Receiver>, OwnedMutexGuard<Outbox>)> {
        let Self { notifier, stored, outboxes, .. } = self;
        if notifier.member.level() < FeatureLevel::NOTIFICATIONS || notifier.member.is_removed() {
            return Vec::new();
        }
        // The rows may lack what these save meanwhile.
        let busy: Vec<_> = outboxes
            .iter()
            .filter(|(_, it)| it.try_lock().is_err())
            .map(|(name, _)| name.clone())
            .collect();
        // While they cannot be read, those that are known must still hear of problems.
        if let Err(error) = notifier.local.refresh(stored).await {
            tracing::warn!(%error, "cannot read the receivers of notifications");
        }
        let (_, rows) = stored;
        outboxes.retain(|name, _| rows.contains_key(name));
        let with_outbox = |row: &Row<Receiver>| {
            let outbox = Arc::clone(outboxes.entry(row.key.clone()).or_default());
            Some((row.clone(), outbox.try_lock_owned().ok()?))
        };
        rows.values().filter(|row| !busy.contains(&row.key)).filter_map(with_outbox).collect()
    }
}

impl Notifier {
    async fn serve(&self, row: Row<Receiver>, mut outbox: OwnedMutexGuard<Outbox>, look: Look) {
        self.relay_if_asked(&row).await;
        self.test_if_asked(&row, &mut outbox).await;
        // The next message must not replace the outcome of a test.
        match look {
            Look::At(sample) if !outbox.has_tested || self.member.has_majority() != Some(true) => {
                self.withdraw_relay(&row).await;
                if let Some(channel) = self.channel(&row).await {
                    self.beat(&row.key, &channel, &mut outbox);
                    self.tell(&row, &channel, &mut outbox, &sample).await;
                }
            }
            Look::OffDuty => outbox.pending.note(&[], false, self.uptime_ms(), row.value.after_ms),
            Look::At(_) | Look::Skipped => {}
        }
        self.save(&row.key, &mut outbox).await;
    }

    fn uptime_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    async fn look_if_on_duty(&self) -> Option<Arc<Sample>> {
        let has_majority = self.member.has_majority()?;
        if has_majority && !self.member.is_leader() {
            return None;
        }
        let sample = self.monitor.sample(TICK).await?;
        let members = sample.overview.iter().flat_map(|it| &it.group.members);
        let first = members.filter(|it| it.state == State::Up).min_by_key(|it| it.id);
        // If the others have a majority, their leader reports this daemon.
        let is_led = sample.overview.as_ref().is_some_and(|it| !it.is_old);
        (has_majority
            || (!is_led && first.is_none_or(|it| it.address == self.monitor.address.as_str())))
        .then_some(sample)
    }

    /// Sends a heartbeat if one is due. It has a task of its own, so that a slow service delays no message.
    fn beat(&self, name: &str, channel: &Channel, outbox: &mut Outbox) {
        if !is_due(outbox.last_heartbeat) || !self.member.is_in_contact() {
            return;
        }
        outbox.last_heartbeat = Some(Instant::now());
        let (receiver, channel) = (name.to_owned(), channel.clone());
        tokio::task::spawn_local(async move {
            if let Err(error) = channel.send_heartbeat().await {
                tracing::warn!(receiver, "{error}");
            }
        });
    }

    async fn tell(
        &self,
        row: &Row<Receiver>,
        channel: &Channel,
        outbox: &mut Outbox,
        sample: &Sample,
    ) {
        let is_complete =
            sample.overview.as_ref().is_some_and(|it| !it.is_old && it.store.is_some());

        // A receiver would hear of its own failure only when that is over.
        let is_own = |it: &Problem| it.code == ProblemCode::NotifyFailing && it.subject == row.key;
        let problems: Vec<_> = sample.problems.iter().filter(|it| !is_own(it)).cloned().collect();
        outbox.pending.severity = channel.severity();
        if let Some(store) = sample.store() {
            // Without a majority, maintenance stays in the metadata after its end.
            let hosts = store.metadata.maintenance.iter().filter(|(_, end)| **end > sample.at_ms);
            outbox.pending.silenced = hosts.map(|(host, _)| host.clone()).collect();
        }
        outbox.pending.note(&problems, is_complete, self.uptime_ms(), row.value.after_ms);
        if outbox.failed.is_some_and(|(at, pause)| at.elapsed() < pause) {
            return;
        }
        let stored = &row.value.ledger;
        let (before, mut told) =
            outbox.unsaved.clone().unwrap_or_else(|| (stored.clone(), stored.clone()));
        told.note_easing(&outbox.pending);
        if told != before {
            outbox.unsaved = Some((before.clone(), told.clone()));
        }
        let mut next = told.next(&outbox.pending, now_ms());
        if next.is_none() && channel.needs_reminders() && is_due(outbox.last_message) {
            next = told.reminder(&outbox.pending).zip(Some(told));
        }
        let Some((news, after)) = next else { return };
        outbox.last_message = Some(Instant::now());
        // Reminders would push out the news.
        let headline = (!news.began.is_empty() || !news.ended.is_empty()).then(|| news.headline());
        let outcome = match self.send(&row.key, Severity::of(&problems), news.clone()).await {
            Err(why) => self.relay(&row.key, outbox, sample, news).await.ok_or(why),
            delivered => delivered,
        };
        match outcome {
            Ok(at_ms) => {
                outbox.sent.extend(headline.map(|headline| Sent { at_ms, headline }));
                (outbox.unsaved, outbox.failed) = (Some((before, after)), None);
            }
            Err(_) => {
                let pause = outbox.failed.map_or(RETRY, |(_, last)| RETRY_MAX.min(2 * last));
                outbox.failed = Some((Instant::now(), pause));
            }
        }
        outbox.outcome = Some(outcome);
    }

    /// Reads the channel of a receiver. Its loss is recorded, as that would otherwise show only with the next problem.
    async fn channel(&self, row: &Row<Receiver>) -> Option<Channel> {
        match self.local.get::<Channel>(&Channel::key(&row.key)).await {
            Ok(Some(channel)) => return Some(channel.value),
            Ok(None) if row.value.lacks_secret => {}
            Ok(None) => {
                let failure = Some(NO_SECRET.to_owned());
                let value = Receiver { lacks_secret: true, failure, ..row.value.clone() };
                // The next look tries again.
                drop(self.agreed.commit(vec![Row { value, ..row.clone() }.save()]).await);
            }
            Err(error) => tracing::warn!(receiver = row.key, %error, "cannot read the channel"),
        }
        None
    }

    async fn test_if_asked(&self, row: &Row<Receiver>, outbox: &mut Outbox) {
        if row.value.tester.as_deref() == Some(self.monitor.address.as_str())
            && !outbox.has_tested
            && let Some(sample) = self.monitor.sample(TICK).await
        {
            let (news, severity) = (News::default(), Severity::of(&sample.problems));
            let (headline, outcome) = (news.headline(), self.send(&row.key, severity, news).await);
            outbox.sent.extend(outcome.clone().map(|at_ms| Sent { at_ms, headline }));
            (outbox.outcome, outbox.has_tested, outbox.failed) = (Some(outcome), true, None);
        }
    }

    /// Returns the time of the delivery.
    async fn send(&self, name: &str, severity: Severity, news: News) -> Result<u64, String> {
        let sender = self.monitor.address.as_str();
        let sending = async {
            let channel =
                self.local.get::<Channel>(&Channel::key(name)).await.map_err(|it| it.line())?;
            let channel = channel.ok_or(NO_SECRET)?;
            let (cluster, cluster_name) = self
                .local
                .0
                .cluster_name()
                .await
                .map_err(|it| it.to_string())?
                .ok_or("there is no cluster")?;
            let message = Message::named(cluster, cluster_name, sender, now_ms(), severity, news);
            channel.value.send(&message, &self.programs).await?;
            tracing::info!(receiver = name, subject = message.subject, "sent a notification");
            Ok(message.at_ms)
        };
        sending.await.map_err(|error: String| {
            tracing::warn!(receiver = name, error, "cannot send a notification");
            format!("the peer at {sender} cannot send: {error}")
        })
    }

    async fn save(&self, name: &str, outbox: &mut Outbox) {
        let is_saved = outbox.outcome.is_none() && outbox.unsaved.is_none();
        if is_saved || self.member.has_majority() != Some(true) {
            return;
        }
        let change = |receiver: &mut Receiver| {
            if let Some((before, after)) = &outbox.unsaved {
                receiver.ledger.merge(before, after);
            }
            if !outbox.has_tested {
                receiver.relay = None;
            }
            receiver.remember(&outbox.sent);
            let Some(outcome) = &outbox.outcome else { return };
            receiver.failure = outcome.clone().err();
            receiver.delivered_ms = outcome.clone().ok().or(receiver.delivered_ms);
            receiver.tester.take_if(|it| outbox.has_tested && it == self.monitor.address.as_str());
        };
        match self.agreed.update(name, change).await {
            Ok(()) => {
                (outbox.unsaved, outbox.outcome, outbox.has_tested) = (None, None, false);
                outbox.sent.clear();
            }
            Err(error) => tracing::debug!(%error, "cannot record a notification yet"),
        }
    }
}

fn is_due(last: Option<Instant>) -> bool {
    last.is_none_or(|at| at.elapsed() >= REPEAT_INTERVAL)
}
