//! Opens a volume: locks and recovers it, starts a new log generation, and starts its writer.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use torus_blockstore::{BlockIndex, Epoch, INodeIndex};
use torus_metadata::{
    Command, Error as MetadataError, FeatureLevel, Followed, Head, Lock, LogPosition, Outcome,
    Queries, Refusal, SessionId, Snapshot, SnapshotId, Volume as Metadata, VolumeFormat, WriterId,
};

use crate::cluster::{Cluster, Services, WindowPlan};
use crate::format::{Present, Writing, wanted_format};
use crate::forwarding::Forwardings;
use crate::journal::{Journal, new_writer};
use crate::key::VolumeKey;
use crate::log::{Identity, WindowBlocks};
use crate::map::Map;
use crate::record::Header;
use crate::recovery::{Recovered, Tail, recover};
use crate::session::{Held, Lease, keep, open_session};
use crate::status::Status;
use crate::writer::{Start, Writer};
use crate::{Error, JournalDirectory, OpenError, Options, Volume};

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

/// Opens a volume again that has failed, so that its users can go on. It may have another name now.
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
        let lease = Lease::until(Instant::now() + options.session_ttl);
        let session = open_session(&services.meta, &options).await?;
        let result = lock_and_start(&services, &found, &options, session, lease, cipher).await;
        if result.is_err() {
            // Frees the lock now instead of when the session expires. The first error is the one to
            // report.
            let _ = services.meta.execute(Command::CloseSession(session)).await;
        }
        result
    })
}

/// Restores a volume to one of its snapshots. The volume must not be open.
///
/// # Errors
/// [`OpenError::InUse`], [`OpenError::NoSuchSnapshot`], or an error of the recovery that comes
/// first: it makes sure that no former writer can add anything.
pub async fn restore(
    services: Services,
    name: &str,
    snapshot: &str,
    options: Options,
) -> Result<(), OpenError> {
    loop {
        let found = find(&services, name).await?;
        let wanted = find_snapshot(&found, snapshot)?.id;
        open(services.clone(), name, options.clone()).await?.close().await?;
        let session = open_session(&services.meta, &options).await?;
        let restored = restore_locked(&services, &found, wanted, session).await;
        // Frees the lock now instead of when the session expires.
        let _ = services.meta.execute(Command::CloseSession(session)).await;
        if restored? {
            return Ok(());
        }
        tracing::info!(volume = name, "another client opened the volume; restoring again");
    }
}

/// Moves the head to the snapshot; `false` if the volume was opened since and its log must be
/// recovered first.
async fn restore_locked(
    services: &Services,
    volume: &Metadata,
    snapshot: SnapshotId,
    session: SessionId,
) -> Result<bool, OpenError> {
    let epoch = lock(services, volume, session, None).await?;
    let now = find(services, &volume.name).await?;
    if now.id != volume.id || !now.windows.is_empty() {
        return Ok(false);
    }
    let command = Command::RestoreSnapshot { volume: volume.id, epoch, snapshot };
    services.meta.execute(command).await?;
    Ok(true)
}

async fn lock_and_start(
    services: &Services,
    found: &Metadata,
    options: &Options,
    session: SessionId,
    lease: Lease,
    cipher: Option<VolumeKey>,
) -> Result<Volume, OpenError> {
    let deadline = Instant::now() + options.attach_timeout;
    let Locked { epoch, mut journal, whole_since, is_first_writer } = match &options.journal {
        Some(directory) => lock_again(services, found, session, directory, options).await?,
        None if options.keeps_writer => {
            Locked::new(stand_in(services, found, session).await?, found)
        }
        None => Locked::new(lock(services, found, session, None).await?, found),
    };
    let held = Held::Lock { volume: found.id, epoch };
    let lost = keep(&services.meta, options, session, held, lease.clone());
    let mut cluster = Cluster::new(services, found, epoch, options, cipher);
    // Read under the lock: from now on the former writer can commit neither windows nor heads.
    let followed = timeout_at(deadline, cluster.follow()).await;
    let mut followed = followed.map_err(|_| OpenError::TimedOut)??;
    let volume = followed.newest.borrow().1.clone();
    if volume.head.is_none() && cluster.pool.space(volume.id).free == 0 {
        return Err(OpenError::NoSpace { name: volume.name });
    }
    cluster.forwardings = Forwardings::of(&volume, None);
    let budget = (volume.format == VolumeFormat::New).then(|| options.patch_budget());
    let Recovered { map, replayed, mut tail } =
        recover(&cluster, &volume, budget, options.keeps_writer, deadline).await?;
    let raised = settle_format(&cluster, options, is_first_writer, &followed, &map, tail.as_mut());
    timeout_at(deadline, raised).await.map_err(|_| OpenError::TimedOut)??;
    let has_writes = journal.as_ref().is_some_and(|journal| !journal.is_empty());
    let is_map_ahead = replayed || tail.is_some() || has_writes || volume.head.is_none();
    let begun = timeout_at(deadline, start_generation(&mut cluster, &volume, is_map_ahead)).await;
    let (head, window, inodes) = begun.map_err(|_| OpenError::TimedOut)??;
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
        journal,
        window,
        inodes,
        status: status.clone(),
        stopped: None,
        metadata: volume,
        groups: services.groups.clone(),
    };
    let (sender, requests) = mpsc::channel(QUEUE);
    let mut writer = Writer::new(cluster, options, start, lost);
    tokio::spawn(async move {
        let closer = writer.run(requests, &mut followed).await;
        // The caller may be gone; the volume is closed all the same.
        let _ = closer.send(writer.release().await);
    });
    let mut volume = Volume::new(found, sender, status, None);
    (volume.epoch, volume.has_lost_writes) = (epoch, has_lost_writes);
    volume.whole_since = whole_since;
    volume.lease = options.is_shared.then_some(lease);
    if is_map_ahead {
        // The new generation takes effect when the head moves. Until then, another recovery would
        // start from the old log again. So the journal is replayed completely or not at all, although
        // the old log may have some of its writes already.
        volume.checkpoint().await?;
    }
    if let Some((peers, block)) = rewritten
        && let Err(error) = pool.delete(peers, vec![block], epoch).await
    {
        // A sweep deletes it later.
        tracing::info!(%block, %error, "cannot delete the old end of the log on all peers");
    }
    Ok(volume)
}

