//! The second names of the tables. The data file is useless without them, and no other peer knows their content.
//!
//! A spare is a hard link. So it is never out of date, also after a version that does not know it has used the store.

use std::io::ErrorKind;

use strum::IntoEnumIterator;

use crate::data_file::Source;
use crate::{DataFile, Error, PeerIdentity};

/// Gives the tables of a store that is being opened their names back.
pub(crate) fn restore_tables(identity: &PeerIdentity) -> Result<(), Error> {
    let inode = |file| {
        let path = identity.path(file);
        identity.disk().inode(&path).map_err(Error::io("access", &path))
    };
    for table in DataFile::iter() {
        let Source::Spare(spare) = table.source() else { continue };
        if !identity.has(spare)? {
            continue;
        }
        if !identity.has(table)? {
            tracing::warn!("{} is missing; restoring it", identity.path(table).display());
            link(identity, spare, table)?;
        } else if inode(table)? != inode(spare)? {
            // The directory was copied without its links, so the next write would leave the spare behind.
            let (disk, path, dir) = (identity.disk(), identity.path(spare), identity.block_dir());
            disk.remove(&path).map_err(Error::io("remove", &path))?;
            disk.sync_dir(&dir).map_err(Error::io("sync", &dir))?;
        }
    }
    Ok(())
}

/// Whether a file exists under its own name, or under that of its spare.
pub(crate) fn has_any_name(identity: &PeerIdentity, file: DataFile) -> Result<bool, Error> {
    match file.source() {
        _ if identity.has(file)? => Ok(true),
        Source::Spare(spare) => identity.has(spare),
        _ => Ok(false),
    }
}

/// Durably gives `file` the further name `name`.
pub(crate) fn link(identity: &PeerIdentity, file: DataFile, name: DataFile) -> Result<(), Error> {
    let (disk, path, dir) = (identity.disk(), identity.path(name), identity.block_dir());
    disk.link(&identity.path(file), &path).map_err(Error::io("create", &path))?;
    disk.sync_dir(&dir).map_err(Error::io("sync", &dir))
}

/// Whether [`link`] has failed because the file system has no hard links.
pub(crate) fn is_unsupported(error: &Error) -> bool {
    matches!(error, Error::Io { source, .. } if source.kind() == ErrorKind::Unsupported)
}
