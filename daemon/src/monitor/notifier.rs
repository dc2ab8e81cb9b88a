//! Sends notifications. That is the leader's job. Without a majority, it falls to the daemon with the lowest ID among those that
//! still reach each other, which keeps in a file what it has sent until the metadata takes it.

mod relay;
mod spool;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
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
use torus_client::notify::delivery::News;
use torus_client::notify::outbox::{Courier, Outbox, Setback};
use torus_client::notify::{Channel, Message, Receiver, Sent, Undelivered};
use torus_client::status::problems::{Problem, ProblemCode, Severity};
use torus_client::status::state::State;
use torus_metadata::{Client, FeatureLevel, Observer, Queries, Revision};

use self::spool::Spool;
use super::Monitor;
use super::sample::Sample;

const TICK: Duration = Duration::from_secs(1);
/// The time between two looks at the cluster.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);
/// How long the panic of a task fails the runs.
const PANIC_TIME: Duration = Duration::from_secs(30);

const NO_SECRET: &str = "backups of the metadata have no secrets, so repeat 'torusctl notify add'";

struct Notifier {
    monitor: Arc<Monitor>,
    member: Observer,
    /// What this member knows, with or without a majority.
    local: Tables,
    agreed: Tables,
    programs: PathBuf,
    spool: Spool,
    started: Instant,
}

/// What this daemon has in memory about a receiver, besides its [`Outbox`].
#[derive(Default)]
struct Attempts {
    /// How the last one has ended, until the metadata knows.
    outcome: Option<Result<u64, String>>,
    /// What was delivered, until the metadata knows.
    sent: Vec<Sent>,
    has_tested: bool,
    last_heartbeat: Option<Instant>,
    /// Decides which peer is asked next.
    failed_relays: usize,
    /// The peer that has delivered the last relayed message.
    good_relay: Option<String>,
}

type Desk = (Outbox, Attempts);

/// Sends the messages that follow from one look at the cluster.
struct Round<'a> {
    notifier: &'a Notifier,
    receiver: &'a str,
    attempts: &'a mut Attempts,
    sample: &'a Sample,
    severity: Severity,
    /// Whether this daemon has failed, and another has succeeded.
    is_relayed: bool,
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
    outboxes: BTreeMap<String, Arc<Mutex<Desk>>>,
    tasks: JoinSet<Result<(), Panic>>,
    /// The last panic of a task. It fails the runs for a while, as most tasks have nothing to send.
    panic: Option<(Instant, Panic)>,
    next_look: Instant,
}

/// Needs a `LocalSet`.
pub(super) async fn run(
    monitor: Arc<Monitor>,
    client: Option<Client>,
    programs: PathBuf,
    data_dir: &Path,
) {
    let Some((member, client)) = monitor.member.clone().zip(client) else { return };
    let [local, agreed] =
        [client.stale(), client].map(|it| Tables(Arc::new(it.with_deadline(STATUS_TIMEOUT))));
    let (workers, started) = (monitor.storage.workers.clone(), Instant::now());
    let spool = Spool::open(data_dir);
    let notifier = Rc::new(Notifier { monitor, member, local, agreed, programs, spool, started });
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
            (Some((at, panic)), _) if at.elapsed() < PANIC_TIME => Err(panic.clone().into()),
            (_, Some(Row { key, .. })) => Err(WorkerError::Postponed(format!(
                "messages do not reach {key}; see 'torusctl notify list'"
            ))),
            _ => Ok(()),
        }
    }
}

impl Receivers {
    /// The receivers that are not being served.
    async fn idle(&mut self) -> Vec<(Row<Receiver>, OwnedMutexGuard<Desk>)> {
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
            let resume = || (Outbox::with(notifier.spool.get(&row.key)), Attempts::default());
            let desk = outboxes.entry(row.key.clone());
            let outbox = Arc::clone(desk.or_insert_with(|| Arc::new(Mutex::new(resume()))));
            Some((row.clone(), outbox.try_lock_owned().ok()?))
        };
        rows.values().filter(|row| !busy.contains(&row.key)).filter_map(with_outbox).collect()
    }
}

