//! How the commands for disks get into the cluster.
//!
//! Root can read the cluster's key in the data directory of any peer on this host. Whoever has that key can make any
//! credentials, so using it gives nobody more rights. Without such a peer, a token or the credentials of an admin
//! are needed.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use torus_client::address::Address;
use torus_client::cluster::Cluster;
use torus_client::credentials::request::{self, Answer, Request};
use torus_client::credentials::secret_file;
use torus_client::credentials::token::JoinToken;
use torus_client::local_daemons::{local_addresses, other_hosts};
use torus_client::metadata::Metadata;
use torus_client::{Code, Failure};
use torus_dial::{
    Authority, Credentials, Identity, Name, Role, Security, TlsClient, User, is_plain,
    secure_process,
};
use torus_metadata::CredentialsId;

use super::host::Host;
use crate::ctl::first_admin::user_name;
use crate::system::cannot;

/// The credentials exist only in this process. Moving the blocks of a large disk can take days.
const VALID: Duration = Duration::from_secs(30 * 24 * 3600);
/// How often a token is shown to daemons that time out.
const ATTEMPTS: u32 = 5;

/// The cluster at the start of a command.
pub(super) struct Session {
    /// Uses all members, as the daemons of this host may be stopped.
    pub(super) cluster: Cluster,
    pub(super) metadata: Metadata,
}

impl Session {
    pub(super) async fn open(cluster: &Cluster) -> Result<Self, Failure> {
        let metadata = Metadata::without_volumes(cluster).await?;
        let members = metadata.group.members.iter().map(|member| member.address.parse());
        let members = members.collect::<Result<Vec<Address>, _>>()?;
        Ok(Self { cluster: cluster.at(&members), metadata })
    }

    pub(super) fn with(&self, cluster: &Cluster) -> Self {
        Self { cluster: cluster.at(&cluster.addresses), metadata: self.metadata.clone() }
    }

    /// The keys that a new daemon needs; `None` in an insecure cluster.
    pub(super) async fn keys(&self) -> Result<Option<String>, Failure> {
        if is_plain() {
            return Ok(None);
        }
        // Those of a disk that was down may have been replaced since.
        let keys = self.cluster.obtain(&Request::Authorities { replacement: None }).await;
        keys.map(Some).map_err(|failure| match failure.code() {
            Code::Forbidden => without_key(&failure),
            _ => failure,
        })
    }
}

/// Secures the connections of this process, and reaches the cluster of this host.
pub(super) async fn connect(
    given: &Cluster,
    host: &Host,
    token_file: Option<&Path>,
) -> Result<Cluster, Failure> {
    let mut addresses = [given.addresses.clone(), host.addresses()?].concat();
    if given.addresses == local_addresses() {
        addresses.extend(other_hosts());
    }
    addresses.sort();
    addresses.dedup();
    let keys = match token_file {
        Some(file) => {
            let keys = redeem(token_in(file)?, &addresses, "name one with -C HOST:PORT").await?;
            vec![keys]
        }
        None => host.disks.iter().filter_map(|disk| disk.keys.clone()).collect(),
    };
    if host.config.is_insecure() {
        secure_process(Security::Plain);
    } else if !keys.is_empty() {
        use_keys(&keys)?;
    }
    let cluster = Cluster::new(&addresses);
    match cluster.reach().await {
        Ok(()) => Ok(cluster),
        Err(failure) if failure.code() == Code::Unavailable => {
            Err(failure.with_hint("name a host of the cluster that is up, with -C HOST"))
        }
        Err(failure) if keys.is_empty() && !is_plain() => Err(without_key(&failure)),
        Err(failure) => Err(failure),
    }
}

/// Secures the connections of this process as the daemon of this data directory does. One without keys is insecure.
pub(in crate::ctl::commands) fn use_keys_in(dir: &Path) -> Result<(), Failure> {
    match super::directory::keys(dir) {
        Some(keys) => use_keys(&[keys])?,
        None => secure_process(Security::Plain),
    }
    Ok(())
}

/// Secures the connections of this process with the keys of a cluster.
pub(super) fn use_keys(keys: &[String]) -> Result<(), Failure> {
    secure_process(Security::Tls(admin_client(keys)?));
    Ok(())
}

fn without_key(failure: &Failure) -> Failure {
    Failure::new(
        Code::Forbidden,
        "this user cannot read the key of the cluster on any disk of this host",
    )
    .with_hint(format!(
        "use sudo, the credentials of an admin, or, to add or replace a disk, \
             --token-file with a token of 'torusctl token create' ({})",
        failure.line()
    ))
}

/// Connects as an admin of each of these authorities. The audit trail names the user and the host.
fn admin_client(keys: &[String]) -> Result<TlsClient, Failure> {
    let user = User::new(Name::from_text(&user_name()), Role::Admin);
    let identity = Identity::User(CredentialsId::of_key_holder().0, user);
    let mut credentials = Vec::new();
    for pem in keys {
        for authority in Authority::from_key_pem(pem)? {
            credentials.push(Credentials::from_pem(&authority.issue(&identity, VALID)?)?);
        }
    }
    Ok(TlsClient::for_user(credentials)?)
}

fn token_in(file: &Path) -> Result<JoinToken, Failure> {
    let token = secret_file::read(file).map_err(cannot("read", file))?.parse::<JoinToken>();
    token.map_err(|error| Failure::usage(format!("{}: {error}", file.display())))
}

/// Exchanges a token for the keys of the cluster, as a daemon does that joins. `advice` is for when none answers.
pub(super) async fn redeem(
    token: JoinToken,
    addresses: &[Address],
    advice: &str,
) -> Result<String, Failure> {
    let join = Request::Join { secret: token.secret };
    let mut reasons = Vec::new();
    // A busy host may miss the short limit for a connection.
    for _ in 0..ATTEMPTS {
        let mut may_pass = false;
        reasons.clear();
        for address in addresses {
            match request::ask_as_stranger(address.as_str(), Some(token.authority), &join).await {
                Ok(Answer::Granted(keys)) => return Ok(keys),
                Ok(Answer::Refused(why)) => {
                    let why = format!("{address} rejected the token: {why}");
                    return Err(Failure::new(Code::Forbidden, why));
                }
                Ok(Answer::Later(why)) => reasons.push(format!("{address}: {why}")),
                Err(error) => {
                    may_pass |= error.kind() == ErrorKind::TimedOut;
                    reasons.push(format!("{address}: {error}"));
                }
            }
        }
        if !may_pass {
            break;
        }
    }
    let why = format!("no daemon of the cluster answers ({})", reasons.join(", "));
    Err(Failure::new(Code::Unavailable, why).with_hint(advice))
}
