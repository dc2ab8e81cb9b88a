//! Opens a volume: locks and recovers it, starts a new log generation, and starts its writer.

mod locking;

use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt;
use futures::future::{BoxFuture, join, try_join};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use torus_blockstore::{BlockIndex, INodeIndex};
use torus_metadata_core::{
    Error as MetadataError, Followed, Head, LogPosition, Queries, Refusal, Snapshot,
    Volume as Metadata, VolumeFormat,
};

pub(crate) use self::locking::lock;
use self::locking::{Locked, lock_as_writer, open_journal};
use crate::cluster::{Cluster, Services, WindowPlan};
use crate::format::{Present, Writing, wanted_format};
use crate::forwarding::Forwardings;
use crate::journal::Journal;
use crate::key::VolumeKey;
use crate::log::{Identity, WindowBlocks};
use crate::map::Map;
use crate::record::Header;
use crate::recovery::{Preload, Recovered, Tail, recover};
use crate::request::Request;
use crate::retry::in_time;
use crate::session::{Held, Lease, close_session, keep, open_session};
use crate::status::Status;
use crate::writer::{Phase, Start, Writer};
use crate::{Error, OpenError, Options, Volume};

/// INode indexes that an opener reserves: one for the log generation, the rest for checkpoints.
const INODES: u64 = 16;
/// Requests that may wait for the volume's task.
pub(crate) const QUEUE: usize = 256;

/// Opens the volume `name`: takes its lock, which shuts out any former writer, and recovers what
/// that writer had written.
///
/// # Errors
/// [`OpenError::InUse`] while another client's session holds the lock. If peers that are needed to
/// read the log do not answer within [`Options::attach_timeout`], the error names them.
pub async fn open(services: Services, name: &str, options: Options) -> Result<Volume, OpenError> {
    let found = find(&services, name).await?;
    open_found(services, found, options).await
}

/// Reopens a volume that has failed, so that its users can continue. It may have been renamed since.
///
/// # Errors
/// Like [`open`], and [`OpenError::Outdated`] if others have used it since.
pub async fn open_again(
    services: Services,
    failed: &Volume,
    options: Options,
) -> Result<Volume, OpenError> {
    let options = Options { must_continue: true, ..options };
    match services.meta.volume_by_id(failed.id()).await? {
        Some((_, found)) => open_found(services, found, options).await,
        None => Err(OpenError::NoSuchVolume { name: format!("with ID {}", failed.id()) }),
    }
}

/// Boxed, because an async function is compiled again in each crate that awaits it, and this one has the whole writer.
#[inline(never)]
fn open_found(
    services: Services,
    found: Metadata,
    options: Options,
) -> BoxFuture<'static, Result<Volume, OpenError>> {
    Box::pin(async move {
        let options = options.for_size(found.size);
        let cipher = cipher(&found, &options).await?;
        let journal = options.journal.as_ref().map(|at| open_journal(at, &found)).transpose()?;
        let lease = Lease::until(Instant::now() + options.session_ttl);
        let writer = journal.as_ref().map(Journal::writer);
        let preload = Preload::start(&services, &found, writer);
        let (session, preload) = join(open_session(&services.meta, &options), preload).await;
        let session = session?;
        let started = async {
            let preload = preload?;
            let now = preload.volume.clone();
            let locked = lock_as_writer(&services, now, session, journal, &options).await?;
            start(&services, &found, &options, locked, lease, cipher, preload).await
        };
        let result = started.await;
        if result.is_err() {
            close_session(&services.meta, session).await;
        }
        result
    })
}

async fn start(
    services: &Services,
    found: &Metadata,
    options: &Options,
    locked: Locked,
    lease: Lease,
    cipher: Option<VolumeKey>,
    preload: Preload,
) -> Result<Volume, OpenError> {
    let deadline = Instant::now() + options.attach_timeout;
    let Locked { session, epoch, mut journal, whole_since, is_first_writer } = locked;
    let held = Held::Lock { volume: found.id, epoch };
    let lost = keep(&services.meta, options, session, held, lease.clone());
    let mut cluster = Cluster::new(services, found, epoch, options, cipher);
    if options.attracts_home && found.awaits_first_home() {
        in_time(deadline, cluster.report_host()).await?;
    }
    // Read under the lock: from now on the former writer can commit neither windows nor heads.
    let read = try_join(cluster.follow(), cluster.clone().reserve_inodes(INODES));
    let (followed, mut inodes) = in_time(deadline, read).await?;
    if found.awaits_first_home() {
        // The reservation may have given the volume its first home.
        in_time(deadline, cluster.follow()).await?;
    }
    let volume = followed.newest.borrow().1.clone();
    if volume.head.is_none() && cluster.pool.space(volume.id).free == 0 {
        return Err(OpenError::NoSpace { name: volume.name });
    }
    cluster.forwardings = Forwardings::of(&volume, None);
    let budget = (volume.format == VolumeFormat::New).then(|| options.patch_budget());
    let Recovered { map, replayed, mut tail, time } =
        recover(&cluster, &volume, preload, budget, options.keeps_writer, deadline).await?;
    let raised = settle_format(&cluster, options, is_first_writer, &followed, &map, tail.as_mut());
    in_time(deadline, raised).await?;
    let has_writes = journal.as_ref().is_some_and(|journal| !journal.is_empty());
    let is_map_ahead = replayed || tail.is_some() || has_writes || volume.head.is_none();
    cluster.identity.inode = inodes.remove(0);
    let (head, window) =
        in_time(deadline, start_generation(&cluster, &volume, is_map_ahead)).await?;
    let has_lost_writes = journal.as_mut().is_some_and(Journal::take_loss);
    let rewritten = tail.as_ref().map(|tail| (tail.peers.clone(), tail.block));
    let pool = Arc::clone(&cluster.pool);
    let status = Status::new(volume.size, Error::Closed);
    status.compressor().switch(followed.newest.borrow().1.compresses());
    let start = Start {
        map,
        head,
        is_map_ahead,
        is_first_writer,
        tail,
        time,
        journal,
        window,
        inodes,
        status: status.clone(),
        phase: Phase::Open,
        metadata: volume,
        groups: services.groups.clone(),
    };
    let sender = spawn_writer(cluster, options, start, lost, followed);
    let mut volume = Volume::new(found, sender, status, None);
    volume.epoch = epoch;
    volume.has_lost_writes = has_lost_writes;
    volume.whole_since = whole_since;
    volume.lease = options.is_shared.then_some(lease);
    if is_map_ahead {
        // The new generation takes effect when the head moves. Until then, another recovery would
        // start from the old log again. So the journal is replayed completely or not at all, although
        // the old log may have some of its writes already.
        volume.checkpoint().await?;
    }
    if let Some((peers, block)) = rewritten {
        // A slow peer must not hold up the client. A sweep deletes what is left.
        tokio::spawn(pool.delete(peers, vec![block], epoch).inspect_err(move |error| {
            tracing::info!(%block, %error, "cannot delete the old end of the log on all peers");
        }));
    }
    Ok(volume)
}

