//! Creates, opens and grows the files of a store. Existing files are checked before they are
//! changed.
//!
//! A new store is created as `block.new` and renamed to `block` when it is complete. So a directory
//! `block` without a superblock is not the result of a crash, but belongs to another program. If the data
//! directory has had blocks, the superblock was deleted. It is restored from the lengths of the other files.

use std::cmp::Ordering;
use std::io;
use std::path::{Path, PathBuf};

use super::intent_log::{self, IntentLog};
use super::slot::{FREE, SEAL_LEN};
use super::tables::{Table, Tables};
use crate::disk::{Disk, DiskFile};
use crate::small_file::{temporary_path, write_file};
use crate::superblock::{SUPERBLOCK, StoreFormat, Superblock};
use crate::{BlockRef, DataFile, Error, FenceTable, Geometry, MfileOptions, PeerIdentity, spare};

const DATA_FILE: &str = DataFile::Data.name();
const SEAL_FILE: &str = DataFile::Seals.name();

/// The open files of a store.
pub(super) struct Files {
    pub(super) geometry: Geometry,
    pub(super) data: Box<dyn DiskFile>,
    pub(super) data_path: PathBuf,
    pub(super) tables: Tables,
    pub(super) format: StoreFormat,
}

/// The paths and lengths of the files.
struct Layout {
    dir: PathBuf,
    geometry: Geometry,
}

impl Layout {
    fn superblock(&self) -> PathBuf {
        self.dir.join(SUPERBLOCK)
    }

    /// The data file, the map and the seal table, with their lengths.
    fn files(&self) -> [(PathBuf, u64); 3] {
        let Geometry { block_size, capacity_blocks } = self.geometry;
        [
            (self.dir.join(DATA_FILE), capacity_blocks * u64::from(block_size)),
            (self.dir.join(DataFile::Map.name()), capacity_blocks * BlockRef::LEN as u64),
            (self.dir.join(SEAL_FILE), capacity_blocks * SEAL_LEN as u64),
        ]
    }

    fn bytes(&self) -> u64 {
        self.files().iter().map(|(_, length)| length).sum()
    }
}

/// Opens the store of a data directory. Creates it if necessary.
pub(super) fn open(identity: &PeerIdentity, options: MfileOptions) -> Result<Files, Error> {
    let requested = requested_geometry(options)?;
    let disk = &**identity.disk();
    let dir = identity.block_dir();
    if !disk.exists(&dir).map_err(Error::io("access", &dir))? {
        create(identity, requested)?;
    }
    let superblock = read_superblock(identity)?;
    spare::restore_tables(identity)?;
    let superblock =
        superblock.map_or_else(|| restore_superblock(identity, requested.block_size), Ok)?;
    identity.remember(DataFile::Superblock, superblock.encode());
    let Superblock { geometry: found, format, .. } = superblock;
    if found.block_size != requested.block_size {
        return Err(Error::BlockSize {
            dir,
            found: found.block_size,
            requested: requested.block_size,
        });
    }
    open_files(disk, &Layout { dir, geometry: found }, format)
}

/// Grows the store if it is smaller than requested, and then returns its files. The new slots take the place of the intent
/// log, which must be empty.
pub(super) fn resize(
    identity: &PeerIdentity,
    files: &Files,
    options: MfileOptions,
) -> Result<Option<Files>, Error> {
    let geometry = requested_geometry(options)?;
    let dir = identity.block_dir();
    match geometry.capacity_blocks.cmp(&files.geometry.capacity_blocks) {
        Ordering::Less => Err(cannot_shrink(files, dir, options.capacity_bytes)?),
        Ordering::Equal => Ok(None),
        Ordering::Greater => {
            grow(identity, files.geometry, geometry)?;
            open_files(&**identity.disk(), &Layout { dir, geometry }, StoreFormat::Tables).map(Some)
        }
    }
}

