//! The *intent log*: the latest changes of the tables, in the data file, so that one sync covers them and the data.
//!
//! It follows the last slot. Each sector of its first page has a copy of the header, with the layout of a [small file](SmallFile). Its content is the `u64`
//! number of the first entry that the tables may lack.
//!
//! The other pages are a ring of [entries](super::intent), each at its number modulo the size of the ring. [`live_entries`] says
//! where the log ends.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::PAGE;
use super::changes::Changes;
use super::intent::{INTENT_LEN, Intent, live_entries};
use crate::disk::DiskFile;
use crate::small_file::SmallFile;
use crate::{Error, Geometry};

const HEADER: SmallFile<u64> = SmallFile::new(b"TORUSINT", 1);
const HEADER_LEN: usize = 24;
const SECTOR: usize = 512;
const PER_PAGE: u64 = PAGE as u64 / INTENT_LEN as u64;

/// The ring's size in entries for a store with `slots` slots. At most 1 MiB, which is enough for 2 GiB of new blocks.
fn capacity(slots: u64) -> u64 {
    (4 * slots).next_multiple_of(PER_PAGE).clamp(2 * PER_PAGE, 256 * PER_PAGE)
}

/// The size in bytes of the log of a store with `slots` slots.
pub(super) fn length(slots: u64) -> u64 {
    u64::from(PAGE) + capacity(slots) * INTENT_LEN as u64
}

pub(super) struct IntentLog {
    path: PathBuf,
    /// The offset of the log in the data file.
    offset: u64,
    capacity: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The number of the first entry, as stored in the header on the disk.
    start: u64,
    /// The number of the next entry.
    end: u64,
    /// The entries already on the page of `end`, kept because a partial page write makes the kernel read the rest.
    page: Vec<u8>,
    logged: Logged,
}

/// Changes that are durable in the log, but not in the tables.
#[derive(Default)]
pub(super) struct Logged {
    pub(super) changes: Changes,
    /// The number of the first entry after these changes.
    end: u64,
}

impl IntentLog {
    fn new(path: &Path, Geometry { block_size, capacity_blocks }: Geometry) -> Self {
        Self {
            path: path.to_owned(),
            offset: capacity_blocks * u64::from(block_size),
            capacity: capacity(capacity_blocks),
            state: Mutex::default(),
        }
    }

    /// Adds an empty log to the data file. The caller must sync it.
    pub(super) fn create(
        file: &dyn DiskFile,
        path: &Path,
        geometry: Geometry,
    ) -> Result<Self, Error> {
        let log = Self::new(path, geometry);
        let length = length(geometry.capacity_blocks);
        file.allocate(log.offset + length).map_err(Error::io("reserve", path))?;
        // The first write to reserved space makes a sync commit the metadata of the file system.
        let zeros = vec![0; usize::try_from(length).unwrap_or_default()];
        file.write_direct_at(log.offset, &zeros).map_err(Error::io("write", path))?;
        log.write_header(file, 0)?;
        Ok(log)
    }

    /// Reads the log of a store, with `None` for each damaged entry. Its entries must be stored in the tables, and then it must be [restarted](Self::restart).
    pub(super) fn open(
        file: &dyn DiskFile,
        path: &Path,
        geometry: Geometry,
    ) -> Result<(Self, Vec<Option<Intent>>), Error> {
        let mut log = Self::new(path, geometry);
        let what = "the header of its intent log is missing or wrong";
        let damaged = || Error::Damaged { path: path.to_owned(), what };
        let start = log.read_header(file)?.ok_or_else(damaged)?;
        let (ring, mut errors) = log.read_ring(file);
        let (start, intents) = live_entries(&ring, start);
        // A read error may be transient, and continuing would discard the entries permanently.
        let mut needed = (start..=start + intents.len() as u64).map(|number| log.page_of(number));
        if let Some(error) = needed.find_map(|page| errors.remove(&page)) {
            return Err(Error::io("read", path)(error));
        }
        log.state.get_mut().start = start;
        Ok((log, intents))
    }

    /// Whether the data file has a log.
    pub(super) fn exists(
        file: &dyn DiskFile,
        path: &Path,
        geometry: Geometry,
    ) -> Result<bool, Error> {
        Ok(Self::new(path, geometry).read_header(file)?.is_some())
    }

    /// Empties a log that was just opened. A crash may have left entries beyond its end, so their numbers are skipped.
    pub(super) fn restart(&self, file: &dyn DiskFile) -> Result<(), Error> {
        let end = (self.state.lock().start + self.capacity).next_multiple_of(PER_PAGE);
        self.state.lock().end = end;
        self.release(file, &Logged { end, ..Logged::default() })
    }