/// Asks for the format that the volume needs. If older clients are in the way, the end of the log loses its frames, so that it
/// is written again as plain records.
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
    cluster: &mut Cluster,
    volume: &Metadata,
    is_map_ahead: bool,
) -> Result<(Head, WindowBlocks, Vec<INodeIndex>), Error> {
    let mut inodes = cluster.clone().reserve_inodes(INODES).await?;
    cluster.identity.inode = inodes.remove(0);
    let plan = WindowPlan { first: BlockIndex(0), after: None, avoid: Default::default() };
    let window = cluster.clone().open_window(plan).await?;
    let head = first_head(volume, cluster.identity);
    if !is_map_ahead {
        cluster.commit_head(head.clone()).await?;
    }
    Ok((head, window, inodes))
}

pub(crate) async fn find(services: &Services, name: &str) -> Result<Metadata, OpenError> {
    let found = services.meta.volume_by_name(name).await?;
    found.ok_or_else(|| OpenError::NoSuchVolume { name: name.to_owned() })
}

/// What encrypts and decrypts the pages, if the volume is encrypted.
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

fn unexpected(what: &'static str) -> OpenError {
    MetadataError::Protocol { what }.into()
}

fn open_journal(at: &JournalDirectory, volume: &Metadata) -> Result<Journal, OpenError> {
    match Journal::open(at, volume.id, new_writer()) {
        Ok(Ok(journal)) => Ok(journal),
        Ok(Err(pid)) => {
            let process = pid.map_or("another process".to_owned(), |pid| format!("process {pid}"));
            let owner = volume.lock.as_ref().map(|lock| lock.owner.clone());
            let owner = owner.unwrap_or_else(|| format!("{process} of this host"));
            Err(OpenError::InUse { name: volume.name.clone(), owner })
        }
        Err(source) => Err(OpenError::Journal { directory: at.path.clone(), source }),
    }
}

/// The lock of a writer.
struct Locked {
    epoch: Epoch,
    journal: Option<Journal>,
    /// See [`Volume::whole_since`].
    whole_since: Epoch,
    is_first_writer: bool,
}

impl Locked {
    /// That of a writer without a journal. `before`: the volume before it was locked.
    fn new(epoch: Epoch, before: &Metadata) -> Self {
        let is_first_writer = before.epoch == Epoch(0);
        Self { epoch, journal: None, whole_since: Epoch(0), is_first_writer }
    }
}

/// Takes the lock for a writer with a journal, at once if its former process had it.
async fn lock_again(
    services: &Services,
    found: &Metadata,
    session: SessionId,
    directory: &JournalDirectory,
    options: &Options,
) -> Result<Locked, OpenError> {
    let mut journal = open_journal(directory, found)?;
    loop {
        let now = refresh(services, found).await?;
        let is_former = now.writer == Some(journal.writer());
        let may_return = |epoch| options.is_shared && is_unbroken_since(&now, epoch);
        let takes_turn = journal.handed_over().is_some_and(may_return);
        let is_complete = is_former || takes_turn;
        let continues = match options.handed_over {
            Some(epoch) => may_return(epoch),
            None => is_complete && journal.holder() == options.holder,
        };
        let has_other_crashed = !is_former && now.lock.is_none() && !now.windows.is_empty();
        let is_whole = is_complete && !journal.has_loss() && !has_other_crashed;
        if (options.must_continue && !continues) || (options.must_be_whole && !is_whole) {
            return Err(OpenError::Outdated { name: now.name });
        }
        if !is_complete {
            // The clients of this process have had their errors.
            if journal.holder() != options.holder {
                journal.note_loss();
            }
            // The volume gets the journal's ID with the lock. So what is outdated must be gone before.
            let had_writes = journal.restart(new_writer(), options.holder);
            warn_of_loss(&now, had_writes);
        }
        // The journal stays handed over while another client has the lock.
        let writer = if takes_turn { new_writer() } else { journal.writer() };
        match lock(services, &now, session, Some(writer)).await {
            Err(OpenError::Metadata(MetadataError::Refused(Refusal::StaleEpoch { .. }))) => {}
            locked => {
                let epoch = locked?;
                if takes_turn {
                    journal.restart(writer, options.holder);
                }
                journal.set_holder(options.holder);
                journal.shared_in = options.is_shared.then_some(epoch);
                let whole_since = match (is_whole, now.windows.is_empty()) {
                    (true, _) => Epoch(0),
                    // The last writer has closed it, and needs no journal.
                    (false, true) => now.epoch,
                    (false, false) => epoch,
                };
                let journal = Some(journal);
                return Ok(Locked { journal, whole_since, ..Locked::new(epoch, &now) });
            }
        }
    }
}

