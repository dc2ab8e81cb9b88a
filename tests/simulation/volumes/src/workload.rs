//! Clients that open a volume, read all of it, use it, and end in different ways.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, sleep, timeout};
use torus_simulation::Chance;
use torus_volume::{Error, OpenError, PageCache, Volume};

use super::Context;
use super::cluster::{Client, Cluster, Tracked};
use super::mutation::Mutation;
use super::network::{Process, millis};
use super::node::lock;
use super::oracle::{Generation, History, SECTOR, Snapshot, content, values};

/// The clients of one volume.
pub(crate) struct User {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) volume: Tracked,
    pub(crate) chance: Arc<Chance>,
}

/// Whether a client can continue after an answer.
enum Done {
    Fine,
    /// The client cannot use the volume any more.
    Over,
}

type Pending = FuturesUnordered<BoxFuture<'static, Done>>;

impl User {
    /// Uses the volume repeatedly until it is dropped.
    pub(crate) async fn run(self) {
        let mut round = 0;
        loop {
            let stays = self.cluster.context.swarm.journals && self.chance.happens(700_000);
            let host = self.volume.host + if stays { 0 } else { round % 2 };
            round += 1;
            let client = Arc::new(self.cluster.client(host));
            if self.cluster.present(&self.volume).await.is_none() {
                self.create_again(&client).await;
            }
            match self.chance.within(0..100) {
                0..20 if self.cluster.context.swarm.histories.is_some() => {
                    self.rewind(&client).await;
                }
                0..30 => self.restore(&client).await,
                30..40 if self.cluster.context.swarm.deletions => self.delete(&client).await,
                _ => self.use_volume(client).await,
            }
            sleep(self.chance.millis(0..500)).await;
        }
    }

    #[expect(clippy::too_many_lines, reason = "one sequence of steps")]
    async fn use_volume(&self, client: Arc<Client>) {
        let context = &self.cluster.context;
        let swarm = &context.swarm;
        let patience = self.chance.millis(2000..60_000);
        let started = Instant::now();
        let maintained = self.volume.history.maintained.load(Ordering::Relaxed);
        let opened = timeout(patience, self.cluster.open(&client, &self.volume)).await;
        let volume = match opened {
            Ok(Ok(volume)) => Arc::new(volume),
            Ok(Err(error)) => {
                let is_used = matches!(error, OpenError::InUse { .. });
                context.trace.note("not opened", &[client.process.number, u64::from(is_used)]);
                context.trace.sometimes("opening a volume was refused or failed");
                if context.trace.is_verbose() {
                    println!("{}", super::chain(&error));
                }
                sleep(self.chance.millis(100..1500)).await;
                return client.kill();
            }
            Err(_) => {
                context.trace.sometimes("a client died while it opened");
                return client.kill();
            }
        };
        context.trace.note("opened", &[client.process.number, millis(started.elapsed())]);
        let whole = timeout(patience, read_whole(&volume, self.volume.history.sectors())).await;
        let found = match whole {
            Ok(Ok(found)) => found,
            Ok(Err(Failure::Wrong(what))) => {
                context.trace.violation(format!("{}: {what}", self.volume.name));
                return client.kill();
            }
            Ok(Err(Failure::Error(error))) => {
                // If another program has taken the volume since, any error is allowed.
                if self.volume.history.maintained.load(Ordering::Relaxed) == maintained {
                    self.judge_error(&error, "the first read");
                }
                return client.kill();
            }
            Err(_) => return client.kill(),
        };
        self.expect_acknowledged().await;
        let generation = match self.volume.history.begin(found) {
            Ok(generation) => generation,
            Err(what) => {
                context.trace.violation(format!("{}: {what}", self.volume.name));
                return client.kill();
            }
        };
        let number = lock(&generation).number;
        let origin = lock(&generation).origin();
        let present = self.cluster.present(&self.volume).await;
        lock(&generation).client = Some(Arc::clone(&client.process));
        lock(&generation).epoch = present.filter(|it| it.lock.is_some()).map(|it| it.epoch);
        context.trace.note("began", &[client.process.number, number, origin as u64]);
        if let Some(event) = super::restores::event(origin) {
            context.trace.sometimes(event);
        }
        client.process.witness.begin();
        let worker = Worker {
            context: Arc::clone(context),
            name: self.volume.name.clone(),
            volume: Arc::clone(&volume),
            generation,
            history: Arc::clone(&self.volume.history),
            is_resizing: Arc::default(),
            is_over: Arc::default(),
            cache: client.options.cache.clone(),
            process: Arc::clone(&client.process),
            chance: Chance::new(self.chance.draw(), &format!("worker of life {number}")),
        };
        let ends = self.chance.within(0..100);
        let time = self.chance.millis(100..30_000);
        if swarm.takeovers && ends < 40 {
            // The client continues without a connection to the metadata while another one takes
            // over.
            let is_asleep = ends < 20;
            let mut sleeps = Duration::ZERO;
            if is_asleep {
                // When the client resumes, it starts a new block that its successor does not know.
                // Only the fences of the peers stop it then.
                drop(timeout(patience, volume.checkpoint()).await);
                sleeps = Duration::from_millis(swarm.ttl_ms + 2000);
            }
            let cut =
                self.cluster.network.cut(client.process.host.set(), super::network::META.set());
            let (network, chance) = (Arc::clone(&self.cluster.network), self.chance.draw());
            let lasts = Duration::from_millis(swarm.ttl_ms * 2 + chance % 20_000) + sleeps;
            tokio::spawn(async move {
                sleep(sleeps).await;
                let work = worker.run(lasts * 2);
                let cutting = async {
                    sleep(lasts).await;
                    network.heal(cut);
                };
                futures::future::join(cutting, work).await;
                client.kill();
            });
            return sleep(time.min(lasts)).await;
        }
        // Waits for all answers: a pending write may still be refused, and only then is it known
        // that it was not written.
        let mut working = tokio::spawn(worker.run(Duration::MAX));
        let worked = timeout(time, &mut working).await;
        worker.is_over.store(true, Ordering::Relaxed);
        if worked.is_err() && swarm.client_crashes && ends < 80 {
            context.trace.note("client dies", &[client.process.number]);
            context.trace.sometimes("a client died");
            return client.kill();
        }
        let last = lock(&worker.generation).accepted();
        match timeout(Duration::from_secs(60), volume.close()).await {
            Ok(Ok(())) => {
                context.trace.note("closed", &[client.process.number]);
                context.trace.sometimes("a volume was closed");
                worker.flushed(last);
            }
            Ok(Err(error)) => {
                let generation = &worker.generation;
                judge_generation(context, &self.volume.name, generation, &error, "closing");
                if matches!(error, Error::TakenOver { .. }) {
                    context.trace.sometimes("a client opened its volume again");
                    // Like a server whose clients wait.
                    return Box::pin(self.use_volume(client)).await;
                }
            }
            Err(_) => {}
        }
        client.kill();
    }

