//! Fencing: the highest epoch of each volume that this peer has seen. It is durable, and rejects a
//! writer whose volume was taken over.
//!
//! An append is admitted by [`FenceTable::admit`] and holds its [`Admission`] while it writes.
//! [`FenceTable::raise`] waits for admitted appends of older epochs. So after a new owner's raise
//! has returned, the old owner can write nothing more here.
//!
//! A new epoch rejects older ones as soon as its raise begins. It has no other effect until it is
//! durable, because a restart could lose it.
//!
//! The [file](DataFile::Fences) is a sequence of 32-byte records, integers little-endian. No record
//! crosses a sector. The first has the form of a [`SmallFile`]. Each further record is a raised
//! epoch. The highest epoch of a volume counts:
//!
//! | offset | size | field   | meaning                         |
//! |-------:|-----:|---------|---------------------------------|
//! |      0 |    8 | volume  | [`VolumeId`]                    |
//! |      8 |    8 | epoch   | [`Epoch`]                       |
//! |     16 |    8 | number  | number of the record, from 1    |
//! |     24 |    4 |         | zero                            |
//! |     28 |    4 | crc     | CRC-32 (IEEE) of all before it  |
//!
//! Each record is synced before the next is written, so a crash can tear only the last one. It was
//! not acknowledged and is dropped. Any other invalid record is corruption. So raises that wait
//! together are not appended: the file is replaced, which takes two syncs for any number of them.
//!
//! With a lost epoch two writers could write at once. So if the file is corrupt or missing, the table is *incomplete*, and
//! accepts no raises until it has [learnt](FenceTable::learn) the epochs from the metadata. Only then is a file written, so
//! all this is repeated after a crash.
//!
//! After a failed sync the page cache may return a record that is not on the disk, and a later
//! successful sync does not change that. So the table accepts no raises after a failed sync.
//! Opening it writes its content to a new file and syncs that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::disk::{Disk, DiskFile};
use crate::field::{self, Field};
use crate::small_file::{SmallFile, corrected, length_of, read_file, temporary_path, write_file};
use crate::{DataFile, Epoch, Error, PeerIdentity, VolumeId};

/// The header of the file. Its content is zero.
const HEADER: SmallFile<[u8; 16]> = SmallFile::new(b"TORUSFNC", 1);
/// Length of a record in bytes.
const LEN: usize = 32;
/// Largest file that is read, in bytes: enough for 32 million volumes.
const LIMIT: usize = 1 << 30;
/// The most epochs that are appended at a time, each with a sync of its own.
const APPENDED_MAX: usize = 2;
/// The file is replaced when it has this many more records than there are volumes.
const OUTDATED_MAX: u64 = 4096;

/// The highest epoch of each volume.
pub struct FenceTable {
    fences: Mutex<BTreeMap<VolumeId, VolumeFence>>,
    /// Notified when an admission ends.
    admission_ended: Condvar,
    /// The epochs that wait for the log. No write of an older one is in progress.
    waiting: Mutex<BTreeMap<VolumeId, Epoch>>,
    log: Mutex<Log>,
}

#[derive(Default)]
struct VolumeFence {
    newest: Epoch,
    /// The newest epoch in the log.
    durable: Epoch,
    /// Number of current admissions by epoch.
    admitted: BTreeMap<Epoch, usize>,
}

/// The durable part of the table.
struct Log {
    /// The disk and the path of the file. `None` for a table in memory.
    place: Option<(Arc<dyn Disk>, PathBuf)>,
    /// The open file. `None` for a table in memory, and while the table is incomplete.
    file: Option<Box<dyn DiskFile>>,
    records: u64,
    poisoned: bool,
}

/// Permission to write. While it is held, a raise to a newer epoch of the volume waits. Do not hold
/// it while waiting for anything but the write itself.
pub struct Admission<'a> {
    table: &'a FenceTable,
    volume: VolumeId,
    epoch: Epoch,
}

impl FenceTable {
    /// A table that is lost when the process ends.
    pub fn in_memory() -> Self {
        Self::at(None)
    }

