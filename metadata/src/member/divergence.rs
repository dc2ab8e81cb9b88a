//! A member that differs from the majority. It stops. At its next start it saves what it knew, gets the metadata again,
//! and tells the operators.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use torus_base::chain;
use torus_raft::{Divergence, RaftNode};

use super::backup;
use super::core::Core;
use crate::clock::now_ms;
use crate::machine::backup::{Backup, BackupInfo};
use crate::machine::image::Image;
use crate::model::{Command, Incident};
use crate::service::MetadataService;
use crate::service::error::Error;

const RETRY: Duration = Duration::from_secs(1);

/// The member has stopped because it differs from the majority. It should be started again at once.
#[derive(Debug, thiserror::Error)]
#[error("this member has to get the metadata again")]
pub struct Diverged(#[source] pub(super) Divergence);

/// If the start of the node will discard its state, saves that as a backup. Returns the incident to [`report`] then.
pub(super) async fn prepare(core: &Core) -> Result<Option<Incident>, torus_raft::Error> {
    let (options, address) = (core.raft_options(), &core.options.address);
    let Some(divergence) = RaftNode::divergence_of(&options)? else { return Ok(None) };
    let mut message = format!(
        "the peer at {address} has replaced its metadata by that of the others: {divergence}"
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
        Ok(None) => {}
        // An earlier start may have saved it, and was interrupted while it discarded it.
        Err(error) => message += &format!("; what it had cannot be read: {}", chain(&error)),
    }
    tracing::warn!("{message}");
    let kind = match divergence {
        Divergence::History => "changes-lost",
        Divergence::State => "metadata-differed",
    };
    Ok(Some(Incident { at_ms: now_ms(), kind: kind.to_owned(), subject: address.clone(), message }))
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

/// Records the incident, as soon as the member can reach the leader.
pub(super) async fn report(core: Arc<Core>, incident: Incident) {
    let client = core.client();
    loop {
        match client.execute(Command::RecordIncident(incident.clone())).await {
            // A cluster of an early level has no incidents.
            Ok(_) | Err(Error::Refused(_)) => return,
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}