    /// If the client continues for the last one, no acknowledged write may be missing, flushed or not.
    async fn expect_acknowledged(&self) {
        let Some(last) = self.volume.history.last() else { return };
        let process = lock(&last).client.clone();
        let epoch = lock(&last).epoch;
        let (Some(process), Some(epoch)) = (process, epoch) else { return };
        if !self.cluster.has_continued(&self.volume, (&process, epoch)).await {
            return;
        }
        let accepted = lock(&last).accepted();
        drop(lock(&last).flushed(accepted));
        let trace = &self.cluster.context.trace;
        trace.sometimes("a restarted client continued");
        if self.cluster.was_maintained(&self.volume, epoch).await {
            trace.sometimes("a client continued after another program had opened its volume");
        }
    }

    fn judge_error(&self, error: &Error, during: &str) {
        if self.volume.history.may_vanish() {
            return;
        }
        judge(&self.cluster.context, &self.volume.name, error, during);
    }
}

/// Records a violation if this error must not occur.
fn judge(context: &Context, name: &str, error: &Error, during: &str) {
    match error {
        Error::TakenOver { .. } => context.trace.sometimes("a volume was taken over"),
        Error::Closed => {}
        Error::NoSpace if context.swarm.full => {
            context.trace.sometimes("a full cluster refused a write")
        }
        // A writer that has lost the volume may get any of these.
        Error::Refused(_) => context.trace.sometimes("the metadata refused a writer"),
        error => context.trace.violation(format!("{name}: {during}: {}", super::chain(error))),
    }
}

/// Like [`judge`], but any error is allowed if the writer has lost the volume or the volume was
/// deleted.
fn judge_generation(
    context: &Context,
    name: &str,
    generation: &Mutex<Generation>,
    error: &Error,
    during: &str,
) {
    if lock(generation).is_deposed()
        && !matches!(error, Error::TakenOver { .. } | Error::Refused(_))
    {
        return context.trace.sometimes("a writer that had lost its volume got an error");
    }
    judge(context, name, error, during);
}

