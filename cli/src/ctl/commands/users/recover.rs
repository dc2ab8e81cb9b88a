//! `torusctl credentials recover`: lets an admin in again who has no valid credentials.
//!
//! Who can read the key of the authority on the disk of a peer can make any credentials, so this gives nobody more rights.

use std::ffi::CString;
use std::path::Path;
use std::sync::Arc;

use nix::unistd::{initgroups, setgid, setuid};
use torus_client::clock::now_ms;
use torus_client::cluster::Cluster;
use torus_client::credentials::{self, INTERIM, VALID, secret_file};
use torus_client::records::users::UserResult;
use torus_client::{Failure, users};
use torus_dial::{
    Authority, Credentials, Identity, Name, Role, Security, TlsClient, User, secure_process,
};
use torus_metadata::{AuthorityId, CredentialsId, IssuedCredentials};
use uuid::Uuid;

use crate::ctl::first_admin::user_name;
use crate::report::Report;

pub(super) async fn run(cluster: &Cluster, data_dir: &Path) -> Result<Report, Failure> {
    let authority = authority(data_dir)?;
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
             yet: {}; run the command again when 'torusctl status' shows a leader",
            file.display(),
            failure.line()
        ))
    })?;
    let file = save(&pem)?.display().to_string();
    let text = format!("Your credentials are in {file}.\n");
    Ok(Report::new(text, UserResult::Recovered { id, file })
        .with_next_step("torusctl credentials list"))
}

/// The authority that signs, from the data directory of a peer.
fn authority(data_dir: &Path) -> Result<Arc<Authority>, Failure> {
    let path = data_dir.join("authority.pem");
    let mut all = secret_file::read_authorities(&path).map_err(|error| {
        Failure::failed(format!(
            "cannot read {}: {error}; run this with sudo on the host of a peer, and name its data directory with \
             --data-dir",
            path.display()
        ))
    })?;
    Ok(all.remove(0))
}