    /// Opens the table of a data directory. [`Mfile::open`](crate::Mfile::open) creates it.
    pub fn open(identity: &PeerIdentity) -> Result<Self, Error> {
        let names = [identity.has(DataFile::Fences)?, identity.has(DataFile::FormerFences)?];
        let file = if names == [true, false] { DataFile::Fences } else { DataFile::FormerFences };
        let disk = identity.disk();
        let path = identity.path(file);
        let table = Self::at(Some((Arc::clone(disk), path.clone())));
        let read = match names {
            [false, false] => Err(Error::missing(path)),
            // An old file was put back beside the current one, and either may be out of date.
            [true, true] => Err(Error::Damaged { path, what: "there is a second file of fences" }),
            _ => read_file(&**disk, &path, LIMIT).and_then(|bytes| decode(&path, &bytes)),
        };
        match read {
            Ok((epochs, _)) => {
                epochs.into_iter().for_each(|(volume, epoch)| table.learn(volume, epoch));
                table.store()?;
            }
            Err(error @ (Error::Damaged { .. } | Error::Foreign { .. })) => tracing::warn!(
                %error,
                "the fences are lost; writers wait until they are restored from the metadata"
            ),
            Err(error) => return Err(error),
        }
        Ok(table)
    }

    /// Creates an empty table in `dir`. The caller must sync the directory.
    pub(crate) fn create(disk: &dyn Disk, dir: &Path) -> Result<(), Error> {
        write_file(disk, &dir.join(DataFile::FormerFences.name()), &encode(&BTreeMap::new()))
    }

    fn at(place: Option<(Arc<dyn Disk>, PathBuf)>) -> Self {
        let log = Log { place, file: None, records: 0, poisoned: false };
        Self {
            fences: Mutex::default(),
            admission_ended: Condvar::new(),
            waiting: Mutex::default(),
            log: Mutex::new(log),
        }
    }

    /// Whether the table is complete. One that lost its file must first [learn](Self::learn) all epochs and be stored.
    pub fn is_complete(&self) -> bool {
        self.log.lock().check_complete().is_ok()
    }

    /// Adds an epoch that the lost file may have held to an incomplete table. Does no I/O.
    pub fn learn(&self, volume: VolumeId, epoch: Epoch) {
        let mut fences = self.fences.lock();
        let fence = fences.entry(volume).or_default();
        assert!(fence.admitted.is_empty(), "volume {volume} is written to");
        fence.newest = fence.newest.max(epoch);
        fence.durable = fence.durable.max(epoch);
    }

    /// Writes the whole table to a new file. It counts as complete from then on.
    pub fn store(&self) -> Result<(), Error> {
        self.log()?.replace(&self.durable())
    }

    /// The volumes that have a fence.
    pub fn volumes(&self) -> Vec<VolumeId> {
        self.fences.lock().keys().copied().collect()
    }

    /// Removes the fences of volumes that were deleted for good.
    pub fn forget(&self, deleted: &[VolumeId]) -> Result<(), Error> {
        let mut log = self.log()?;
        log.check_complete()?;
        let mut fences = self.fences.lock();
        for volume in deleted {
            // A raise may be waiting for an admission.
            if fences.get(volume).is_some_and(|fence| fence.admitted.is_empty()) {
                fences.remove(volume);
            }
        }
        drop(fences);
        log.replace(&self.durable())
    }

    fn durable(&self) -> BTreeMap<VolumeId, Epoch> {
        let fences = self.fences.lock();
        let raised = fences.iter().filter(|(_, fence)| fence.durable > Epoch(0));
        raised.map(|(&volume, fence)| (volume, fence.durable)).collect()
    }

    /// Renames the file within its directory. Does nothing while the file is lost.
    pub(crate) fn rename(&self, to: PathBuf) -> Result<(), Error> {
        let log = &mut *self.log.lock();
        let (Some((disk, path)), Some(_)) = (&mut log.place, &log.file) else { return Ok(()) };
        if *path == to || !disk.exists(path).map_err(Error::io("access", path))? {
            return Ok(());
        }
        disk.rename(path, &to).map_err(Error::io("rename", path))?;
        // A crash may undo this, which does no harm.
        *path = to;
        Ok(())
    }

