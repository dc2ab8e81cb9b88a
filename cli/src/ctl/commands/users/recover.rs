//! `torusctl credentials recover`: lets an admin in again who has no valid credentials.
//!
//! Who can read the key of the authority on the disk of a peer can make any credentials, so this gives nobody more rights.

use std::path::Path;
use std::sync::Arc;

use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::credentials::secret_file;
use torus_client::records::users::UserResult;
use torus_dial::Authority;

use crate::ctl::first_admin;
use crate::report::Report;

pub(super) async fn run(cluster: &Cluster, data_dir: &Path) -> Result<Report, Failure> {
    let authority = authority(data_dir)?;
    let (id, file) = first_admin::sign_credentials(cluster, &authority).await?;
    let file = file.display().to_string();
    let text = format!("Your credentials are in {file}.\n");
    Ok(Report::new(text, UserResult::Recovered { id, file })
        .with_next_step("torusctl credentials list"))
}

/// The authority that signs, from the data directory of a peer.
fn authority(data_dir: &Path) -> Result<Arc<Authority>, Failure> {
    let path = data_dir.join("authority.pem");
    let mut all = secret_file::read_authorities(&path).map_err(|error| {
        Failure::failed(format!(
            "cannot read {}: {error}; run this with sudo on a host of the cluster, and name its data directory with \
             --data-dir",
            path.display()
        ))
    })?;
    Ok(all.remove(0))
}
