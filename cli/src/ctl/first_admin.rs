//! The credentials of the first admin, who creates or restores a cluster.

use std::path::{Path, PathBuf};

use nix::unistd::{User, gethostname, getuid};
use torus_client::Failure;
use torus_client::address::Address;
use torus_client::cluster::Cluster;
use torus_client::credentials;
use torus_client::credentials::request::{self, Answer, Request};
use torus_dial::newest_authority_at;

use super::arguments::{Command, MetadataCommand};
use crate::report::Report;

/// Whether a command creates a cluster on a daemon that has none.
pub(super) fn is_needed_for(command: &Command) -> bool {
    matches!(command, Command::Init(_) | Command::Metadata(MetadataCommand::Restore { .. }))
}

/// Gets credentials from a daemon of this host that waits for a cluster. Returns their folder. `None`: it
/// gives none, but this user may have some already.
pub(super) async fn get_credentials(
    command: &Command,
    addresses: &[Address],
) -> Result<Option<PathBuf>, Failure> {
    let request = Request::Administer { name: user_name() };
    let mut refused = None;
    for address in addresses {
        // A new cluster adopts its first admin. One user cannot have two credentials of one authority, as a daemon is
        // shown only one. A restored cluster may have revoked them, so there the new ones replace them.
        if matches!(command, Command::Init(_))
            && let Ok(Some(authority)) = newest_authority_at(address.as_str()).await
            && let Some(file) = credentials::of_admin(authority)?
        {
            return Ok(credentials::unassigned_folder(&file).map(Path::to_owned));
        }
        match request::ask_as_stranger(address.as_str(), None, &request).await {
            Ok(Answer::Granted(pem)) => return credentials::save(&pem).map(Some),
            Ok(Answer::Refused(why) | Answer::Later(why)) => {
                refused
                    .get_or_insert(format!("the daemon at {address} gives no credentials: {why}"));
            }
            // It does not answer, which the command itself reports.
            Err(_) => {}
        }
    }
    match refused {
        Some(why) if !credentials::exist()? => Err(Failure::failed(why)),
        _ => Ok(None),
    }
}

/// Files the credentials in `folder` under the cluster that was created, and says so in the report.
pub(super) async fn file_credentials(
    cluster: &Cluster,
    folder: &Path,
    report: &mut Report,
) -> Result<(), Failure> {
    let (_, status) = cluster.administer(cluster.admin.first_status()).await?;
    let file = credentials::assign(folder, &status.cluster.to_string())?;
    report.text = format!("Your credentials are in {}.\n{}", file.display(), report.text);
    report.json["credentials"] = file.display().to_string().into();
    Ok(())
}

/// The name of this user in the credentials.
pub(super) fn user_name() -> String {
    let user = User::from_uid(getuid()).ok().flatten().map_or("unknown".to_owned(), |it| it.name);
    let host = gethostname().ok().and_then(|name| name.into_string().ok());
    format!("{user}-{}", host.unwrap_or_default())
}
