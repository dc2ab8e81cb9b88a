//! How a daemon gets the key of its cluster when it starts.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use torus_base::poll;
use torus_blockstore::{DataFile, PeerIdentity};
use torus_client::address::Address;
use torus_client::credentials::request::{self, Answer, Request};
use torus_client::credentials::token::JoinToken;
use torus_client::credentials::{self, secret_file};
use torus_client::{Code, Failure};
use torus_dial::{Authority, Security, secure_process, small_file};
use uuid::Uuid;

use crate::authorities::Authorities;
use crate::metadata_disk::has_member;
use crate::options::Options;
use crate::privacy;

/// The pause between attempts to reach a daemon of the cluster to join.
const RETRY: Duration = Duration::from_millis(500);

/// What a daemon does about its credentials when it starts.
#[derive(Debug, PartialEq, Eq)]
enum CredentialsPlan {
    /// Connections are in plain text.
    Plain,
    /// Use the authority in the data directory.
    Keep,
    /// This is the first daemon of a new cluster: make its authority.
    Found,
    /// Ask the cluster for the key of its authority.
    Ask(JoinToken),
}

/// What determines the plan.
#[derive(Clone, Copy, Debug, Default)]
struct StartConditions {
    is_insecure: bool,
    /// The data directory belongs to a cluster.
    is_member: bool,
    /// The authority in the data directory.
    known: Option<Uuid>,
    token: Option<JoinToken>,
    /// Whether there are addresses to join.
    joins: bool,
}

fn plan(conditions: StartConditions) -> Result<CredentialsPlan, &'static str> {
    let StartConditions { is_insecure, is_member, known, token, joins } = conditions;
    match (is_insecure, is_member, known, token) {
        (true, true, Some(_), _) => {
            Err("the cluster of this data directory is secure; start without --insecure")
        }
        (true, ..) => Ok(CredentialsPlan::Plain),
        (false, true, None, _) => {
            Err("this data directory has no authority.pem: if its cluster is insecure, start with \
                 --insecure, else copy the file from another host; if no host has it, write a new key \
                 there with 'openssl genpkey -algorithm ed25519', start the daemon, and run \
                 'torusctl credentials recover'")
        }
        (false, true, Some(_), _) => Ok(CredentialsPlan::Keep),
        (false, false, Some(known), Some(token)) if known == token.authority => {
            Ok(CredentialsPlan::Keep)
        }
        (false, false, _, Some(_)) if !joins => {
            Err("--token needs the address of a daemon of the cluster: add --join HOST:PORT")
        }
        (false, false, _, Some(token)) => Ok(CredentialsPlan::Ask(token)),
        (false, false, Some(_), None) => Ok(CredentialsPlan::Keep),
        (false, false, None, None) if joins => Err(
            "a daemon needs a token to join: run 'torusctl token create' on a host of the cluster, and \
             pass it with --token or --token-file; if the cluster was started with --insecure, use that \
             instead",
        ),
        (false, false, None, None) => Ok(CredentialsPlan::Found),
    }
}

/// Gets the credentials of this daemon and secures its connections with them. `None` with `--insecure`.
pub(crate) async fn establish(
    options: &Options,
    identity: &Arc<PeerIdentity>,
) -> Result<Option<Authorities>, Failure> {
    privacy::close_metadata(identity.dir())?;
    let path = identity.path(DataFile::Authority);
    let known = match secret_file::read_authorities(&path) {
        Ok(known) => Some(known),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(cannot_read(&path, &error)),
    };
    let is_member = identity.cluster()?.is_some() || has_member(identity)?;
    let conditions = StartConditions {
        is_insecure: options.is_insecure(),
        is_member,
        known: known.as_ref().and_then(|known| known.first()).map(|it| it.fingerprint()),
        // The file may be gone when the daemon has joined.
        token: if is_member || options.is_insecure() { None } else { given_token(options)? },
        joins: !options.join.is_empty(),
    };
    let authorities = match (plan(conditions).map_err(Failure::usage)?, known) {
        (CredentialsPlan::Plain, _) => {
            secure_process(Security::Plain);
            if !is_member {
                credentials::check_plain(options.join.iter().map(Address::as_str)).await?;
            }
            return Ok(None);
        }
        (CredentialsPlan::Keep, Some(known)) => known,
        (CredentialsPlan::Ask(token), _) => {
            let key = join(&options.join, token).await?;
            let authorities = Authority::from_key_pem(&key)?;
            // Of a cluster that was never created.
            remove_if_exists(&identity.path(DataFile::JoinToken))?;
            secret_file::write(&path, &key)?;
            authorities
        }
        (CredentialsPlan::Found | CredentialsPlan::Keep, _) => {
            let authority = Authority::generate()?;
            let token = JoinToken::generate(authority.fingerprint());
            secret_file::write(&identity.path(DataFile::JoinToken), &format!("{token}\n"))?;
            secret_file::write(&path, &authority.key_pem())?;
            vec![Arc::new(authority)]
        }
    };
    Ok(Some(Authorities::new(identity, authorities)?))
}