/// Checks that an open store has lost no file that cannot be restored.
pub(super) fn check(
    identity: &PeerIdentity,
    data: &dyn DiskFile,
    has_pieces: bool,
) -> Result<(), Error> {
    let path = identity.path(DataFile::Data);
    // Another file may have taken its name.
    if !data.is_linked().map_err(Error::io("access", &path))? {
        return Err(Error::deleted(path));
    }
    let pieces = has_pieces.then_some(DataFile::Pieces);
    for file in [DataFile::Data, DataFile::Map, DataFile::Seals].into_iter().chain(pieces) {
        if !spare::has_any_name(identity, file)? {
            return Err(Error::deleted(identity.path(file)));
        }
    }
    Ok(())
}

/// The block size in the store's superblock. `None` if there is none.
pub(super) fn block_size_of(identity: &PeerIdentity) -> Result<Option<u32>, Error> {
    Ok(read_superblock(identity)?.map(|superblock| superblock.geometry.block_size))
}

/// The capacity of the store in bytes. `None` if there is no store.
pub(super) fn size_of(identity: &PeerIdentity) -> Result<Option<u64>, Error> {
    let disk = &**identity.disk();
    if let Some(Superblock { geometry, .. }) = read_superblock(identity)? {
        return Ok(Some(geometry.capacity_blocks * u64::from(geometry.block_size)));
    }
    let path = identity.block_dir().join(DATA_FILE);
    if !disk.exists(&path).map_err(Error::io("access", &path))? {
        return Ok(None);
    }
    let length = |path: &Path| {
        disk.open(path).and_then(|file| file.length()).map_err(Error::io("open", path))
    };
    let all = length(&path)?;
    let slots = length(&identity.block_dir().join(SEAL_FILE))? / SEAL_LEN as u64;
    let fits_slots =
        |bytes: &u64| slots > 0 && bytes.is_multiple_of(slots) && (bytes / slots).is_power_of_two();
    let without_log = all.saturating_sub(intent_log::length(slots));
    Ok([all, without_log].into_iter().find(fits_slots).or(Some(all)))
}

/// Frees the space that `reserve` has reserved, unless a store was created in it.
pub(super) fn release(identity: &PeerIdentity) -> Result<(), Error> {
    let fresh = temporary_path(&identity.block_dir());
    identity.disk().remove(&fresh).map_err(Error::io("remove", &fresh))
}

/// Reserves the space of a new store, which is created when its block size is known.
pub(super) fn reserve(identity: &PeerIdentity, capacity_bytes: u64) -> Result<(), Error> {
    let disk = &**identity.disk();
    let dir = identity.block_dir();
    if disk.exists(&dir).map_err(Error::io("access", &dir))? {
        return Ok(());
    }
    let dir = temporary_path(&dir);
    disk.remove(&dir).map_err(Error::io("remove", &dir))?;
    check_space(identity, capacity_bytes)?;
    disk.create_dir(&dir).map_err(Error::io("create", &dir))?;
    let path = dir.join(DATA_FILE);
    let file = disk.create(&path).map_err(Error::io("create", &path))?;
    let reserved = allocate(identity, &*file, &path, capacity_bytes);
    if reserved.is_err() {
        // If this fails too, the next start removes it. The first error matters more.
        let _ = disk.remove(&dir);
    }
    reserved
}

fn requested_geometry(options: MfileOptions) -> Result<Geometry, Error> {
    let MfileOptions { block_size, capacity_bytes } = options;
    if !block_size.is_power_of_two() || !(512..=1 << 30).contains(&block_size) {
        return Err(Error::InvalidBlockSize { requested: block_size });
    }
    match capacity_bytes / u64::from(block_size) {
        0 => Err(Error::TooSmall { requested: capacity_bytes, block_size }),
        capacity_blocks => Ok(Geometry { block_size, capacity_blocks }),
    }
}

