//! Finds the [files](DataFile) that the data directory of a running daemon has lost, and writes them again.
//!
//! Nothing is written to a directory that has taken the place of the locked one, as after an unmount, nor to a store that
//! has lost its blocks.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use strum::IntoEnumIterator;

use crate::data_file::Source;
use crate::{DataFile, Error, FenceTable, Inode, PeerIdentity, spare};

/// Detects and restores lost files of a data directory. Its methods do blocking I/O.
pub struct Custodian {
    identity: Arc<PeerIdentity>,
    fences: OnceLock<Arc<FenceTable>>,
    /// Set when the file system has refused a hard link.
    lacks_links: OnceLock<()>,
    /// The inodes of the tables that the store has open.
    tables: Mutex<BTreeMap<DataFile, Inode>>,
}

impl Custodian {
    pub fn new(identity: Arc<PeerIdentity>) -> Self {
        Self {
            identity,
            fences: OnceLock::new(),
            lacks_links: OnceLock::new(),
            tables: Mutex::default(),
        }
    }

    pub fn identity(&self) -> &Arc<PeerIdentity> {
        &self.identity
    }

    /// Starts to check the files of the store too. Called once the store is open.
    pub fn add_store(&self, fences: Arc<FenceTable>) {
        assert!(self.fences.set(fences).is_ok(), "a store is opened once");
    }

    /// The files that are missing or were cut short, and that can be written again.
    pub fn lost(&self) -> Result<Vec<DataFile>, Error> {
        let lost = |file| self.is_lost(file).map(|it| it.then_some(file)).transpose();
        DataFile::iter().filter_map(lost).collect()
    }

    /// Writes a file again if it is lost.
    pub fn restore(&self, file: DataFile) -> Result<(), Error> {
        if !self.is_lost(file)? {
            return Ok(());
        }
        match file.source() {
            Source::Memory => self.identity.write_again(file)?,
            Source::Spare(spare) => spare::link(&self.identity, spare, file)?,
            // A new table has no spare yet, so this case needs no warning.
            Source::Table(table) => return self.add_spare(table, file),
            Source::FenceTable => self.fences.get().map_or(Ok(()), |fences| fences.store())?,
            Source::Unneeded | Source::Nowhere => unreachable!("{file:?} is never restored"),
        }
        let path = self.identity.path(file);
        tracing::warn!("{} was deleted, replaced or cut short; wrote it again", path.display());
        Ok(())
    }

    /// Renames the fence file to the name that versions before feature level 11 do not know.
    pub fn rename_fences(&self) -> Result<(), Error> {
        let Some(fences) = self.fences.get() else { return Ok(()) };
        match self.identity.is_in_place()? {
            true => fences.rename(self.identity.path(DataFile::Fences)),
            false => Ok(()),
        }
    }

    fn is_lost(&self, file: DataFile) -> Result<bool, Error> {
        let Self { identity, fences, lacks_links, .. } = self;
        if !identity.is_in_place()?
            || file.is_in_store() && (fences.get().is_none() || !identity.has(DataFile::Data)?)
        {
            return Ok(false);
        }
        Ok(match file.source() {
            Source::Memory => identity.has_lost(file)?,
            Source::Table(_) if lacks_links.get().is_some() => false,
            Source::Spare(spare) => self.names_of(file, spare)? == [false, true],
            Source::Table(table) => self.names_of(table, file)? == [true, false],
            Source::FenceTable => {
                fences.get().map_or(Ok(false), |it| it.has_lost(&identity.path(file)))?
            }
            Source::Unneeded | Source::Nowhere => false,
        })
    }

    /// Whether the table's name and its spare's name each refer to the file that the store has open. The open file is
    /// taken to be the inode that was seen first, because another file may take one of the names later.
    fn names_of(&self, table: DataFile, spare: DataFile) -> Result<[bool; 2], Error> {
        let found = [self.identity.inode(table)?, self.identity.inode(spare)?];
        // If there is a spare, it was linked to the table when the store was opened.
        let Some(first) = found[1].or(found[0]) else { return Ok([false; 2]) };
        let open = *self.tables.lock().entry(table).or_insert(first);
        Ok(found.map(|inode| inode == Some(open)))
    }

    fn add_spare(&self, table: DataFile, name: DataFile) -> Result<(), Error> {
        match spare::link(&self.identity, table, name) {
            Err(error) if spare::is_unsupported(&error) => {
                tracing::warn!(
                    "the file system of {} has no hard links, so the store fails if one of its tables is \
                     deleted",
                    self.identity.dir().display()
                );
                self.lacks_links.get_or_init(|| ());
                Ok(())
            }
            linked => linked,
        }
    }
}

#[cfg(test)]
mod tests;