pub(crate) enum Failure {
    Error(Error),
    Wrong(String),
}

/// The values of all sectors, extended to `sectors` of them.
pub(crate) async fn read_whole(volume: &Volume, sectors: u64) -> Result<Vec<u64>, Failure> {
    let length = u32::try_from(volume.size()).unwrap_or(u32::MAX);
    let bytes = volume.read(0, length).await.map_err(Failure::Error)?.concat();
    let mut found = values(0, &bytes).map_err(Failure::Wrong)?;
    // Sectors beyond the end count as zero.
    found.resize(usize::try_from(sectors).unwrap_or(usize::MAX), 0);
    Ok(found)
}

/// The requests of one generation.
pub(crate) struct Worker {
    pub(crate) context: Arc<Context>,
    pub(crate) name: String,
    pub(crate) volume: Arc<Volume>,
    pub(crate) generation: Arc<Mutex<Generation>>,
    pub(crate) history: Arc<History>,
    /// One resize at a time, as it is known too late whether another one is refused.
    pub(crate) is_resizing: Arc<AtomicBool>,
    /// Set when it must send nothing more.
    pub(crate) is_over: Arc<AtomicBool>,
    pub(crate) cache: PageCache,
    pub(crate) process: Arc<Process>,
    pub(crate) chance: Chance,
}

