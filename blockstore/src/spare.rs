//! Spares: second names of the tables. The data file is useless without the tables, which no other peer has.
//!
//! A spare is a hard link, so it is never out of date, even after a version without spares has used the store.

use std::io::{self, ErrorKind};
use std::path::Path;

use strum::IntoEnumIterator;

use crate::data_file::Source;
use crate::{DataFile, Disk, Error, PeerIdentity};

/// Tables are compared in parts of this many bytes.
const PART: usize = 1 << 20;

/// Restores missing tables from their spares when a store is opened. Fails if a table and its spare
/// differ, as either may be the current one.
pub(crate) fn restore_tables(identity: &PeerIdentity) -> Result<(), Error> {
    for table in DataFile::iter() {
        let Source::Spare(spare) = table.source() else { continue };
        if !identity.has(spare)? {
            continue;
        }
        if !identity.has(table)? {
            tracing::warn!("{} is missing; restoring it", identity.path(table).display());
            link(identity, spare, table)?;
        } else if identity.inode(table)? != identity.inode(spare)? {
            let disk = identity.disk();
            let path = identity.path(spare);
            let dir = identity.block_dir();
            let are_equal = are_equal(&**disk, &identity.path(table), &path);
            if !are_equal.map_err(Error::io("compare", &path))? {
                let what =
                    "it differs from its table, so one of the two was replaced; move that one away";
                return Err(Error::Damaged { path, what });
            }
            // The directory was copied without its hard links, so the next write would make the spare stale.
            disk.remove(&path).map_err(Error::io("remove", &path))?;
            disk.sync_dir(&dir).map_err(Error::io("sync", &dir))?;
        }
    }
    Ok(())
}

fn are_equal(disk: &dyn Disk, one: &Path, other: &Path) -> io::Result<bool> {
    let one = disk.open(one)?;
    let other = disk.open(other)?;
    let length = one.length()?;
    if length != other.length()? {
        return Ok(false);
    }
    for offset in (0..length).step_by(PART) {
        let count = usize::try_from(length - offset).map_or(PART, |rest| rest.min(PART));
        let mut ones = vec![0; count];
        let mut others = vec![0; count];
        one.read_at(offset, &mut ones)?;
        other.read_at(offset, &mut others)?;
        if ones != others {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether a file exists under its own name, or under that of its spare.
pub(crate) fn has_any_name(identity: &PeerIdentity, file: DataFile) -> Result<bool, Error> {
    match file.source() {
        _ if identity.has(file)? => Ok(true),
        Source::Spare(spare) => identity.has(spare),
        _ => Ok(false),
    }
}

/// Durably creates the hard link `name` to `file`. An existing file of that name is moved aside.
pub(crate) fn link(identity: &PeerIdentity, file: DataFile, name: DataFile) -> Result<(), Error> {
    let disk = identity.disk();
    let path = identity.path(name);
    let dir = identity.block_dir();
    if identity.has(name)? {
        disk.rename(&path, &path.with_extension("replaced")).map_err(Error::io("rename", &path))?;
    }
    disk.link(&identity.path(file), &path).map_err(Error::io("create", &path))?;
    disk.sync_dir(&dir).map_err(Error::io("sync", &dir))
}

/// Whether [`link`] has failed because the file system has no hard links.
pub(crate) fn is_unsupported(error: &Error) -> bool {
    matches!(error, Error::Io { source, .. } if source.kind() == ErrorKind::Unsupported)
}
