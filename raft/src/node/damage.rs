//! Handles the folder of a node that [has lost data](Error::is_damage).
//!
//! Nobody knows which votes and entries such a node has forgotten, so it is never started again. Its folder joins the
//! group under a new ID, which has cast no votes and confirmed no entries. That needs a majority of the other voters.
//! Without one, what is left can be salvaged for a [new group](super::recovery).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use torus_base::sync_parent;

use super::{RaftNode, log_dir, snapshot_dir};
use crate::error::Error;
use crate::options::Options;
use crate::roster::Roster;
use crate::small_file::if_present;

impl RaftNode {
    /// The members of the group as this folder's node last knew them. They are stored apart from its log.
    pub fn roster(dir: &Path) -> Result<Option<Roster>, Error> {
        Roster::read(dir).map_err(io_error(dir))
    }

    /// Moves the log and the snapshots of a stopped node to the returned, new folder. The folder of `options` can then
    /// [join](Self::join) a group. After an interruption it is still damaged.
    pub fn set_aside(options: &Options) -> Result<PathBuf, Error> {
        let dir = &options.dir;
        let storage = &options.storage;
        let name = |number: usize| dir.join(format!("damaged-{number}"));
        let kept = name(1 + (1..).take_while(|number| name(*number).exists()).count());
        let set_aside = || {
            fs::create_dir(&kept)?;
            // Move the log first: without the snapshots, it might still look intact.
            if storage.exists(&log_dir(dir)) {
                storage.set_aside(&log_dir(dir), &log_dir(&kept))?;
            }
            if_present(fs::rename(snapshot_dir(dir), snapshot_dir(&kept)))?;
            sync_parent(&log_dir(&kept))?;
            sync_parent(&kept)
        };
        set_aside().map_err(io_error(dir))?;
        Ok(kept)
    }

    /// Lets [`read_state`](Self::read_state) read what is left of a damaged log. This destroys the evidence of the damage, so
    /// `dir` must be a copy that no node is started from.
    #[cfg(feature = "rocksdb")]
    pub fn salvage(dir: &Path) -> Result<(), Error> {
        let dir = log_dir(dir);
        crate::RocksStorage::salvage(&dir).map_err(|error| Error::Log { dir, source: error.into() })
    }
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> Error {
    |source| Error::Io { path: path.to_owned(), source }
}
