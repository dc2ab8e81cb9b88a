//! The metadata service as processes reach it over the simulated network: requests may be late or
//! lost, and answers may be lost after the command took effect.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use torus_blockstore::{Epoch, VolumeId};
use torus_metadata::{
    Answer, Applied, Command, Error, Event, Filter, MetadataService, Outcome, Query, Refusal,
    Report, Revision, SessionId, State, TempService, WatchItem,
};
use torus_simulation::Chance;

use super::classes::Drops;
use super::codes::Releases;
use super::mutation::Mutation;
use super::network::{META, Network, Process};
use super::node::lock;
use super::{Context, FeatureBug};

/// How long a client of the service retries before it reports that nobody answers.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The service and all changes that it has sent to watchers.
pub(crate) struct Hub {
    /// These are here as each cluster has one hub, which all its nodes know.
    pub(crate) releases: Releases,
    pub(crate) drops: Drops,
    context: Arc<Context>,
    network: Arc<Network>,
    pub(crate) service: Arc<TempService>,
    log: Mutex<Log>,
    openings: Mutex<Vec<Opening>>,
    listener: Mutex<Option<AbortOnDropHandle<()>>>,
}

/// A process has locked a volume.
#[derive(Clone, Copy)]
pub(crate) struct Opening {
    volume: VolumeId,
    epoch: Epoch,
    pub(crate) process: u64,
    /// Whether the process, or one after it, can continue.
    pub(crate) has_writer: bool,
}

#[derive(Default)]
struct Log {
    changes: Vec<(Revision, Vec<Event>)>,
    watchers: Vec<mpsc::UnboundedSender<()>>,
}

impl Hub {
    pub(crate) fn start(context: &Arc<Context>, network: &Arc<Network>) -> Arc<Self> {
        let hub = Arc::new(Self {
            context: Arc::clone(context),
            network: Arc::clone(network),
            service: Arc::new(TempService::with_clock()),
            log: Mutex::default(),
            openings: Mutex::default(),
            listener: Mutex::new(None),
            releases: Releases::default(),
            drops: Drops::default(),
        });
        hub.listen(Revision(0));
        hub
    }

    /// Continues from a backup of the metadata. No process may be running.
    pub(crate) fn restore(self: &Arc<Self>, backup: State) {
        self.service.restore(backup, 0);
        self.listen(self.service.state().revision());
    }

    fn listen(self: &Arc<Self>, from: Revision) {
        // One watch serves all processes, because the order in which a channel wakes several
        // receivers is not deterministic.
        let mut watch = self.service.watch(Some(from), Vec::new().into());
        let listening = Arc::downgrade(self);
        let listener = tokio::spawn(async move {
            while let Some(Ok(item)) = watch.next().await {
                let Some(hub) = listening.upgrade() else { return };
                if let WatchItem::Events { revision, mut events } = item {
                    if let Some(bug) = hub.context.feature_bug.get() {
                        bug.hide_in_events(&mut events);
                    }
                    for event in &events {
                        if let Event::VolumeChanged(volume) = event {
                            super::classes::check_mark(&hub.context.trace, volume);
                        }
                        if let Event::RingChanged(ring) = event
                            && ring.members.iter().any(|member| member.is_away)
                        {
                            hub.context.trace.sometimes("an absent peer lost its place");
                        }
                    }
                    let mut log = lock(&hub.log);
                    log.changes.push((revision, events));
                    log.watchers.retain(|watcher| watcher.send(()).is_ok());
                }
            }
        });
        *lock(&self.listener) = Some(AbortOnDropHandle::new(listener));
    }

    fn shown(&self, mut answer: Answer) -> Answer {
        if let Some(bug) = self.context.feature_bug.get() {
            bug.hide_in_answer(&mut answer);
        }
        answer
    }

    /// Who has opened a volume after this epoch.
    pub(crate) fn openings_after(&self, volume: VolumeId, epoch: Epoch) -> Vec<Opening> {
        let openings = lock(&self.openings);
        openings.iter().filter(|it| it.volume == volume && it.epoch > epoch).copied().collect()
    }

    /// The service as `process` reaches it.
    pub(crate) fn endpoint(self: &Arc<Self>, process: &Arc<Process>) -> Arc<Endpoint> {
        let chance = Chance::new(self.context.seed, &format!("metadata of {}", process.number));
        Arc::new(Endpoint { hub: Arc::clone(self), process: Arc::clone(process), chance })
    }
}

/// A process's connection to the service.
pub(crate) struct Endpoint {
    hub: Arc<Hub>,
    process: Arc<Process>,
    chance: Chance,
}

impl Endpoint {
    fn rate(&self, rate: u64) -> bool {
        self.chance.happens(rate) && !self.hub.context.are_faults_over()
    }