fn create(identity: &PeerIdentity, geometry: Geometry) -> Result<(), Error> {
    let disk = &**identity.disk();
    let dir = identity.block_dir();
    let fresh = Layout { dir: temporary_path(&dir), geometry };
    // `reserve` has made the data file. An interrupted start may have left the others.
    let [(data, _), (map, _), (seals, _)] = fresh.files();
    for path in [map, seals, fresh.superblock(), fresh.dir.join(DataFile::FormerFences.name())] {
        disk.remove(&path).map_err(Error::io("remove", &path))?;
    }
    let reserved = match disk.exists(&data).map_err(Error::io("access", &data))? {
        true => {
            disk.open(&data).and_then(|file| file.length()).map_err(Error::io("open", &data))?
        }
        false => 0,
    };
    check_space(identity, fresh.bytes().saturating_sub(reserved))?;
    let created = fill(identity, &fresh).and_then(|()| {
        disk.rename(&fresh.dir, &dir).map_err(Error::io("rename", &fresh.dir))?;
        disk.sync_dir(identity.dir()).map_err(Error::io("sync", identity.dir()))
    });
    if created.is_err() {
        // If this fails too, the next start removes it. The first error matters more.
        let _ = disk.remove(&fresh.dir);
    }
    created
}

fn fill(identity: &PeerIdentity, layout: &Layout) -> Result<(), Error> {
    let disk = &**identity.disk();
    disk.create_dir(&layout.dir).map_err(Error::io("create", &layout.dir))?;
    for (path, length) in layout.files() {
        let is_reserved = disk.exists(&path).map_err(Error::io("access", &path))?;
        let file = if is_reserved { disk.open(&path) } else { disk.create(&path) };
        let file = file.map_err(Error::io("create", &path))?;
        allocate(identity, &*file, &path, length)?;
    }
    FenceTable::create(disk, &layout.dir)?;
    let superblock = Superblock {
        geometry: layout.geometry,
        peer: identity.peer(),
        format: StoreFormat::Tables,
    };
    write_file(disk, &layout.superblock(), &superblock.encode())?;
    disk.sync_dir(&layout.dir).map_err(Error::io("sync", &layout.dir))
}

fn grow(identity: &PeerIdentity, found: Geometry, requested: Geometry) -> Result<(), Error> {
    let disk = &**identity.disk();
    let layout = Layout { dir: identity.block_dir(), geometry: requested };
    let before = Layout { dir: identity.block_dir(), geometry: found };
    check_space(identity, layout.bytes() - before.bytes())?;
    for (path, length) in layout.files() {
        let file = disk.open(&path).map_err(Error::io("open", &path))?;
        allocate(identity, &*file, &path, length)?;
    }
    let superblock =
        Superblock { geometry: requested, peer: identity.peer(), format: StoreFormat::Tables };
    identity.replace(DataFile::Superblock, superblock.encode())
}

fn check_space(identity: &PeerIdentity, needed: u64) -> Result<(), Error> {
    let dir = identity.dir();
    let free = identity.disk().free_space(dir).map_err(Error::io("get the free space of", dir))?;
    if needed <= free {
        return Ok(());
    }
    Err(Error::NoSpace { dir: dir.to_owned(), needed, free })
}

fn allocate(
    identity: &PeerIdentity,
    file: &dyn DiskFile,
    path: &Path,
    length: u64,
) -> Result<(), Error> {
    match file.allocate(length) {
        // Another process took the space after it was checked.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            check_space(identity, length)?;
            Err(Error::io("reserve", path)(error))
        }
        allocated => allocated.map_err(Error::io("reserve", path)),
    }?;
    file.sync().map_err(Error::io("sync", path))
}

