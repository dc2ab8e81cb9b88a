//! A member that differs from the majority. It saves what it knew, stops, and gets the metadata again after its next
//! start. Then it tells the operators.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use torus_raft::{Divergence, RaftNode};

use super::backup;
use super::core::Core;
use crate::clock::now_ms;
use crate::machine::backup::Backup;
use crate::model::{Command, Incident};
use crate::service::MetadataService;
use crate::service::error::Error;

const RETRY: Duration = Duration::from_secs(1);

/// The member has stopped because it differs from the majority. It should be started again at once.
#[derive(Debug, thiserror::Error)]
#[error("this member has to get the metadata again")]
pub struct Diverged(#[source] Divergence);

/// Saves the state of a member that has just stopped, as a backup.
pub(super) fn save(core: &Core, node: &RaftNode, source: Divergence) -> Diverged {
    let path = saved_path(&core.options.dir);
    let write = || -> io::Result<()> {
        let Some((info, image)) = backup::capture(core, node) else { return Ok(()) };
        let mut file = File::create(&path)?;
        Backup::write(info, &image, &mut file)?;
        file.sync_all()
    };
    match write() {
        Ok(()) => tracing::warn!(?path, "saved the metadata that this member is about to discard"),
        Err(error) => tracing::error!(%error, ?path, "cannot save the metadata of this member"),
    }
    Diverged(source)
}

/// Records an incident after the member has discarded its state.
pub(super) async fn report(core: Arc<Core>, divergence: Divergence) {
    let (address, path) = (&core.options.address, saved_path(&core.options.dir));
    let kind = match divergence {
        Divergence::History => "changes-lost",
        Divergence::State => "metadata-differed",
    };
    let mut message = format!(
        "the peer at {address} has replaced its metadata by that of the others: {divergence}"
    );
    if path.exists() {
        message += &format!("; {} is a backup of what it had", path.display());
    }
    let incident =
        Incident { at_ms: now_ms(), kind: kind.to_owned(), subject: address.clone(), message };
    tracing::warn!("{}", incident.message);
    let client = core.client();
    loop {
        match client.execute(Command::RecordIncident(incident.clone())).await {
            // A cluster of an early level has no incidents.
            Ok(_) | Err(Error::Refused(_)) => return,
            Err(_) => tokio::time::sleep(RETRY).await,
        }
    }
}

fn saved_path(dir: &Path) -> PathBuf {
    dir.with_extension("discarded")
}