impl Worker {
    /// Sends requests for this time, or until the volume cannot be used any more.
    pub(crate) fn run(&self, time: Duration) -> impl Future<Output = ()> + Send + 'static {
        let worker = Worker {
            context: Arc::clone(&self.context),
            name: self.name.clone(),
            volume: Arc::clone(&self.volume),
            generation: Arc::clone(&self.generation),
            history: Arc::clone(&self.history),
            is_resizing: Arc::clone(&self.is_resizing),
            is_over: Arc::clone(&self.is_over),
            cache: self.cache.clone(),
            process: Arc::clone(&self.process),
            chance: Chance::new(self.chance.draw(), "requests"),
        };
        async move {
            let mut pending = Pending::new();
            let end = Instant::now().checked_add(time);
            let is_over = || worker.is_over.load(Ordering::Relaxed);
            while !is_over() && end.is_none_or(|end| Instant::now() < end) {
                while pending.len() as u64 >= worker.context.swarm.depth {
                    if let Some(Done::Over) = pending.next().await {
                        return;
                    }
                }
                if worker.chance.happens(20_000) && worker.cache.lose_memory().is_ok() {
                    worker.context.trace.sometimes("the kernel took the memory of a cache back");
                }
                let is_resize = worker.should_resize();
                pending.push(if is_resize { worker.resize() } else { worker.next() });
                // Handles answers during the pause; the first poll sends the request.
                let thinking = sleep(worker.chance.millis(worker.context.swarm.think_ms.clone()));
                tokio::pin!(thinking);
                loop {
                    tokio::select! {
                        biased;
                        Some(done) = pending.next() => if let Done::Over = done { return },
                        () = &mut thinking => break,
                    }
                }
            }
            while let Some(done) = pending.next().await {
                if let Done::Over = done {
                    return;
                }
            }
        }
    }

    fn should_resize(&self) -> bool {
        // Resizes must not overtake a group snapshot, so they are frequent while one is taken.
        let is_in_group = self.history.is_in_group.load(Ordering::Relaxed);
        let is_drawn = self.chance.happens(if is_in_group { 200_000 } else { 10_000 });
        is_drawn && self.context.swarm.resizes && !self.is_resizing.swap(true, Ordering::Relaxed)
    }

    /// Draws a range: its first sector and its end.
    fn range(&self) -> (u64, u64) {
        let sectors = self.volume.size() / SECTOR;
        let first = self.chance.within(0..sectors);
        let is_aligned = self.chance.happens(700_000);
        let is_long = self.chance.happens(40_000);
        let longest = (sectors - first).min(if is_long { 512 } else { 32 });
        let count = self.chance.within(1..longest + 1);
        match is_aligned {
            false => (first, first + count),
            true => (first / 8 * 8, (first + count).next_multiple_of(8).min(sectors)),
        }
    }

    fn next(&self) -> BoxFuture<'static, Done> {
        let (first, end) = self.range();
        let (pages, pages_end) = (first.next_multiple_of(8), end / 8 * 8);
        let swarm = &self.context.swarm;
        match self.chance.within(0..100) {
            // These are expensive, so they are rare.
            0 if swarm.snapshots && self.history.snapshots().len() < 5 => self.snapshot(),
            2 if swarm.snapshots => self.flatten(),
            0..10 => self.flush(),
            10..12 => self.checkpoint(),
            12..34 => self.read(first, end),
            34..42 if pages < pages_end => self.trim(first, end, pages, pages_end),
            42..47 if pages < pages_end => self.write_zeroes(pages, pages_end),
            number => self.write(first, end, number % 10 == 0),
        }
    }

    pub(crate) fn flushed(&self, count: usize) {
        if let Err(what) = lock(&self.generation).flushed(count) {
            self.context.trace.violation(format!("{}: {what}", self.name));
        }
    }

    /// Handles the answer to a request that changes the volume.
    fn finish(
        context: &Context,
        name: &str,
        generation: &Mutex<Generation>,
        span: super::oracle::Span,
        is_durable: bool,
        result: Result<(), Error>,
    ) -> Done {
        match result {
            Ok(()) => {
                let mut generation = lock(generation);
                generation.accept(span);
                let flushed = if is_durable { generation.flushed(span.end) } else { Ok(()) };
                context.trace.note("accepted", &[generation.number, span.end as u64]);
                if let Err(what) = flushed {
                    context.trace.violation(format!("{name}: {what}"));
                }
                Done::Fine
            }
            // The volume was shrunk since.
            Err(Error::OutOfRange { .. }) => {
                context.trace.note("out of range", &[span.end as u64]);
                lock(generation).refuse(span);
                Done::Fine
            }
            Err(error @ (Error::Read { .. } | Error::Damaged { .. } | Error::NoSpace)) => {
                lock(generation).refuse(span);
                judge_generation(context, name, generation, &error, "a write");
                Done::Fine
            }
            Err(error) => {
                judge_generation(context, name, generation, &error, "a write");
                Done::Over
            }
        }
    }

    fn write(&self, first: u64, end: u64, fua: bool) -> BoxFuture<'static, Done> {
        let mut generation = lock(&self.generation);
        let value = generation.fresh_value();
        let span = generation.issue(first, end, value);
        self.context.trace.note("write", &[generation.number, first, end, value, span.end as u64]);
        drop(generation);
        let (context, name, volume) = self.shared();
        let generation = Arc::clone(&self.generation);
        let data = content(first, end, value).into();
        let sent_fua = fua && !context.planted(Mutation::FuaIgnored);
        let process = Arc::clone(&self.process);
        let log_end = process.witness.end();
        async move {
            let result = volume.write(first * SECTOR, data, sent_fua).await;
            result.iter().for_each(|()| process.witness.accepted(log_end));
            Self::finish(&context, &name, &generation, span, fua, result)
        }
        .boxed()
    }

    fn trim(&self, first: u64, end: u64, pages: u64, pages_end: u64) -> BoxFuture<'static, Done> {
        let span = lock(&self.generation).issue(pages, pages_end, 0);
        self.context.trace.note("zero", &[pages, pages_end, span.end as u64]);
        let (context, name, volume) = self.shared();
        let generation = Arc::clone(&self.generation);
        let fua = self.chance.happens(100_000);
        async move {
            let result = volume.trim(first * SECTOR, (end - first) * SECTOR, fua).await;
            Self::finish(&context, &name, &generation, span, fua, result)
        }
        .boxed()
    }

    fn write_zeroes(&self, pages: u64, pages_end: u64) -> BoxFuture<'static, Done> {
        let span = lock(&self.generation).issue(pages, pages_end, 0);
        self.context.trace.note("zero", &[pages, pages_end, span.end as u64]);
        let (context, name, volume) = self.shared();
        let generation = Arc::clone(&self.generation);
        async move {
            let length = (pages_end - pages) * SECTOR;
            let result = volume.write_zeroes(pages * SECTOR, length, false).await;
            Self::finish(&context, &name, &generation, span, false, result)
        }
        .boxed()
    }

    fn snapshot(&self) -> BoxFuture<'static, Done> {
        let from = lock(&self.generation).accepted();
        let snapshot = format!("s{}", lock(&self.generation).fresh_value());
        let (context, name, volume) = self.shared();
        let (generation, history) = (Arc::clone(&self.generation), Arc::clone(&self.history));
        async move {
            let result = volume.snapshot(&snapshot, 0).await.map(drop);
            match &result {
                Ok(()) => history.taken(Snapshot::new(snapshot, &generation, from)),
                Err(Error::NoSpace) if context.swarm.full => {
                    context.trace.sometimes("a full cluster refused a snapshot");
                    return Done::Fine;
                }
                Err(_) => {}
            }
            Self::durable(&context, &name, &generation, from, result, "a snapshot was taken")
        }
        .boxed()
    }

    /// Resizes the volume. Discarded data must not reappear.
    fn resize(&self) -> BoxFuture<'static, Done> {
        let largest = self.history.sectors();
        let (now, size) = (self.volume.size() / SECTOR, self.chance.within(1..largest / 8 + 1) * 8);
        let size = size.max(largest / 4);
        let span = lock(&self.generation).issue(size.min(now), now, 0);
        self.context.trace.note("resize", &[now, size, span.end as u64]);
        let (context, name, volume) = self.shared();
        let (generation, is_resizing) =
            (Arc::clone(&self.generation), Arc::clone(&self.is_resizing));
        async move {
            let result = volume.resize(size * SECTOR, true).await;
            is_resizing.store(false, Ordering::Relaxed);
            if result.is_ok() {
                context.trace.sometimes("a volume was resized");
            }
            // Shrinking makes all earlier writes durable; growing does not.
            Self::finish(&context, &name, &generation, span, size < now, result)
        }
        .boxed()
    }

    fn flatten(&self) -> BoxFuture<'static, Done> {
        let (context, name, volume) = self.shared();
        let generation = Arc::clone(&self.generation);
        async move {
            match volume.flatten().await {
                Ok(()) => Done::Fine,
                Err(error) => {
                    judge_generation(&context, &name, &generation, &error, "flattening");
                    Done::Over
                }
            }
        }
        .boxed()
    }

    fn flush(&self) -> BoxFuture<'static, Done> {
        let count = lock(&self.generation).accepted();
        let (context, name, volume) = self.shared();
        let generation = Arc::clone(&self.generation);
        let process = Arc::clone(&self.process);
        let covered = process.witness.covered();
        async move {
            let (result, swarm) = (volume.flush().await, &context.swarm);
            if result.is_ok()
                && let Err(what) =
                    process.witness.flushed(covered, &swarm.layout, swarm.fewest_copies())
            {
                context.trace.violation(format!("{name}: {what}"));
            }
            Self::durable(&context, &name, &generation, count, result, "a flush was answered")
        }
        .boxed()
    }

    fn checkpoint(&self) -> BoxFuture<'static, Done> {
        let count = lock(&self.generation).accepted();
        let (context, name, volume) = self.shared();
        let generation = Arc::clone(&self.generation);
        async move {
            let result = volume.checkpoint().await;
            Self::durable(&context, &name, &generation, count, result, "a checkpoint was stored")
        }
        .boxed()
    }

    fn durable(
        context: &Context,
        name: &str,
        generation: &Mutex<Generation>,
        count: usize,
        result: Result<(), Error>,
        counter: &'static str,
    ) -> Done {
        match result {
            Ok(()) => {
                context.trace.sometimes(counter);
                context.trace.note("flushed", &[count as u64]);
                if let Err(what) = lock(generation).flushed(count) {
                    context.trace.violation(format!("{name}: {what}"));
                }
                Done::Fine
            }
            Err(error) => {
                judge_generation(context, name, generation, &error, "a flush");
                Done::Over
            }
        }
    }

    fn read(&self, first: u64, end: u64) -> BoxFuture<'static, Done> {
        let reading = lock(&self.generation).begin_read(first, end);
        let (context, name, volume) = self.shared();
        let generation = Arc::clone(&self.generation);
        async move {
            let length = u32::try_from((end - first) * SECTOR).unwrap_or(u32::MAX);
            match volume.read(first * SECTOR, length).await {
                Ok(bytes) => {
                    let found = values(first, &bytes.concat())
                        .and_then(|found| lock(&generation).end_read(&reading, &found));
                    if let Err(what) = found {
                        context.trace.violation(format!("{name}: {what}"));
                    }
                    context.trace.sometimes("a read was answered");
                    Done::Fine
                }
                Err(Error::OutOfRange { .. }) => Done::Fine,
                Err(error) => {
                    judge_generation(&context, &name, &generation, &error, "a read");
                    Done::Over
                }
            }
        }
        .boxed()
    }

    fn shared(&self) -> (Arc<Context>, String, Arc<Volume>) {
        (Arc::clone(&self.context), self.name.clone(), Arc::clone(&self.volume))
    }
}