impl Notifier {
    async fn serve(&self, row: Row<Receiver>, mut desk: OwnedMutexGuard<Desk>, look: Look) {
        let (outbox, attempts) = &mut *desk;
        outbox.refresh(&row.value.ledger);
        self.relay_if_asked(&row).await;
        self.test_if_asked(&row, outbox, attempts).await;
        // The next message must not replace the outcome of a test.
        match look {
            Look::At(sample)
                if !attempts.has_tested || self.member.has_majority() != Some(true) =>
            {
                self.withdraw_relay(&row).await;
                if let Some(channel) = self.channel(&row, outbox).await {
                    self.beat(&row.key, &channel, attempts);
                    self.tell(&row, outbox, attempts, &sample).await;
                }
            }
            Look::OffDuty => outbox.pending.note(&[], false, self.uptime_ms(), row.value.after_ms),
            Look::At(_) | Look::Skipped => {}
        }
        self.save(&row.key, outbox, attempts).await;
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
    fn beat(&self, name: &str, channel: &Channel, attempts: &mut Attempts) {
        let is_due = attempts.last_heartbeat.is_none_or(|at| at.elapsed() >= HEARTBEAT_INTERVAL);
        if !is_due || !self.member.is_in_contact() {
            return;
        }
        attempts.last_heartbeat = Some(Instant::now());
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
        outbox: &mut Outbox,
        attempts: &mut Attempts,
        sample: &Sample,
    ) {
        let is_complete =
            sample.overview.as_ref().is_some_and(|it| !it.is_old && it.store.is_some());

        // A receiver would hear of its own failure only when that is over.
        let is_own = |it: &Problem| it.code == ProblemCode::NotifyFailing && it.subject == row.key;
        let problems: Vec<_> = sample.problems.iter().filter(|it| !is_own(it)).cloned().collect();
        if let Some(store) = sample.store() {
            // Without a majority, maintenance stays in the metadata after its end.
            let hosts = store.metadata.maintenance.iter().filter(|(_, end)| **end > sample.at_ms);
            outbox.pending.silenced = hosts.map(|(host, _)| host.clone()).collect();
            let id = || store.metadata.global.cluster.to_string();
            outbox.pending.cluster = Some(store.metadata.name.clone().unwrap_or_else(id));
        }
        outbox.pending.note(&problems, is_complete, self.uptime_ms(), row.value.after_ms);
        let (receiver, severity) = (&*row.key, Severity::of(&problems));
        let mut round =
            Round { notifier: self, receiver, attempts, sample, severity, is_relayed: false };
        outbox.tell(&mut round).await;
    }

    /// Reads the channel of a receiver. Its loss is recorded, as that would otherwise show only with the next problem.
    async fn channel(&self, row: &Row<Receiver>, outbox: &mut Outbox) -> Option<Channel> {
        match self.local.get::<Channel>(&Channel::key(&row.key)).await {
            Ok(Some(Row { value: channel, .. })) => {
                outbox.pending.severity = channel.severity();
                outbox.pending.takes_events = channel.takes_events();
                outbox.needs_reminders = channel.needs_reminders();
                return Some(channel);
            }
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

    async fn test_if_asked(
        &self,
        row: &Row<Receiver>,
        outbox: &mut Outbox,
        attempts: &mut Attempts,
    ) {
        if row.value.tester.as_deref() == Some(self.monitor.address.as_str())
            && !attempts.has_tested
            && let Some(sample) = self.monitor.sample(TICK).await
        {
            let (news, severity) = (News::default(), Severity::of(&sample.problems));
            self.channel(row, outbox).await;
            let (headline, at_ms) = (news.headline(), now_ms());
            let outcome = self.send_at(at_ms, &row.key, severity, news).await;
            outbox.note_test(at_ms, outcome.is_ok());
            attempts.sent.extend(outcome.is_ok().then_some(Sent { at_ms, headline }));
            (attempts.outcome, attempts.has_tested) = (Some(outcome.map_err(|it| it.why)), true);
        }
    }

    /// Returns the time of the delivery.
    async fn send_at(
        &self,
        at_ms: u64,
        name: &str,
        severity: Severity,
        news: News,
    ) -> Result<u64, Undelivered> {
        let sender = self.monitor.address.as_str();
        let sending = async {
            let channel =
                self.local.get::<Channel>(&Channel::key(name)).await.map_err(|it| it.line())?;
            let channel = channel.ok_or(NO_SECRET.to_owned())?;
            let (cluster, cluster_name) = self
                .local
                .0
                .cluster_name()
                .await
                .map_err(|it| it.to_string())?
                .ok_or("there is no cluster".to_owned())?;
            let message = Message::named(cluster, cluster_name, sender, at_ms, severity, news);
            channel.value.attempt(&message, &self.programs).await?;
            tracing::info!(receiver = name, subject = message.subject, "sent a notification");
            Ok(message.at_ms)
        };
        sending.await.map_err(|Undelivered { why, setback }| {
            tracing::warn!(receiver = name, error = why, "cannot send a notification");
            Undelivered { why: format!("the daemon at {sender} cannot send: {why}"), setback }
        })
    }

    async fn save(&self, name: &str, outbox: &mut Outbox, attempts: &mut Attempts) {
        let is_saved = attempts.outcome.is_none() && outbox.unsaved().is_none();
        let merged = RefCell::new(None);
        let change = |receiver: &mut Receiver| {
            outbox.unsaved().inspect(|unsaved| unsaved.merge_into(&mut receiver.ledger));
            merged.replace(Some(receiver.ledger.clone()));
            if !attempts.has_tested {
                receiver.relay = None;
            }
            receiver.remember(&attempts.sent);
            let Some(outcome) = &attempts.outcome else { return };
            receiver.failure = outcome.clone().err();
            receiver.delivered_ms = outcome.clone().ok().or(receiver.delivered_ms);
            receiver
                .tester
                .take_if(|it| attempts.has_tested && it == self.monitor.address.as_str());
        };
        if !is_saved && self.member.has_majority() == Some(true) {
            match self.agreed.update(name, change).await {
                Ok(()) => {
                    outbox.note_saved(merged.take().unwrap_or_default());
                    (attempts.outcome, attempts.has_tested) = (None, false);
                    attempts.sent.clear();
                }
                Err(error) => tracing::debug!(%error, "cannot record a notification yet"),
            }
        }
        self.spool.set(name, outbox.unsaved()).await;
    }
}

impl Courier for Round<'_> {
    fn now_ms(&self) -> u64 {
        now_ms()
    }

    async fn save(&mut self, outbox: &mut Outbox) {
        self.notifier.save(self.receiver, outbox, self.attempts).await;
    }

    async fn send(&mut self, news: &News) -> Result<(), Setback> {
        let Self { notifier, receiver, sample, .. } = *self;
        let mut outcome = match self.is_relayed {
            true => Err("another daemon has failed to send".to_owned().into()),
            false => notifier.send_at(now_ms(), receiver, self.severity, news.clone()).await,
        };
        if let Err(own) = &mut outcome
            && !matches!(own.setback, Setback::Throttled { .. })
        {
            match notifier.relay(receiver, self.attempts, sample, news.clone()).await {
                Some(Ok(at_ms)) => (outcome, self.is_relayed) = (Ok(at_ms), true),
                Some(Err(Setback::Refused)) | None => {}
                Some(Err(setback)) => own.setback = setback,
            }
        }
        // Reminders would push out the news.
        let is_news = !news.began.is_empty() || !news.ended.is_empty();
        let at_ms = outcome.as_ref().ok().filter(|_| is_news);
        self.attempts.sent.extend(at_ms.map(|&at_ms| Sent { at_ms, headline: news.headline() }));
        self.attempts.outcome = Some(outcome.clone().map_err(|it| it.why));
        outcome.map(drop).map_err(|it| it.setback)
    }
}