    /// Whether the file of a complete table has the path `name` and was deleted or truncated, e.g. by a log cleaner.
    pub(crate) fn has_lost(&self, name: &Path) -> Result<bool, Error> {
        let log = self.log.lock();
        let (Some((disk, path)), Some(file)) = (&log.place, &log.file) else { return Ok(false) };
        if path != name {
            return Ok(false);
        }
        if length_of(&**disk, path)?.unwrap_or(0) < (log.records + 1) * LEN as u64 {
            return Ok(true);
        }
        // A record that is written after a truncation extends the file with zeros.
        let mut header = [0; LEN];
        file.read_at(0, &mut header).map_err(Error::io("read", path))?;
        Ok(header == [0; LEN] || !file.is_linked().map_err(Error::io("access", path))?)
    }

    /// The highest known epoch of a volume, or 0.
    pub fn newest(&self, volume: VolumeId) -> Epoch {
        self.fences.lock().get(&volume).map_or(Epoch(0), |fence| fence.newest)
    }

    /// Whether `epoch`, or a higher epoch of `volume`, is durable.
    pub fn is_raised(&self, volume: VolumeId, epoch: Epoch) -> bool {
        self.fences.lock().get(&volume).map_or(Epoch(0), |fence| fence.durable) >= epoch
    }

    /// Admits a write of `epoch`, unless it is fenced: then the error is the highest known epoch.
    /// Raises to newer epochs wait until the admission is dropped. Make sure first that `epoch`
    /// [`is_raised`](Self::is_raised): the data survives a restart, so the epoch must too.
    pub fn admit(&self, volume: VolumeId, epoch: Epoch) -> Result<Admission<'_>, Epoch> {
        let mut fences = self.fences.lock();
        let fence = fences.entry(volume).or_default();
        if epoch < fence.newest {
            return Err(fence.newest);
        }
        *fence.admitted.entry(epoch).or_default() += 1;
        Ok(Admission { table: self, volume, epoch })
    }

    /// Durably rejects all epochs of `volume` below `epoch`. Returns the highest known epoch: if it
    /// is higher than `epoch`, the caller itself is fenced.
    pub fn raise(&self, volume: VolumeId, epoch: Epoch) -> Result<Epoch, Error> {
        // The log is not locked here, so that a slow write of this volume does not delay the raises
        // of others.
        let newest = self.reject_older(volume, epoch);
        self.waiting.lock().insert(volume, newest);
        let log = self.log();
        let mut raised = {
            let mut waiting = self.waiting.lock();
            waiting.remove(&volume);
            waiting.retain(|volume, epoch| !self.is_raised(*volume, *epoch));
            waiting.clone()
        };
        let mut log = log?;
        log.check_complete()?;
        if !self.is_raised(volume, newest) {
            raised.insert(volume, newest);
            self.write(&mut log, raised, (volume, newest))?;
        }
        Ok(newest)
    }

    /// Makes all `raised` epochs durable if that saves syncs, and otherwise the caller's `own`.
    fn write(
        &self,
        log: &mut Log,
        mut raised: BTreeMap<VolumeId, Epoch>,
        own: (VolumeId, Epoch),
    ) -> Result<(), Error> {
        let is_outdated = log.records > self.fences.lock().len() as u64 + OUTDATED_MAX;
        let is_replaced = (raised.len() > APPENDED_MAX || is_outdated) && {
            let mut all = self.durable();
            all.extend(&raised);
            match log.replace(&all) {
                // A record needs neither a new file nor a descriptor.
                Err(error) if !error.is_failed_write() && !log.poisoned => false,
                replaced => replaced.map(|()| true)?,
            }
        };
        if !is_replaced {
            log.append(own.0, own.1)?;
            raised = [own].into();
        }
        let mut fences = self.fences.lock();
        for (volume, epoch) in raised {
            fences.entry(volume).or_default().durable = epoch;
        }
        Ok(())
    }

    /// Rejects older epochs, and waits until their admissions have ended.
    fn reject_older(&self, volume: VolumeId, epoch: Epoch) -> Epoch {
        let mut fences = self.fences.lock();
        loop {
            let fence = fences.entry(volume).or_default();
            fence.newest = fence.newest.max(epoch);
            let newest = fence.newest;
            if fence.admitted.keys().all(|&admitted| newest <= admitted) {
                return newest;
            }
            self.admission_ended.wait(&mut fences);
        }
    }

    /// Locks the log. Fails after a failed sync.
    fn log(&self) -> Result<MutexGuard<'_, Log>, Error> {
        let log = self.log.lock();
        match &log.place {
            Some((_, path)) if log.poisoned => Err(Error::Poisoned { path: path.clone() }),
            _ => Ok(log),
        }
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        let mut fences = self.table.fences.lock();
        let fence = fences.entry(self.volume).or_default();
        let newest = fence.newest;
        if let Some(count) = fence.admitted.get_mut(&self.epoch) {
            *count -= 1;
            if *count == 0 {
                fence.admitted.remove(&self.epoch);
                // Only raises wait, and only for admissions of older epochs.
                if self.epoch < newest {
                    self.table.admission_ended.notify_all();
                }
            }
        }
    }
}

