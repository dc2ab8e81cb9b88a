//! The measurements. Each returns one line of text.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::sync::Barrier;
use torus_blockstore::PeerId;
use torus_metadata::{
    Answer, Client, Command, MetadataService, Peer, Queries, Query, Revision, WatchItem,
};

use crate::Failure;
use crate::system::{Connection, System};

/// Concurrent writes of keys and peers.
const FILLERS: usize = 64;
/// Writes before the leader is killed.
const WRITES_BEFORE: u64 = 200;
const SERVES_BOUND: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(2);
/// Shorter than the pause of a client before its second attempt.
const ONE_ATTEMPT: Duration = Duration::from_millis(10);

#[derive(Clone, Copy)]
pub(crate) enum Job {
    Put,
    Get,
}

/// Runs `clients` concurrent clients for `seconds`. Each sends its next request when the last one
/// is answered.
pub(crate) async fn load(
    system: &System,
    job: Job,
    clients: usize,
    seconds: f64,
) -> Result<String, Failure> {
    let barrier = Arc::new(Barrier::new(clients));
    let time = Duration::from_secs_f64(seconds);
    let mut tasks = Vec::new();
    for index in 0..clients {
        let connection = system.connect(index).await?;
        tasks.push(tokio::spawn(client(connection, job, Arc::clone(&barrier), time)));
    }
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await??);
    }
    latencies.sort_unstable();
    let at =
        |percent: usize| latencies.get(latencies.len() * percent / 100).map(Duration::as_micros);
    let (Some(median), Some(slow)) = (at(50), at(99)) else { return Err("no answer".into()) };
    let count = u32::try_from(latencies.len())?;
    Ok(format!("{count}\t{:.0}\t{median}\t{slow}", f64::from(count) / seconds))
}

/// The latency of each request that started within `time`.
async fn client(
    connection: Connection,
    job: Job,
    barrier: Arc<Barrier>,
    time: Duration,
) -> Result<Vec<Duration>, Failure> {
    // Connects, and continues after the last number of an earlier load.
    let mut number = connection.get().await?;
    barrier.wait().await;
    let start = Instant::now();
    let mut latencies = Vec::new();
    while start.elapsed() < time {
        let sent = Instant::now();
        match job {
            Job::Put => {
                number += 1;
                connection.put(number).await?;
            }
            Job::Get => {
                connection.get().await?;
            }
        }
        latencies.push(sent.elapsed());
    }
    if connection.get().await? != number {
        return Err("a read did not return the last written value".into());
    }
    Ok(latencies)
}

pub(crate) async fn fill(system: System, count: usize) -> Result<String, Failure> {
    let (system, start) = (&system, Instant::now());
    let connect = |index| async move { system.connect(index).await.map(drop) };
    let all = futures::stream::iter(0..count).map(connect).buffer_unordered(FILLERS);
    all.try_collect::<()>().await?;
    Ok(format!("{:.0}", start.elapsed().as_secs_f64() * 1000.0))
}

pub(crate) async fn change(system: &System, rate: u32, seconds: u64) -> Result<String, Failure> {
    let client = &client_of(system)?;
    let volumes = client.volumes().await?.volumes;
    let unused = volumes.values().filter(|volume| volume.lock.is_none()).cycle();
    let start = tokio::time::Instant::now();
    let changes = futures::stream::iter(unused.zip(1_u32..)).map(async |(volume, number)| {
        tokio::time::sleep_until(start + Duration::from_secs(number.into()) / rate).await;
        let (volume, size) = (volume.id, volume.size + u64::from(number));
        client.execute(Command::ResizeVolume { volume, epoch: None, size, request: None }).await
    });
    let end = tokio::time::sleep(Duration::from_secs(seconds));
    let done: Vec<_> = changes.buffer_unordered(FILLERS).take_until(end).try_collect().await?;
    Ok(done.len().to_string())
}

/// Registers peers that do not exist. The cluster only stores their records.
pub(crate) async fn peers(system: &System, count: u32) -> Result<String, Failure> {
    let client = &client_of(system)?;
    let register = |index: u32| async move {
        let [_, high, middle, low] = index.to_be_bytes();
        let (address, zone) =
            (format!("127.{high}.{middle}.{low}:9"), format!("zone-{}", index % 8));
        let peer = Peer::new(PeerId::random(), address, zone, 1 << 20);
        client.execute(Command::RegisterPeer(peer)).await.map(drop)
    };
    let all = futures::stream::iter(1..=count).map(register).buffer_unordered(FILLERS);
    all.try_collect::<()>().await?;
    Ok(count.to_string())
}

pub(crate) async fn failover(system: &System, pid: i32) -> Result<String, Failure> {
    let connection = system.connect(0).await?;
    let first = connection.get().await?;
    for number in 1..=WRITES_BEFORE {
        connection.put(first + number).await?;
    }
    let start = Instant::now();
    kill(Pid::from_raw(pid), Signal::SIGKILL)?;
    connection.put_until_accepted(first + WRITES_BEFORE + 1).await?;
    Ok(format!("{:.0}", start.elapsed().as_secs_f64() * 1000.0))
}

/// Measures how a watcher that missed too much catches up: it reads everything and watches from
/// there.
pub(crate) async fn resync(system: &System) -> Result<String, Failure> {
    let client = client_of(system)?;
    let start = Instant::now();
    let mut from = None;
    let mut records = 0;
    for query in [Query::Volumes, Query::Peers, Query::Ring(None), Query::Sessions] {
        let revision = match client.query(query).await? {
            Answer::Volumes { volumes, revision, .. } => {
                records += volumes.len();
                revision
            }
            Answer::Peers { peers, revision } => {
                records += peers.len();
                revision
            }
            Answer::Ring { revision, .. } | Answer::Sessions { revision, .. } => revision,
            other => return Err(format!("an unexpected answer: {other:?}").into()),
        };
        from = from.or(Some(revision));
    }
    let from = from.unwrap_or(Revision(0));
    let mut watch = client.watch(Some(from), Vec::new().into());
    // The first progress mark shows that no event before it is missing.
    while let WatchItem::Events { .. } = watch.next().await.ok_or("the watch ended")?? {}
    let ms = start.elapsed().as_secs_f64() * 1000.0;
    Ok(format!("{ms:.0}\t{records}"))
}

/// Waits until one member answers itself. A new client knows no other member, and it has no time to ask
/// those of which it learns.
pub(crate) async fn serves(system: &System) -> Result<String, Failure> {
    let System::Torus(members) = system else { return Err("only for torus".into()) };
    let address = members.first().ok_or("no member")?;
    let start = Instant::now();
    while start.elapsed() < SERVES_BOUND {
        let client = Client::new([address.clone()]).with_deadline(ONE_ATTEMPT);
        if client.query(Query::Cluster).await.is_ok() {
            return Ok(format!("{:.0}", start.elapsed().as_secs_f64() * 1000.0));
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(format!("{address} does not serve").into())
}

fn client_of(system: &System) -> Result<Client, Failure> {
    match system {
        System::Torus(members) => Ok(Client::new(members.clone())),
        System::Etcd(_) => Err("only for torus".into()),
    }
}
