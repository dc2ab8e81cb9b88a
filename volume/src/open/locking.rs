//! Takes the lock of a volume, and decides whether the journal of this host continues its content.

use torus_blockstore::Epoch;
use torus_metadata_core::{
    Command, Error as MetadataError, FeatureLevel, Lock, Outcome, Queries, Refusal, SessionId,
    Volume as Metadata, WriterId,
};

use crate::cluster::Services;
use crate::journal::{Journal, new_writer};
use crate::{JournalDirectory, OpenError, Options};

pub(super) fn open_journal(at: &JournalDirectory, volume: &Metadata) -> Result<Journal, OpenError> {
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
pub(super) struct Locked {
    pub(super) session: SessionId,
    pub(super) epoch: Epoch,
    pub(super) journal: Option<Journal>,
    /// See [`Volume::whole_since`](crate::Volume::whole_since).
    pub(super) whole_since: Epoch,
    pub(super) is_first_writer: bool,
}

impl Locked {
    /// The lock of a writer without a journal. `before` is the volume before it was locked.
    fn new(session: SessionId, epoch: Epoch, before: &Metadata) -> Self {
        let is_first_writer = before.epoch == Epoch(0);
        Self { session, epoch, journal: None, whole_since: Epoch(0), is_first_writer }
    }
}

/// `now` must have been read after the journal was opened. Until then its former process could still take the lock, and a
/// journal that seems outdated is emptied.
pub(super) async fn lock_as_writer(
    services: &Services,
    now: Metadata,
    session: SessionId,
    journal: Option<Journal>,
    options: &Options,
) -> Result<Locked, OpenError> {
    let epoch = match journal {
        Some(journal) => return lock_again(services, now, session, journal, options).await,
        None if options.keeps_writer => stand_in(services, &now, session).await?,
        None => lock(services, &now, session, None).await?,
    };
    Ok(Locked::new(session, epoch, &now))
}

/// Takes the lock for a writer with a journal, at once if its former process had it.
async fn lock_again(
    services: &Services,
    mut now: Metadata,
    session: SessionId,
    mut journal: Journal,
    options: &Options,
) -> Result<Locked, OpenError> {
    loop {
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
            // The clients of this process already got errors, so only another holder must be told of the loss.
            if journal.holder() != options.holder {
                journal.note_loss();
            }
            // Taking the lock gives the volume the journal's ID, so outdated entries must be discarded first.
            let had_writes = journal.restart(new_writer(), options.holder);
            warn_of_loss(&now, had_writes);
        }
        // If the lock expired now, its epoch would stay, and the crash of its client would go unnoticed.
        if let Some(Lock { owner, .. }) = now.lock.take_if(|_| !is_former) {
            return Err(OpenError::InUse { name: now.name, owner });
        }
        // The journal stays handed over while another client has the lock.
        let writer = if takes_turn { new_writer() } else { journal.writer() };
        match lock(services, &now, session, Some(writer)).await {
            Err(OpenError::Metadata(MetadataError::Refused(Refusal::StaleEpoch { .. }))) => {
                now = refresh(services, &now).await?;
            }
            locked => {
                let epoch = locked?;
                if takes_turn {
                    journal.restart(writer, options.holder);
                }
                journal.set_holder(options.holder);
                journal.shared_in = options.is_shared.then_some(epoch);
                let whole_since = match (is_whole, now.windows.is_empty()) {
                    (true, _) => Epoch(0),
                    // The last writer has closed the volume, and needs no journal.
                    (false, true) => now.epoch,
                    (false, false) => epoch,
                };
                let journal = Some(journal);
                return Ok(Locked { journal, whole_since, ..Locked::new(session, epoch, &now) });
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
    // The format may have changed since `volume` was read. The level never falls, so the view can save a query.
    let known = services.view.read().level.filter(|level| *level >= FeatureLevel::ROOM);
    let level = if let Some(level) = known { level } else { services.meta.level().await? };
    let command = match volume.needs_new_client() {
        _ if level >= FeatureLevel::ROOM => {
            let level = Some(FeatureLevel::OWN);
            Command::LockPlacedVolume { volume: volume.id, session, writer, former, level }
        }
        _ if level >= FeatureLevel::COMPACTION => {
            Command::LockAnyVolume { volume: volume.id, session, writer, former }
        }
        true => Command::LockFedVolume { volume: volume.id, session, writer, former },
        false => Command::LockVolume { volume: volume.id, session, writer, former },
    };
    match services.meta.execute(command).await {
        Ok(applied) => match applied.outcome {
            Outcome::Epoch(epoch) => Ok(epoch),
            _ => {
                Err(MetadataError::Protocol { what: "the answer to LockVolume is not an epoch" }
                    .into())
            }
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
