//! The credentials that a host of a cluster has: those of its services, and those of the user who has set it up.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::credentials::request::Request;
use torus_client::credentials::{self, VALID, secret_file};
use torus_client::users::{self, NewCredentials, RoleName};
use torus_dial::{Authority, Credentials, Identity, Name, Role, Security, User, secure_process};
use uuid::Uuid;

use crate::ctl::first_admin::sign_credentials;
use crate::system::cannot;

/// `/etc/default/torus` names it.
const FILE: &str = "/etc/torus/credentials.pem";

/// Never replaces a file: the host may use the volumes of another cluster. Returns what is left to do.
pub(super) async fn for_services(cluster: &Cluster) -> Result<Option<String>, Failure> {
    if fs::exists(FILE)? {
        return Ok(listed(cluster).await?.is_none().then(|| {
            format!(
                "{FILE} is not valid here; to mount volumes, move it away and repeat the command"
            )
        }));
    }
    let request = NewCredentials {
        name: Name::from_text(&torus_host::name()).to_string(),
        volumes: Vec::new(),
        max_size: None,
        role: RoleName::Operator,
        ttl: VALID,
        fixed_end: false,
        output: None,
    };
    let new = users::prepare(cluster, &request).await?;
    let id = new.id;
    users::add(cluster, new).await?;
    let pem = cluster.obtain(&Request::Issue { id }).await?;
    secret_file::write(Path::new(FILE), &pem).map_err(cannot("write", Path::new(FILE)))?;
    Ok(None)
}

/// Returns the file of the user, which this process uses from now on. It may no longer be root.
pub(super) async fn for_user(cluster: &Cluster, signer: &Authority) -> Result<PathBuf, Failure> {
    let caller = credentials::caller()?;
    let is_callers = |file: &PathBuf| caller.as_ref().is_none_or(|it| file.starts_with(&it.dir));
    let file = match credentials::of_admin(signer.fingerprint())?.filter(is_callers) {
        Some(file) => file,
        None => sign_credentials(cluster, signer).await?.1,
    };
    secure_process(Security::Tls(credentials::client_in(&file)?));
    Ok(file)
}

/// The volumes that [`revoke`] would cut off.
pub(super) async fn open_volumes(cluster: &Cluster) -> Result<Vec<String>, Failure> {
    let Some(id) = own(cluster).await? else { return Ok(Vec::new()) };
    Ok(users::open_volumes(cluster, &id).await?.1)
}

/// Ends those of the services.
pub(super) async fn revoke(cluster: &Cluster) -> Result<(), Failure> {
    let Some(id) = own(cluster).await? else { return Ok(()) };
    users::revoke(cluster, &id).await?;
    fs::remove_file(FILE).map_err(cannot("delete", Path::new(FILE)))
}

/// The ID of those of the services, unless an admin has put others there, which more hosts may use.
async fn own(cluster: &Cluster) -> Result<Option<String>, Failure> {
    let own = User::new(Name::from_text(&torus_host::name()), Role::Operator);
    Ok(listed(cluster).await?.filter(|(_, user)| *user == own).map(|(id, _)| id.to_string()))
}

/// The ID and the user of the credentials of the services, if this cluster accepts them.
async fn listed(cluster: &Cluster) -> Result<Option<(Uuid, User)>, Failure> {
    let pem = match secret_file::read(Path::new(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        pem => pem.map_err(cannot("read", Path::new(FILE)))?,
    };
    let identity = Credentials::from_pem(&pem).ok().and_then(|it| it.identity());
    let Some(Identity::User(id, user)) = identity else { return Ok(None) };
    let known = users::list(cluster, Some(&id.to_string())).await?;
    Ok((!known.is_empty()).then_some((id, user)))
}