    /// Whether these changes fit, with their confirmation and the rest of its page.
    pub(super) fn has_room(&self, changes: &Changes) -> bool {
        let state = self.state.lock();
        let end = state.end + changes.count() as u64 + 1;
        end.next_multiple_of(PER_PAGE) <= state.start + self.capacity
    }

    pub(super) fn is_half_full(&self) -> bool {
        let state = self.state.lock();
        state.end - state.start >= self.capacity / 2
    }

    /// Makes changes and their data durable with one sync. Only one caller may do so at a time.
    ///
    /// The confirmation and the synced lengths are written before this returns, so they survive a
    /// crash of the process. They are durable after the next sync.
    pub(super) fn commit(&self, file: &dyn DiskFile, mut changes: Changes) -> Result<(), Error> {
        self.append(file, &mut self.state.lock(), Intent::all_of(&changes))?;
        file.sync().map_err(Error::io("sync", &self.path))?;
        let state = &mut *self.state.lock();
        let has_seals =
            changes.seals.iter().any(|(slot, entry)| entry.content_seal(*slot).is_some());
        let synced = changes.synced.iter().map(|(slot, entry)| Intent::Set(*slot, *entry));
        // The confirmation comes first, as it says that all entries before it are durable.
        self.append(file, state, has_seals.then_some(Intent::Confirmed).into_iter().chain(synced))?;
        changes.note_synced();
        state.logged.changes.add(changes);
        state.logged.end = state.end;
        Ok(())
    }

    /// Takes the logged changes that are not in the tables yet, if there are any.
    pub(super) fn take(&self) -> Option<Logged> {
        Some(std::mem::take(&mut self.state.lock().logged)).filter(|it| it.changes.count() > 0)
    }

    /// Drops entries that are in the tables now. Only then may the slots that they clear be reused.
    pub(super) fn release(&self, file: &dyn DiskFile, stored: &Logged) -> Result<(), Error> {
        self.write_header(file, stored.end)?;
        file.sync().map_err(Error::io("sync", &self.path))?;
        self.state.lock().start = stored.end;
        Ok(())
    }

    fn append(
        &self,
        file: &dyn DiskFile,
        state: &mut State,
        intents: impl Iterator<Item = Intent>,
    ) -> Result<(), Error> {
        let mut intents = intents.peekable();
        while let Some(intent) = intents.next() {
            if state.end.is_multiple_of(PER_PAGE) {
                state.page.clear();
            }
            state.page.extend(intent.encode(state.end));
            if state.page.len() == PAGE as usize || intents.peek().is_none() {
                self.write_page(file, self.page_of(state.end), &state.page)?;
            }
            state.end += 1;
        }
        Ok(())
    }

    /// The offset of the page with this entry.
    fn page_of(&self, number: u64) -> u64 {
        self.offset + (1 + number % self.capacity / PER_PAGE) * u64::from(PAGE)
    }

    fn write_header(&self, file: &dyn DiskFile, start: u64) -> Result<(), Error> {
        let mut sector = HEADER.encode(&start);
        sector.resize(SECTOR, 0);
        self.write_page(file, self.offset, &sector.repeat(PAGE as usize / SECTOR))
    }

    fn write_page(&self, file: &dyn DiskFile, offset: u64, content: &[u8]) -> Result<(), Error> {
        let mut page = [0; PAGE as usize];
        page[..content.len()].copy_from_slice(content);
        file.write_at(offset, &page).map_err(Error::io("write", &self.path))
    }

    fn read_header(&self, file: &dyn DiskFile) -> Result<Option<u64>, Error> {
        let found = file.length().map_err(Error::io("get the length of", &self.path))?;
        if found < self.page_of(self.capacity - 1) + u64::from(PAGE) {
            return Ok(None);
        }
        let mut bytes = [0; PAGE as usize];
        file.read_from_disk(self.offset, &mut bytes).map_err(Error::io("read", &self.path))?;
        // The header's copies differ after a torn write. The tables were complete before it began, so the highest wins.
        Ok(bytes
            .chunks(SECTOR)
            .filter_map(|it| HEADER.decode(&self.path, &it[..HEADER_LEN]).ok())
            .max())
    }

    /// Reads the ring. Unreadable pages are filled with zeros, and their errors are returned by offset.
    fn read_ring(&self, file: &dyn DiskFile) -> (Vec<u8>, BTreeMap<u64, io::Error>) {
        let mut ring = vec![0; usize::try_from(self.capacity).unwrap_or_default() * INTENT_LEN];
        let mut errors = BTreeMap::new();
        if file.read_from_disk(self.page_of(0), &mut ring).is_err() {
            let offsets = (self.page_of(0)..).step_by(PAGE as usize);
            for (page, offset) in ring.chunks_mut(PAGE as usize).zip(offsets) {
                if let Err(error) = file.read_from_disk(offset, page) {
                    page.fill(0);
                    errors.insert(offset, error);
                }
            }
        }
        (ring, errors)
    }
}