/// The superblock of the store. `None` if there is no store, or if it has lost its superblock.
fn read_superblock(identity: &PeerIdentity) -> Result<Option<Superblock>, Error> {
    let disk = &**identity.disk();
    let dir = identity.block_dir();
    let path = dir.join(SUPERBLOCK);
    let exists = |path: &Path| disk.exists(path).map_err(Error::io("access", path));
    if !exists(&dir)? {
        return Ok(None);
    }
    if !exists(&path)? {
        let is_ours = identity.cluster()?.is_some();
        return if is_ours { Ok(None) } else { Err(Error::Foreign { path: dir }) };
    }
    let superblock = Superblock::read(disk, &path)?;
    let found = superblock.peer;
    let expected = identity.peer();
    match found == expected {
        true => Ok(Some(superblock)),
        false => Err(Error::OtherPeer { path, found, expected }),
    }
}

/// Writes the superblock of a store that has lost it. Growing extends the tables after the data, and what it
/// adds is free. So the store has as many slots as all files have room for.
fn restore_superblock(identity: &PeerIdentity, block_size: u32) -> Result<Superblock, Error> {
    let disk = &**identity.disk();
    let slot =
        Layout { dir: identity.block_dir(), geometry: Geometry { block_size, capacity_blocks: 1 } };
    let mut capacity_blocks = u64::MAX;
    for (path, length) in slot.files() {
        let file = open_file(disk, &path, length)?;
        let found = file.length().map_err(Error::io("get the length of", &path))?;
        capacity_blocks = capacity_blocks.min(found / length);
    }
    let geometry = Geometry { block_size, capacity_blocks };
    let path = slot.superblock();
    tracing::warn!("{} is missing; restoring it from the other files", path.display());
    let data = slot.dir.join(DATA_FILE);
    let has_log = IntentLog::exists(&*open_file(disk, &data, 0)?, &data, geometry)?;
    let format = if has_log { StoreFormat::IntentLog } else { StoreFormat::Tables };
    let superblock = Superblock { geometry, peer: identity.peer(), format };
    identity.replace(DataFile::Superblock, superblock.encode())?;
    Ok(superblock)
}

fn open_files(disk: &dyn Disk, layout: &Layout, format: StoreFormat) -> Result<Files, Error> {
    let [data, map, seals] = layout.files();
    let geometry = layout.geometry;
    let (data_path, length) = data;
    let data = open_file(disk, &data_path, length)?;
    let map = Table::new(open_file(disk, &map.0, map.1)?, map.0, geometry.capacity_blocks)?;
    let seals = Table::new(open_file(disk, &seals.0, seals.1)?, seals.0, geometry.capacity_blocks)?;
    let tables = Tables {
        map,
        seals,
        data: disk.open(&data_path).map_err(Error::io("open", &data_path))?,
        data_path: data_path.clone(),
        block_size: geometry.block_size,
    };
    Ok(Files { geometry, data, data_path, tables, format })
}

fn open_file(disk: &dyn Disk, path: &Path, length: u64) -> Result<Box<dyn DiskFile>, Error> {
    if !disk.exists(path).map_err(Error::io("access", path))? {
        return Err(Error::missing(path.to_owned()));
    }
    let file = disk.open(path).map_err(Error::io("open", path))?;
    if file.length().map_err(Error::io("get the length of", path))? < length {
        let what = "it is shorter than the superblock says";
        return Err(Error::Damaged { path: path.to_owned(), what });
    }
    // An earlier run may have left unsynced data. Sync it, so that all data found from now on is
    // durable.
    file.sync().map_err(Error::io("sync", path))?;
    Ok(file)
}

fn cannot_shrink(files: &Files, dir: PathBuf, requested: u64) -> Result<Error, Error> {
    let Geometry { block_size, capacity_blocks } = files.geometry;
    let mut used = 0;
    files.tables.for_each(capacity_blocks, |_, _, entry| {
        used += u64::from(*entry != FREE) * u64::from(block_size);
    })?;
    if requested < used {
        return Ok(Error::UsedExceeds { dir, used, requested });
    }
    Ok(Error::Shrink { dir, size: capacity_blocks * u64::from(block_size), requested })
}