impl Log {
    fn check_complete(&self) -> Result<(), Error> {
        match (&self.place, &self.file) {
            (Some((_, path)), None) => {
                Err(Error::Damaged { path: path.clone(), what: "it is not restored yet" })
            }
            _ => Ok(()),
        }
    }

    /// Replaces the file with a new one that holds `epochs`.
    fn replace(&mut self, epochs: &BTreeMap<VolumeId, Epoch>) -> Result<(), Error> {
        let Some((disk, path)) = &self.place else { return Ok(()) };
        let temporary = temporary_path(path);
        let dir = path.parent().unwrap_or(Path::new("."));
        disk.remove(&temporary).map_err(Error::io("remove", &temporary))?;
        write_file(&**disk, &temporary, &encode(epochs))?;
        let file = disk.open(&temporary).map_err(Error::io("open", &temporary))?;
        disk.rename(&temporary, path).map_err(Error::io("rename", &temporary))?;
        self.file = Some(file);
        self.records = epochs.len() as u64;
        // Until the directory is synced, a crash could bring back the old file.
        let synced = disk.sync_dir(dir);
        self.poisoned = synced.is_err();
        synced.map_err(Error::io("sync", dir))
    }

    fn append(&mut self, volume: VolumeId, epoch: Epoch) -> Result<(), Error> {
        let (Some(file), Some((_, path))) = (&self.file, &self.place) else { return Ok(()) };
        let number = self.records + 1;
        // If this fails, the next record overwrites the partial one.
        file.write_at(number * LEN as u64, &encode_record(volume, epoch, number))
            .map_err(Error::io("write", path))?;
        let synced = file.sync();
        self.poisoned = synced.is_err();
        synced.map_err(Error::io("sync", path)).inspect_err(Error::log_failed_sync)?;
        self.records = number;
        Ok(())
    }
}

fn encode(epochs: &BTreeMap<VolumeId, Epoch>) -> Vec<u8> {
    let mut bytes = HEADER.encode(&[0; 16]);
    for ((&volume, &epoch), number) in epochs.iter().zip(1..) {
        bytes.extend(encode_record(volume, epoch, number));
    }
    bytes
}

fn encode_record(volume: VolumeId, epoch: Epoch, number: u64) -> Vec<u8> {
    let mut record = field::encode(&(volume, epoch, (number, 0_u32)));
    let crc = crc32fast::hash(&record);
    crc.put(&mut record);
    record
}

/// The epochs in a file, and its number of valid records.
fn decode(path: &Path, bytes: &[u8]) -> Result<(BTreeMap<VolumeId, Epoch>, usize), Error> {
    let header = &bytes[..bytes.len().min(LEN)];
    HEADER.decode(path, &corrected(header).unwrap_or_else(|| header.to_vec()))?;
    let mut epochs = BTreeMap::new();
    let records: Vec<&[u8]> = bytes[LEN..].chunks(LEN).collect();
    for (index, (record, number)) in records.iter().zip(1..).enumerate() {
        let decoded =
            decode_record(record, number).or_else(|| decode_record(&corrected(record)?, number));
        let Some((volume, epoch)) = decoded else {
            if index + 1 < records.len() {
                let what = "a record before the last has a wrong checksum";
                return Err(Error::Damaged { path: path.to_owned(), what });
            }
            return Ok((epochs, index));
        };
        let newest = epochs.entry(volume).or_insert(epoch);
        *newest = epoch.max(*newest);
    }
    Ok((epochs, records.len()))
}

fn decode_record(record: &[u8], number: u64) -> Option<(VolumeId, Epoch)> {
    let (volume, epoch, _) = field::decode::<(_, _, (u64, u64))>(record)?;
    (*record == encode_record(volume, epoch, number)).then_some((volume, epoch))
}

#[cfg(test)]
mod tests;