    /// Transfers a request; an error if the path is cut.
    async fn send_request(&self) -> Result<(), Error> {
        self.process.unless_dead(()).await;
        let network = &self.hub.network;
        sleep_until(network.arrival(self.process.host)).await;
        if network.is_cut(self.process.host, META) {
            sleep(CLIENT_TIMEOUT).await;
            return self.process.unless_dead(Err(unavailable())).await;
        }
        Ok(())
    }

    /// Transfers an answer; an error if the path is cut or the answer is lost.
    async fn receive_answer(&self) -> Result<(), Error> {
        let network = &self.hub.network;
        let is_lost = self.rate(self.hub.context.swarm.meta_loss);
        sleep_until(network.arrival(META)).await;
        if is_lost || network.is_cut(META, self.process.host) {
            self.hub.context.trace.sometimes("an answer of the metadata was lost");
            sleep(CLIENT_TIMEOUT).await;
            return self.process.unless_dead(Err(unavailable())).await;
        }
        network.wait_while_paused(self.process.host).await;
        self.process.unless_dead(Ok(())).await
    }

    async fn apply(&self, command: Command) -> Result<Applied, Error> {
        let context = &self.hub.context;
        let command = FeatureBug::change(context.feature_bug.get(), command);
        let name = super::command_number(&command);
        if context.planted(Mutation::HeadNotDurable)
            && let Command::CommitHead { .. } = command
            && let Ok(Answer::Volumes { revision, .. }) =
                self.hub.service.query(Query::Volumes).await
            && self.chance.happens(300_000)
        {
            // Reports success without storing the head.
            return Ok(Applied { revision, outcome: Outcome::Done });
        }
        let result = self.hub.service.execute(command.clone()).await;
        let result = match result {
            Err(Error::Refused(Refusal::StaleEpoch { current, .. }))
                if context.planted(Mutation::LeaseAtTheWriterOnly) =>
            {
                match super::mutation::with_epoch(command.clone(), current) {
                    Some(command) => self.hub.service.execute(command).await,
                    None => Err(Error::Refused(Refusal::NoSuchSession)),
                }
            }
            result => result,
        };
        if let Command::LockVolume { volume, writer, .. }
        | Command::LockAnyVolume { volume, writer, .. }
        | Command::LockPlacedVolume { volume, writer, .. } = command
            && let Ok(Applied { outcome: Outcome::Epoch(epoch), .. }) = result
        {
            let (process, has_writer) = (self.process.number, writer.is_some());
            lock(&self.hub.openings).push(Opening { volume, epoch, process, has_writer });
        }
        if context.trace.is_verbose() {
            println!("{command:?}");
        }
        context.trace.note("command", &[self.process.number, name, u64::from(result.is_ok())]);
        match &result {
            Err(Error::Refused(Refusal::StaleEpoch { .. })) => {
                context.trace.sometimes("the metadata refused a stale epoch");
            }
            Err(Error::Refused(Refusal::NotLocked { .. })) => {
                context.trace.sometimes("a lost lock was noticed");
            }
            _ => {}
        }
        result
    }
}

fn unavailable() -> Error {
    Error::Unavailable { tried: "the simulated service".to_owned(), source: None }
}

impl Endpoint {
    fn changes(
        &self,
        from: Revision,
        filter: Filter,
    ) -> BoxStream<'static, Result<WatchItem, Error>> {
        let (sender, updates) = mpsc::unbounded_channel();
        lock(&self.hub.log).watchers.push(sender);
        let watch = Watch {
            hub: Arc::clone(&self.hub),
            process: Arc::clone(&self.process),
            from,
            filter,
            updates,
            chance: Chance::new(
                self.hub.context.seed ^ from.0,
                &format!("watch of {}", self.process.number),
            ),
            stalls_at: Instant::now(),
        };
        stream::unfold(Some(watch), |watch| async {
            let mut watch = watch?;
            let item = watch.next().await;
            let is_over = item.is_err();
            Some((item, (!is_over).then_some(watch)))
        })
        .boxed()
    }

    /// Lists the objects at one revision.
    async fn list(&self, filter: Filter) -> Result<(Vec<Answer>, Revision), Error> {
        self.send_request().await?;
        let mut items = self.hub.service.watch(None, filter);
        let mut listed: Vec<Answer> = Vec::new();
        // The listed objects come first, then a progress mark.
        while let Some(WatchItem::Listed(answer)) = items.next().await.transpose()? {
            listed.push(self.hub.shown(answer));
        }
        self.receive_answer().await?;
        let revision = listed.first().map_or(Revision(0), Answer::revision);
        Ok((listed, revision))
    }

    /// One attempt to execute a command. All copies of a command share `answer`: the service
    /// executes it once and gives later copies the same answer.
    async fn attempt(&self, command: Command, answer: &Arc<Once>) -> Result<Applied, Error> {
        self.send_request().await?;
        if self.rate(self.hub.context.swarm.meta_late) {
            // The sender times out, but a copy of the command is still in flight.
            let late = Self {
                hub: Arc::clone(&self.hub),
                process: Arc::clone(&self.process),
                chance: Chance::new(self.chance.draw(), "late"),
            };
            let (way, answer) = (self.chance.millis(2000..20_000), Arc::clone(answer));
            tokio::spawn(async move {
                sleep(way).await;
                late.hub.context.trace.sometimes("a command arrived late");
                // Nobody waits for the answer.
                let _ = late.apply_once(command, &answer).await;
            });
            sleep(CLIENT_TIMEOUT).await;
            return self.process.unless_dead(Err(unavailable())).await;
        }
        let result = self.apply_once(command, answer).await;
        self.receive_answer().await?;
        result
    }

    async fn apply_once(&self, command: Command, answer: &Once) -> Result<Applied, Error> {
        let mut answer = answer.lock().await;
        if let Some(answer) = &*answer {
            return answer.clone().map_err(Error::Refused);
        }
        let result = self.apply(command).await;
        *answer = match &result {
            Ok(applied) => Some(Ok(applied.clone())),
            Err(Error::Refused(refusal)) => Some(Err(refusal.clone())),
            Err(_) => None,
        };
        result
    }
}

