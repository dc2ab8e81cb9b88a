//! Clients that use registers, counters and the ring, and record their requests and answers.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio_util::sync::CancellationToken;
use torus_blockstore::{Epoch, PeerId, VolumeId};
use torus_metadata::{
    Answer, Applied, Client, Command, Error, MetadataService, Outcome, Query, Refusal, Revision,
    Ring, RingKind, RingMember, RingVersion, Volume,
};
use torus_tests::Random;
use torus_tests::linear::{Input, Operation, Output};

use super::record::{Object, Record};
use super::watchers::Expected;

/// Longest pause between two operations of a client.
const PAUSE_MS: u64 = 40;
/// Timeouts of requests. After one, the result of the request is unknown.
const DEADLINES_MS: [u64; 3] = [1_500, 4_000, 10_000];
const COUNT_MAX: u64 = 1000;

/// The volumes that are used during one period.
#[derive(Clone, Copy, Debug)]
pub(super) struct Period {
    pub(super) register: VolumeId,
    pub(super) counter: VolumeId,
    pub(super) lock: VolumeId,
}

/// What all clients of a run share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) record: Record,
    pub(super) addresses: Vec<String>,
    pub(super) periods: Vec<Period>,
    pub(super) period: Duration,
    /// The ring's only member.
    pub(super) peer: PeerId,
    pub(super) stop: CancellationToken,
}

impl Shared {
    /// The current period and its number. The last period does not end.
    pub(super) fn now(&self) -> (usize, Period) {
        let passed = u128::from(self.record.now()) / self.period.as_nanos();
        let last = self.periods.len() - 1;
        let number = usize::try_from(passed).unwrap_or(last).min(last);
        (number, self.periods[number])
    }

    /// Waits for `time`, or until the run is over; returns whether it is over.
    pub(super) async fn pause(&self, time: Duration) -> bool {
        self.stop.run_until_cancelled(tokio::time::sleep(time)).await.is_none()
    }
}

/// One client with a unique number. It knows one address at first.
pub(super) struct Worker {
    shared: Arc<Shared>,
    number: u64,
    random: Random,
    client: Client,
    /// Reads from any member, as it does not know the leader.
    reader: Client,
    /// Counter that makes each written value unique.
    written: u64,
}

impl Worker {
    pub(super) fn new(shared: Arc<Shared>, number: u64, seed: u64) -> Self {
        let index = usize::try_from(number).unwrap_or(0) % shared.addresses.len();
        let known = || Client::new([shared.addresses[index].clone()]);
        let (client, reader) = (known(), known());
        Self { shared, number, random: Random(seed), client, reader, written: 0 }
    }

    /// Sends requests until the run is over.
    pub(super) async fn run(mut self) {
        loop {
            let (number, period) = self.shared.now();
            let (register, counter) = (Object::Register(number), Object::Counter(number));
            match self.random.within(0..100) {
                0..20 => self.write(register, period.register).await,
                20..45 => self.read(register, period.register).await,
                45..60 => self.add(counter, period.counter).await,
                60..70 => self.read(counter, period.counter).await,
                70..85 => self.swap().await,
                85..98 => drop(self.read_ring().await),
                _ => self.switch_member().await,
            }
            let pause = Duration::from_millis(self.random.within(0..PAUSE_MS));
            if self.shared.pause(pause).await {
                return;
            }
        }
    }

    async fn write(&mut self, object: Object, volume: VolumeId) {
        let size = self.unique();
        let command = Command::ResizeVolume { volume, epoch: Some(Epoch(0)), size, request: None };
        let expected = Expected::Size { volume, size };
        self.command(object, Input::Write(size), command, |outcome| match outcome {
            Ok(Outcome::Done) => Some((Output::Done, Some(expected))),
            _ => None,
        })
        .await;
    }

    async fn add(&mut self, object: Object, volume: VolumeId) {
        let count = self.random.within(1..COUNT_MAX);
        let command = Command::ReserveINodes { volume, epoch: Epoch(0), count };
        self.command(object, Input::Add(count), command, |outcome| match outcome {
            Ok(Outcome::INode(first)) => {
                let last = first.0 + count - 1;
                Some((Output::First(first.0), Some(Expected::Reserved { volume, last })))
            }
            _ => None,
        })
        .await;
    }

    async fn read(&mut self, object: Object, volume: VolumeId) {
        self.query(object, Query::VolumeById(volume), |answer| match (object, answer) {
            (Object::Register(_), Answer::Volume { volume: Some(volume), .. }) => {
                Some(Output::Value(volume.size))
            }
            (Object::Counter(_), Answer::Volume { volume: Some(volume), .. }) => {
                Some(Output::Value(volume.inode_index.0))
            }
            _ => None,
        })
        .await;
    }

    async fn read_ring(&mut self) -> Option<u64> {
        let seen = self.query(Object::Ring, Query::Ring(None), |answer| match answer {
            Answer::Ring { ring: Some(ring), .. } => {
                let weight = ring.members.first()?.weight;
                Some(Output::Ring { version: ring.version.0, weight })
            }
            _ => None,
        });
        match seen.await {
            Some(Output::Ring { version, .. }) => Some(version),
            _ => None,
        }
    }

