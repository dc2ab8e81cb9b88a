//! A member that differs from the majority. It stops. At its next start it saves what it knew, gets the metadata again,
//! and tells the operators.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use torus_base::chain;
use torus_raft::{Divergence, RaftNode};

use super::core::Core;
use super::{backup, incident};
use crate::machine::backup::{Backup, BackupInfo};
use crate::machine::image::Image;
use crate::model::Incident;

/// The member has stopped because it differs from the majority. It should be started again at once.
#[derive(Debug, thiserror::Error)]
#[error("this member has to get the metadata again")]
pub struct Diverged(#[source] pub(super) Divergence);

impl Diverged {
    /// Whether its log has shown that, and not the digest of its state.
    pub fn is_fork(&self) -> bool {
        self.0 == Divergence::History
    }
}

/// Saves the state as a backup, before the start of the node discards it. Returns the incident to report then.
pub(super) async fn prepare(
    core: &Core,
    divergence: Divergence,
) -> Result<Incident, torus_raft::Error> {
    let options = core.raft_options();
    let address = &core.options.address;
    let mut message = format!(
        "the daemon at {address} has replaced its metadata by that of the others: {divergence}"
    );
    let read = RaftNode::read_state(&options, core.machine()).await;
    let image = Image::of(&core.replica.update(std::mem::take)).without_secrets();
    match read.map(|read| backup::info(&image, read.last)) {
        Ok(Some(info)) => {
            let path = options.dir.with_extension(format!("discarded-{}", info.revision.0));
            save(&path, info, &image)
                .map_err(|source| torus_raft::Error::Io { path: path.clone(), source })?;
            message += &format!("; {} is a backup of what it had", path.display());
        }
        // It had nothing, or an earlier start has saved it, and was interrupted while it discarded it.
        Ok(None)
        | Err(torus_raft::Error::SnapshotMissing { .. } | torus_raft::Error::Empty { .. }) => {}
        // The majority has the same entries.
        Err(error) if divergence == Divergence::State => {
            message += &format!("; what it had cannot be read: {}", chain(&error));
        }
        Err(error) => return Err(error),
    }
    let kind = match divergence {
        Divergence::History => "changes-lost",
        Divergence::State => "metadata-differed",
    };
    Ok(incident::note(core, kind, message))
}

/// Writes a backup; durable on return, and atomic.
fn save(path: &Path, info: BackupInfo, image: &Image) -> io::Result<()> {
    let partial = path.with_extension("partial");
    let mut file = File::create(&partial)?;
    Backup::write(info, image, &mut file)?;
    file.sync_all()?;
    // Opening the node syncs the folder before it discards anything.
    fs::rename(partial, path)
}