fn spawn_writer(
    cluster: Cluster,
    options: &Options,
    start: Start,
    lost: impl Future<Output = Error> + Send + 'static,
    mut followed: Followed,
) -> mpsc::Sender<Request> {
    let (sender, requests) = mpsc::channel(QUEUE);
    let mut reports = JoinSet::new();
    if options.attracts_home {
        reports.spawn(cluster.clone().keep_site_known(followed.newest.clone()));
    }
    let writer = Writer::new(cluster, options, start, lost);
    tokio::spawn(async move {
        let closed = writer.serve(requests, &mut followed).await;
        drop(reports);
        if let Some((writer, closer)) = closed {
            // The caller may be gone; the volume is closed all the same.
            let _ = closer.send(writer.release().await);
        }
    });
    sender
}

/// Requests the format that the volume needs. If older clients prevent that, the frames at the end of the log are
/// dropped, so that it is rewritten as plain records.
async fn settle_format(
    cluster: &Cluster,
    options: &Options,
    is_first_writer: bool,
    followed: &Followed,
    map: &Map,
    tail: Option<&mut Tail>,
) -> Result<(), Error> {
    let headers = tail.map_or(&mut [][..], |it| &mut it.headers);
    let present = Present::of(&followed.newest.borrow().1);
    let writing = Writing {
        is_first: is_first_writer,
        has_compressed_tail: headers.iter().any(|it| it.frame.is_some()),
        open_for: Duration::ZERO,
    };
    if let Some(format) = wanted_format(options, present, map, writing) {
        cluster.clone().raise_format(format).await?;
    }
    if followed.newest.borrow().1.format != VolumeFormat::New {
        headers.iter_mut().for_each(Header::drop_frame);
    }
    Ok(())
}

/// Starts a new generation of the log. The former checkpoint stays its head, unless the map is
/// ahead of it.
pub(crate) async fn start_generation(
    cluster: &Cluster,
    volume: &Metadata,
    is_map_ahead: bool,
) -> Result<(Head, WindowBlocks), Error> {
    let plan = WindowPlan { first: BlockIndex(0), after: None, avoid: Default::default() };
    let head = first_head(volume, cluster.identity);
    let window = cluster.open_window_beside(plan, (!is_map_ahead).then(|| head.clone())).await?;
    Ok((head, window))
}

pub(crate) async fn find(services: &Services, name: &str) -> Result<Metadata, OpenError> {
    let found = services.meta.volume_by_name(name).await?;
    found.ok_or_else(|| OpenError::NoSuchVolume { name: name.to_owned() })
}

/// The key for the pages, if the volume is encrypted.
pub(crate) async fn cipher(
    volume: &Metadata,
    options: &Options,
) -> Result<Option<VolumeKey>, OpenError> {
    let Some(key) = volume.key.clone() else { return Ok(None) };
    let name = volume.name.clone();
    match (options.unlock)(name.clone(), key).await {
        Ok(key) => Ok(Some(key)),
        Err(source) => Err(OpenError::Key { name, source }),
    }
}

pub(crate) fn find_snapshot<'a>(
    volume: &'a Metadata,
    name: &str,
) -> Result<&'a Snapshot, OpenError> {
    let missing =
        || OpenError::NoSuchSnapshot { volume: volume.name.clone(), snapshot: name.to_owned() };
    match volume.snapshots.iter().find(|snapshot| snapshot.name == name).ok_or_else(missing)? {
        found if found.keeps_data() => Ok(found),
        _ => Err(MetadataError::from(Refusal::NotFilled { name: volume.name.clone() }).into()),
    }
}

/// The first head of a generation. It keeps the former checkpoint, if there is one.
fn first_head(volume: &Metadata, identity: Identity) -> Head {
    let position = LogPosition { inode: identity.inode, block: BlockIndex(0), offset: 0 };
    match &volume.head {
        Some(head) => Head { epoch: identity.epoch, position, ..head.clone() },
        None => {
            let inode = INodeIndex(0);
            let epoch = identity.epoch;
            Head {
                volume: volume.id,
                inode,
                blocks: 0,
                epoch,
                position,
                used_bytes: 0,
                adopted: None,
                clock: None,
            }
        }
    }
}
