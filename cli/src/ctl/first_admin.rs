//! The credentials of an admin who has none: one who creates or restores a cluster, or who is root on one of its hosts.

use std::ffi::CString;
use std::path::{Path, PathBuf};

use nix::unistd::{self, getuid, initgroups, setgid, setuid};
use torus_client::address::Address;
use torus_client::clock::now_ms;
use torus_client::cluster::Cluster;
use torus_client::credentials::request::{self, Answer, Request};
use torus_client::credentials::{self, INTERIM, VALID};
use torus_client::{Failure, users};
use torus_dial::{
    Authority, Credentials, Identity, Name, Role, Security, TlsClient, User, newest_authority_at,
    secure_process,
};
use torus_metadata::{AuthorityId, CredentialsId, IssuedCredentials};
use uuid::Uuid;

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

/// Makes lasting credentials with the key of the cluster. Returns their ID and file. Under `sudo` they are for its caller,
/// and this process is no longer root afterwards.
pub(super) async fn sign_credentials(
    cluster: &Cluster,
    authority: &Authority,
) -> Result<(Uuid, PathBuf), Failure> {
    let caller = credentials::caller()?;
    if let Some(caller) = &caller {
        // From here on only with the rights of the user who has called `sudo`, whose folder this writes to.
        initgroups(&CString::new(caller.name.as_str())?, caller.gid)?;
        setgid(caller.gid)?;
        setuid(caller.uid)?;
    }
    let user = User::new(Name::from_text(&user_name()), Role::Admin);
    let (id, created_ms) = (Uuid::new_v4(), now_ms());
    let interim = authority
        .issue(&Identity::User(CredentialsId::of_key_holder().0, user.clone()), INTERIM)?;
    secure_process(Security::Tls(TlsClient::for_user(vec![Credentials::from_pem(&interim)?])?));
    let (_, status) = cluster.administer(cluster.admin.first_status()).await?;
    let save = |pem: &str| credentials::save_for(caller.as_ref(), &status.cluster.to_string(), pem);
    let file = save(&interim)?;
    let pem = authority.issue(&Identity::User(id, user.clone()), VALID)?;
    let expires_ms = created_ms + VALID.as_secs() * 1000;
    let (is_revoked, authority) = (false, Some(AuthorityId(authority.fingerprint())));
    let new = IssuedCredentials { id, user, created_ms, expires_ms, is_revoked, authority };
    users::add(cluster, new).await.map_err(|failure| {
        Failure::failed(format!(
            "new credentials are in {}, but they end in a week, and the cluster does not list or renew them \
             yet: {}; run the command again when most hosts are up",
            file.display(),
            failure.line()
        ))
    })?;
    Ok((id, save(&pem)?))
}

/// The name of this user in the credentials.
pub(super) fn user_name() -> String {
    let user = unistd::User::from_uid(getuid()).ok().flatten();
    format!("{}-{}", user.map_or("unknown".to_owned(), |it| it.name), torus_host::name())
}