/// Whether only clients with journals have had the volume since this epoch, and none was evicted. 0 stands for an epoch
/// that is not known.
fn is_unbroken_since(volume: &Metadata, epoch: Epoch) -> bool {
    volume.writer.is_some() && (epoch == Epoch(0) || volume.continuous_since <= Some(epoch))
}

/// Logs that writes are lost which were acknowledged and not flushed. `had_writes`: this host has some of a former
/// process.
fn warn_of_loss(now: &Metadata, had_writes: bool) {
    let volume = &now.name;
    if had_writes {
        tracing::error!(
            volume,
            "another client has used the volume; unflushed writes of this host are lost"
        );
    } else if now.writer.is_some() && now.lock.is_none() && !now.windows.is_empty() {
        tracing::warn!(
            volume,
            "the last client did not close the volume, and its journal is not here; what it had not flushed is lost"
        );
    }
}

/// Takes the lock of a volume that nobody uses, in the name of its last writer. So that writer can take it back,
/// and its journal stays valid.
async fn stand_in(
    services: &Services,
    found: &Metadata,
    session: SessionId,
) -> Result<Epoch, OpenError> {
    loop {
        let now = refresh(services, found).await?;
        // The metadata would let the same writer take the lock from its own former process.
        if let Some(Lock { owner, .. }) = now.lock {
            return Err(OpenError::InUse { name: now.name, owner });
        }
        match lock(services, &now, session, now.writer).await {
            // Somebody else has opened it since.
            Err(OpenError::Metadata(MetadataError::Refused(Refusal::StaleEpoch { .. }))) => {}
            locked => return locked,
        }
    }
}

/// The volume's metadata now.
async fn refresh(services: &Services, found: &Metadata) -> Result<Metadata, OpenError> {
    let now = services.meta.volume_by_id(found.id).await?.map(|(_, volume)| volume);
    now.ok_or_else(|| OpenError::NoSuchVolume { name: found.name.clone() })
}

pub(crate) async fn lock(
    services: &Services,
    volume: &Metadata,
    session: SessionId,
    writer: Option<WriterId>,
) -> Result<Epoch, OpenError> {
    let former = writer.map(|_| volume.epoch);
    // The format may have changed since `volume` was read.
    let may_be_new = volume.format > VolumeFormat::Old
        || services.meta.level().await? >= FeatureLevel::COMPACTION;
    let command = match volume.needs_new_client() {
        _ if may_be_new => Command::LockAnyVolume { volume: volume.id, session, writer, former },
        true => Command::LockFedVolume { volume: volume.id, session, writer, former },
        false => Command::LockVolume { volume: volume.id, session, writer, former },
    };
    match services.meta.execute(command).await {
        Ok(applied) => match applied.outcome {
            Outcome::Epoch(epoch) => Ok(epoch),
            _ => Err(unexpected("the answer to LockVolume is not an epoch")),
        },
        Err(MetadataError::Refused(Refusal::InUse { name, owner })) => {
            Err(OpenError::InUse { name, owner })
        }
        Err(MetadataError::Refused(Refusal::NoSuchVolumeId { .. })) => {
            Err(OpenError::NoSuchVolume { name: volume.name.clone() })
        }
        Err(error) => Err(error.into()),
    }
}

/// The first head of a generation. It keeps the former checkpoint, if there is one.
fn first_head(volume: &Metadata, identity: Identity) -> Head {
    let position = LogPosition { inode: identity.inode, block: BlockIndex(0), offset: 0 };
    match &volume.head {
        Some(head) => Head { epoch: identity.epoch, position, ..head.clone() },
        None => {
            let (inode, epoch) = (INodeIndex(0), identity.epoch);
            Head {
                volume: volume.id,
                inode,
                blocks: 0,
                epoch,
                position,
                used_bytes: 0,
                adopted: None,
            }
        }
    }
}