/// Refuses to listen in plain text where other hosts can connect, unless the user insists.
pub(crate) fn check_exposure(options: &Options, listen: &Address) -> Result<(), Failure> {
    if !options.is_insecure() || options.insecure_network || listen.is_loopback() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "without security, everyone who can connect to {listen} can read and delete all data; use an \
         address of this host only, remove --insecure, or insist with --insecure-network"
    )))
}

pub(super) fn cannot_read(path: &Path, error: &io::Error) -> Failure {
    Failure::failed(format!("cannot read {}: {error}", path.display()))
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn given_token(options: &Options) -> Result<Option<JoinToken>, Failure> {
    if let Some(file) = options.token_file.as_ref().or(options.token_origin.as_ref()) {
        privacy::check_token(file);
    }
    let Some(path) = &options.token_file else { return Ok(options.token) };
    let text = small_file::read_text(path).map_err(|error| cannot_read(path, &error))?;
    token_in(path, &text).map(Some)
}

pub(super) fn token_in(file: &Path, text: &str) -> Result<JoinToken, Failure> {
    text.parse().map_err(|error| Failure::usage(format!("{}: {error}", file.display())))
}

/// Asks the daemons at `addresses` for the key of their authority until one decides.
async fn join(addresses: &[Address], token: JoinToken) -> Result<String, Failure> {
    let request = Request::Join { secret: token.secret };
    let mut last = String::new();
    poll(RETRY, async || {
        for address in addresses {
            let answer =
                request::ask_as_stranger(address.as_str(), Some(token.authority), &request);
            let why = match answer.await {
                Ok(Answer::Granted(key)) => return Ok(Some(key)),
                Ok(Answer::Refused(why)) => {
                    return Err(Failure::new(
                        Code::Forbidden,
                        format!("{address} rejected this daemon: {why}"),
                    ));
                }
                Ok(Answer::Later(why)) => why,
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    return Err(Failure::failed(format!(
                        "cannot join the cluster at {address}: {error}; \
                         is the token for this cluster?"
                    )));
                }
                Err(error) => error.to_string(),
            };
            if why != last {
                tracing::info!("waiting for the cluster at {address}: {why}");
                last = why;
            }
        }
        Ok(None)
    })
    .await
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    const OWN: Option<Uuid> = Some(Uuid::from_u128(1));

    #[track_caller]
    fn check(conditions: StartConditions, expected: Expect) {
        let plan = plan(conditions);
        expected.assert_eq(&plan.map_or_else(str::to_owned, |plan| format!("{plan:?}")));
    }

    fn token(authority: u128) -> Option<JoinToken> {
        Some(JoinToken::generate(Uuid::from_u128(authority)))
    }

    #[test]
    fn the_first_daemon_founds_and_the_others_need_a_token() {
        let first = StartConditions::default();
        check(first, expect!["Found"]);
        check(StartConditions { known: OWN, ..first }, expect!["Keep"]);
        let other = StartConditions { joins: true, ..first };
        check(
            other,
            expect![
                "a daemon needs a token to join: run 'torusctl token create' on a host of the cluster, and pass it with --token or --token-file; if the cluster was started with --insecure, use that instead"
            ],
        );
        check(StartConditions { token: token(1), ..other }, expect!["Ask(JoinToken)"]);
        check(
            StartConditions { token: token(1), ..first },
            expect!["--token needs the address of a daemon of the cluster: add --join HOST:PORT"],
        );
        // It was started before without --join, perhaps by its package.
        check(StartConditions { known: OWN, token: token(2), ..other }, expect!["Ask(JoinToken)"]);
        check(StartConditions { known: OWN, token: token(1), ..other }, expect!["Keep"]);
    }

    #[test]
    fn members_keep_what_they_have() {
        let member = StartConditions { is_member: true, joins: true, ..StartConditions::default() };
        check(StartConditions { known: OWN, token: token(2), ..member }, expect!["Keep"]);
        check(
            member,
            expect![
                "this data directory has no authority.pem: if its cluster is insecure, start with --insecure, else copy the file from another host; if no host has it, write a new key there with 'openssl genpkey -algorithm ed25519', start the daemon, and run 'torusctl credentials recover'"
            ],
        );
        check(StartConditions { is_insecure: true, ..member }, expect!["Plain"]);
        check(
            StartConditions { is_insecure: true, known: OWN, ..member },
            expect!["the cluster of this data directory is secure; start without --insecure"],
        );
    }
}
