//! Makes changes durable.
//!
//! A sync adds the changed entries to the [intent log](super::intent_log), and syncs the data file once. A *write-back* later
//! [stores them in the tables](Tables::store), while other syncs go on. The sync does that itself if there is
//! no log or no room in it, or if the store is about to run out of free slots.
//!
//! A slot is freed only when its cleared entry is in the tables and has left the log. Otherwise a crash could leave the data
//! of a new block with the entry of the old one.
//!
//! After a failed step the store is poisoned: the kernel reports a write-back error only once, so
//! later syncs could succeed although data was lost. Opening the store drops cached pages, because
//! they may differ from the disk.

use super::Mfile;
use super::changes::Changes;
use super::commit::CommitResult;
use super::intent_log::IntentLog;
use super::tables::Tables;
use crate::superblock::{StoreFormat, Superblock};
use crate::{DataFile, Error};

impl Mfile {
    /// Returns after the sync with this number.
    pub(super) fn join_sync(&self, number: u64) -> Result<(), Error> {
        match self.commit.commit(number, || self.or_poison(|| self.sync_round())) {
            CommitResult::Done => Ok(()),
            CommitResult::Failed(error) => Err(error),
            CommitResult::Poisoned => Err(self.poisoned()),
        }
    }

    fn sync_round(&self) -> Result<(), Error> {
        let mut changes = self.lock().index.take_changes();
        let has_entries = changes.count() > 0;
        let can_wait = has_entries && !self.lock().index.needs_freed_slots();
        if let Some(log) = self.log.get().filter(|log| can_wait && log.has_room(&changes)) {
            return log.commit(&*self.data, changes);
        }
        if changes.data {
            self.data.sync().map_err(Error::io("sync", &self.data_path))?;
        }
        if has_entries {
            let tables = self.tables.lock();
            self.empty_log(&tables)?;
            changes.note_synced();
            tables.store(&self.pieces, &changes)?;
            self.free_slots(&changes);
        }
        Ok(())
    }

    /// Moves the entries of the log to the tables.
    pub(super) fn empty_log(&self, tables: &Tables) -> Result<(), Error> {
        let Some(log) = self.log.get() else { return Ok(()) };
        self.or_poison(|| {
            let Some(logged) = log.take() else { return Ok(()) };
            tables.store(&self.pieces, &logged.changes)?;
            log.release(&*tables.data, &logged)?;
            self.free_slots(&logged.changes);
            Ok(())
        })
    }

    pub(super) fn add_log(&self) -> Result<(), Error> {
        let tables = self.tables.lock();
        if self.log.get().is_some() {
            return Ok(());
        }
        let Self { geometry, data_path, .. } = self;
        let log = IntentLog::create(&*tables.data, data_path, *geometry)?;
        self.or_poison(|| tables.data.sync().map_err(Error::io("sync", data_path)))?;
        self.store_format(StoreFormat::IntentLog)?;
        self.log.get_or_init(|| log);
        Ok(())
    }

    pub(super) fn add_synced_lengths(&self) -> Result<(), Error> {
        self.add_log()?;
        let _tables = self.tables.lock();
        if !self.lock().index.records_synced_lengths {
            self.store_format(StoreFormat::SyncedLengths)?;
            self.lock().index.records_synced_lengths = true;
        }
        Ok(())
    }

    fn store_format(&self, format: StoreFormat) -> Result<(), Error> {
        let Self { geometry, identity, .. } = self;
        let superblock = Superblock { geometry: *geometry, peer: identity.peer(), format };
        identity.replace(DataFile::Superblock, superblock.encode())
    }

    fn free_slots(&self, stored: &Changes) {
        self.lock().index.free_slots(&stored.freed_slots());
    }

    /// Runs a step unless the store is poisoned, and poisons it if the step fails.
    fn or_poison(&self, step: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        if self.lock().poisoned {
            return Err(self.poisoned());
        }
        step().inspect_err(|error| {
            if !std::mem::replace(&mut self.lock().poisoned, true) {
                error.log_failed_sync();
            }
        })
    }
}