    /// Compare-and-swap: reads the ring and replaces it.
    async fn swap(&mut self) {
        let Some(seen) = self.read_ring().await else { return };
        let (version, weight) = (seen + 1, self.unique());
        let ring = ring(self.shared.peer, version, weight);
        let input = Input::Swap { version, weight };
        self.command(Object::Ring, input, Command::SetRing(ring), |outcome| match outcome {
            Ok(Outcome::Done) => Some((Output::Done, Some(Expected::Ring { version, weight }))),
            Err(Refusal::RingVersion { current, .. }) => Some((Output::RingIsAt(current.0), None)),
            _ => None,
        })
        .await;
    }

    /// Makes the next reads go to another member; otherwise they stay with one that answers.
    async fn switch_member(&mut self) {
        let mut watch = self.reader.watch(Some(Revision(u64::MAX)), Vec::new().into());
        // The result does not matter; the request alone switches the member.
        drop(tokio::time::timeout(Duration::from_millis(100), watch.next()).await);
    }

    /// A value that is written only once in a run.
    fn unique(&mut self) -> u64 {
        self.written += 1;
        (self.number + 1) << 32 | self.written
    }

    fn deadline(&mut self) -> Duration {
        let choice = usize::try_from(self.random.within(0..3)).unwrap_or(0);
        Duration::from_millis(DEADLINES_MS[choice])
    }

    async fn command(
        &mut self,
        object: Object,
        input: Input,
        command: Command,
        read: impl FnOnce(Result<Outcome, Refusal>) -> Option<(Output, Option<Expected>)>,
    ) {
        let deadline = self.deadline();
        let client = self.client.with_deadline(deadline);
        execute(&self.shared.record, &client, self.number, object, input, command, read).await;
    }

    async fn query(
        &mut self,
        object: Object,
        query: Query,
        read: impl FnOnce(Answer) -> Option<Output>,
    ) -> Option<Output> {
        let deadline = self.deadline();
        let client = self.reader.with_deadline(deadline);
        query_recorded(&self.shared.record, &client, self.number, object, query, read).await
    }
}

/// A ring with one member, whose weight is the value.
pub(super) fn ring(peer: PeerId, version: u64, weight: u64) -> Ring {
    let members = vec![RingMember::new(peer, weight, String::new())];
    Ring {
        version: RingVersion(version),
        kind: RingKind::Mod,
        replication: 1,
        members,
        split: None,
    }
}

/// Executes a command and records it; `None` if it was not answered.
pub(super) async fn execute(
    record: &Record,
    client: &Client,
    number: u64,
    object: Object,
    input: Input,
    command: Command,
    read: impl FnOnce(Result<Outcome, Refusal>) -> Option<(Output, Option<Expected>)>,
) -> Option<Output> {
    let call = record.now();
    let result = client.execute(command).await;
    let (outcome, applied) = match result {
        Ok(Applied { revision, outcome }) => {
            let applied = Applied { revision, outcome: Outcome::Done };
            (Ok(outcome), Some(applied))
        }
        Err(Error::Refused(refusal)) => (Err(refusal), None),
        // The member had been removed, or none was reachable.
        Err(Error::Unavailable { .. } | Error::NotInitialised { .. }) => {
            record.add(object, Operation { client: number, call, input, answer: None });
            return None;
        }
        Err(error) => {
            record.violation(format!("{object}: {input:?} failed: {error}"));
            return None;
        }
    };
    let text = format!("{outcome:?}");
    let Some((output, expected)) = read(outcome) else {
        record.violation(format!("{object}: {input:?} was answered by {text}"));
        return None;
    };
    if let Some(applied) = applied {
        record.stamp(call, &applied, expected);
    }
    let answer = Some((record.now(), output.clone()));
    record.add(object, Operation { client: number, call, input, answer });
    Some(output)
}

/// Sends a query and records it; `None` if it was not answered.
pub(super) async fn query_recorded(
    record: &Record,
    client: &Client,
    number: u64,
    object: Object,
    query: Query,
    read: impl FnOnce(Answer) -> Option<Output>,
) -> Option<Output> {
    let (call, input) = (record.now(), Input::Read);
    let answer = match client.query(query).await {
        Ok(answer) => answer,
        Err(Error::Unavailable { .. } | Error::NotInitialised { .. }) => {
            record.add(object, Operation { client: number, call, input, answer: None });
            return None;
        }
        Err(error) => {
            record.violation(format!("{object} could not be read: {error}"));
            return None;
        }
    };
    record.stamp_read(call, &answer);
    let text = format!("{answer:?}");
    let Some(output) = read(answer) else {
        record.violation(format!("{object} was read as {text}"));
        return None;
    };
    let answer = Some((record.now(), output.clone()));
    record.add(object, Operation { client: number, call, input, answer });
    Some(output)
}

/// Creates a volume. Only used before any fault is injected.
pub(super) async fn create(client: &Client, name: String) -> Result<Volume, String> {
    let command =
        Command::CreateVolume { name, size: super::record::FIRST_VALUE, spec: None, key: None };
    match client.execute(command).await {
        Ok(Applied { outcome: Outcome::Volume(volume), .. }) => Ok(volume),
        other => Err(format!("no volume, but {other:?}")),
    }
}