/// The service's answer to a command, if it was executed.
type Once = tokio::sync::Mutex<Option<Result<Applied, Refusal>>>;

impl MetadataService for Endpoint {
    fn execute_until_answered(&self, command: Command) -> BoxFuture<'_, Result<Applied, Error>> {
        async move {
            let answer = Arc::default();
            loop {
                match self.attempt(command.clone(), &answer).await {
                    Err(Error::Unavailable { .. }) => sleep(RETRY_DELAY).await,
                    answer => return answer,
                }
            }
        }
        .boxed()
    }

    fn execute(&self, command: Command) -> BoxFuture<'_, Result<Applied, Error>> {
        async move { self.attempt(command, &Arc::default()).await }.boxed()
    }

    fn query(&self, query: Query) -> BoxFuture<'_, Result<Answer, Error>> {
        async move {
            self.send_request().await?;
            let answer = self.hub.service.query(query).await.map(|answer| self.hub.shown(answer));
            self.receive_answer().await?;
            answer
        }
        .boxed()
    }

    fn watch(&self, from: Option<Revision>, filter: Filter) -> torus_metadata::Watch {
        if let Some(from) = from {
            return self.changes(from, filter);
        }
        let there = Self {
            hub: Arc::clone(&self.hub),
            process: Arc::clone(&self.process),
            chance: Chance::new(self.chance.draw(), "list"),
        };
        let listed = async move {
            match there.list(filter.clone()).await {
                Ok((listed, revision)) => {
                    let listed = listed.into_iter().map(|answer| Ok(WatchItem::Listed(answer)));
                    stream::iter(listed).chain(there.changes(revision, filter)).boxed()
                }
                Err(error) => stream::iter([Err(error)]).boxed(),
            }
        };
        stream::once(listed).flatten().boxed()
    }

    fn renew(
        &self,
        session: Option<SessionId>,
        report: Option<Report>,
    ) -> BoxFuture<'_, Result<(), Error>> {
        async move {
            self.send_request().await?;
            let result = self.hub.service.renew(session, report).await;
            self.receive_answer().await?;
            result
        }
        .boxed()
    }
}

struct Watch {
    hub: Arc<Hub>,
    process: Arc<Process>,
    from: Revision,
    filter: Filter,
    updates: mpsc::UnboundedReceiver<()>,
    chance: Chance,
    stalls_at: Instant,
}

pub(crate) const VIEW_LAG_MAX_MS: u64 = 4000;

impl Watch {
    /// Where volumes have classes, views lag by seconds while queries are answered.
    async fn lag(&mut self) {
        let context = &self.hub.context;
        if context.swarm.layout.has_classes()
            && !context.are_faults_over()
            && self.stalls_at <= Instant::now()
        {
            let lag = self.chance.millis(0..VIEW_LAG_MAX_MS);
            context.trace.note_text(&format!("a view on {:?} lags by {lag:?}", self.process.host));
            sleep(lag).await;
            self.stalls_at = Instant::now() + self.chance.millis(1000..12_000);
        }
    }

    async fn next(&mut self) -> Result<WatchItem, Error> {
        loop {
            self.process.unless_dead(()).await;
            let found = {
                let log = lock(&self.hub.log);
                let at = log.changes.partition_point(|(revision, _)| *revision <= self.from);
                log.changes.get(at).cloned()
            };
            let Some((revision, mut events)) = found else {
                if self.updates.recv().await.is_none() {
                    return Err(unavailable());
                }
                continue;
            };
            self.from = revision;
            events.retain(|event| self.filter.matches(event));
            if events.is_empty() {
                continue;
            }
            self.lag().await;
            let network = &self.hub.network;
            sleep_until(network.arrival(META)).await;
            network.wait_while_paused(self.process.host).await;
            if network.is_cut(META, self.process.host) {
                sleep(CLIENT_TIMEOUT).await;
                return Err(unavailable());
            }
            return Ok(WatchItem::Events { revision, events });
        }
    }
}
