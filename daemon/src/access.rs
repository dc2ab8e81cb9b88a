//! Who may connect to this daemon, and who gets credentials from it.
//!
//! All peers keep the key of the cluster's authority in their data directory. The first daemon makes it when
//! it starts. A daemon that joins shows a token and gets the key. The first admin gets credentials from the
//! first daemon, on its host, until the cluster is initialised.

use std::fs;
use std::io::{self, ErrorKind, IsTerminal};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use torus_base::{poll, retry, until_ok};
use torus_blockstore::{DataFile, PeerIdentity};
use torus_client::address::Address;
use torus_client::clock::{now_ms, utc};
use torus_client::credentials::request::{self, Answer, Request};
use torus_client::credentials::secret_file;
use torus_client::credentials::token::{JoinToken, id_of};
use torus_client::credentials::{self, VALID};
use torus_client::{Code, Failure};
use torus_dial::{Authority, Identity, Name, Role, Security, User, secure_process, small_file};
use torus_host::output;
use torus_metadata::{
    AuditEntry, Command, Error, IssuedCredentials, Member, MemberState, MetadataService, Privilege,
    Queries, Refusal, Token, Users,
};
use uuid::Uuid;

use crate::authorities::Authorities;
use crate::links::Links;
use crate::metadata_disk::has_member;
use crate::options::Options;
use crate::{login, privacy, tickets};

/// How long the first token is valid after the cluster was initialised.
const FIRST_TOKEN_MS: u64 = 3_600_000;
/// How many daemons may join with the first token after that.
const FIRST_TOKEN_USES: u32 = 100;
/// The pause between attempts to reach a daemon of the cluster to join.
const RETRY: Duration = Duration::from_millis(500);
/// How often a daemon tries to record a change. In an upgrade, the metadata refuses it until all peers are new.
const RECORD_ATTEMPTS: u32 = 60;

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
                 --insecure, else copy the file from another peer; if no peer has it, write a new key \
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

fn cannot_read(path: &Path, error: &io::Error) -> Failure {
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

fn token_in(file: &Path, text: &str) -> Result<JoinToken, Failure> {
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

/// Decides who may connect, and who gets credentials.
pub(crate) struct Access {
    pub(crate) authorities: Authorities,
    pub(crate) users: Users,
    pub(crate) links: Links,
    member: watch::Receiver<MemberState>,
    metadata: Arc<dyn MetadataService>,
    /// The secret of the first token, until the cluster knows it.
    first_secret: Mutex<Option<Uuid>>,
}

impl torus_api::Credentials for Access {
    fn owner(&self, id: Uuid) -> Option<User> {
        self.users.owner(id)
    }

    fn sign(&self, id: Uuid, valid_ms: u64) -> BoxFuture<'_, Result<(String, String), Failure>> {
        let granted = |answer| match answer {
            Answer::Granted(text) => Ok(text),
            Answer::Refused(why) => Err(Failure::new(Code::Forbidden, why)),
            Answer::Later(why) => Err(Failure::new(Code::Unavailable, why)),
        };
        Box::pin(async move {
            let file = granted(self.issue(id).await)?;
            Ok((file, granted(login::issue_token(&self.authorities, Some(id), valid_ms))?))
        })
    }
}

impl Access {
    /// `dir` is the data directory.
    pub(crate) fn new(
        authorities: Authorities,
        dir: &Path,
        member: &Member,
    ) -> Result<Arc<Self>, Failure> {
        let (users, metadata, member) = (member.users(), member.service(), member.state());
        let path = DataFile::JoinToken.path(dir);
        let is_running = matches!(*member.borrow(), MemberState::Running { .. });
        let first = match secret_file::read(&path) {
            // The cluster knows it, and it may have expired.
            Ok(_) if is_running => {
                fs::remove_file(&path)?;
                None
            }
            Ok(text) => Some(token_in(&path, &text)?),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(cannot_read(&path, &error)),
        };
        let first_secret = Mutex::new(first.map(|token| token.secret));
        let links = Links::default();
        let access = Arc::new(Self { authorities, users, links, member, metadata, first_secret });
        if let Some(token) = first {
            tokio::spawn(Arc::clone(&access).register_token(token.secret));
        }
        Ok(access)
    }

    /// Makes the first token an ordinary one when the cluster is initialised.
    async fn register_token(self: Arc<Self>, secret: Uuid) {
        let token = || {
            let created_ms = now_ms();
            let (id, expires_ms) = (id_of(secret), created_ms + FIRST_TOKEN_MS);
            Command::CreateToken(Token { id, created_ms, expires_ms, uses: FIRST_TOKEN_USES })
        };
        self.register(token).await;
        *self.first_secret.lock() = None;
    }

    /// Executes a command as soon as there is a cluster.
    async fn register(&self, command: impl Fn() -> Command) {
        let mut member = self.member.clone();
        let is_running = |state: &MemberState| matches!(state, MemberState::Running { .. });
        if member.wait_for(is_running).await.is_err() {
            return;
        }
        let report = |error| tracing::debug!(%error, "cannot register the first credentials yet");
        until_ok(RETRY, || self.metadata.execute(command()), report).await;
    }

    /// Answers one request for credentials. `is_local`: the caller is on this host.
    pub(crate) async fn answer(
        self: &Arc<Self>,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        caller: Option<Identity>,
        address: IpAddr,
        is_local: bool,
    ) -> io::Result<()> {
        let is_admin = self.privileged(caller.as_ref(), Privilege::Admin).is_some();
        let viewer = self.privileged(caller.as_ref(), Privilege::Viewer);
        let answer = match (request::receive(&mut stream).await?, caller) {
            (Request::Join { secret }, _) => self.admit_peer(secret).await,
            (Request::Administer { name }, _) => self.admit_admin(&name, is_local),
            (Request::Issue { id }, _) if is_admin => self.issue(id).await,
            (Request::Issue { .. }, _) => {
                Answer::Refused("only an admin can create credentials".to_owned())
            }
            (Request::Renew, Some(Identity::User(id, _))) => self.issue(id).await,
            (Request::Renew, _) => {
                Answer::Refused("only users can renew their credentials".to_owned())
            }
            (Request::Authorities { replacement }, Some(caller)) if is_admin => {
                self.give_authorities(replacement.as_deref(), &caller, address)
            }
            (Request::Redeem { volume, ticket, id }, Some(Identity::User(node, user))) => {
                let name = user.name.clone();
                let node = self.users.connected(Arc::new((node, user)));
                match tickets::redeem(&*self.metadata, &node, volume, ticket, id, name).await {
                    Ok(()) => self.issue(id).await,
                    Err(answer) => answer,
                }
            }
            (Request::Redeem { .. }, _) => tickets::not_a_node(),
            (Request::Login, _) => viewer.map_or_else(login::not_a_viewer, |id| {
                Answer::Granted(login::password(&self.authorities, id))
            }),
            (Request::Console, _) => viewer
                .map_or_else(login::not_a_viewer, |id| self.links.issue(id, is_local, now_ms())),
            (Request::ApiToken { valid_ms }, caller) => login::issue_token(
                &self.authorities,
                self.privileged(caller.as_ref(), Privilege::Any),
                valid_ms,
            ),
            (Request::Outdated, _) if is_admin => self.authorities.outdated(),
            (Request::Authorities { .. } | Request::Outdated, _) => {
                Answer::Refused("only an admin can replace the authority".to_owned())
            }
        };
        request::send(&mut stream, &answer).await?;
        stream.shutdown().await
    }

    async fn admit_peer(&self, secret: Uuid) -> Answer {
        let first = *self.first_secret.lock();
        if first != Some(secret) {
            let command = Command::UseToken { token: id_of(secret), now_ms: now_ms() };
            match self.metadata.execute(command).await {
                Ok(_) => {}
                Err(Error::Refused(refusal)) => return Answer::Refused(refusal.to_string()),
                Err(error) => return Answer::Later(error.to_string()),
            }
        }
        tracing::info!("a new peer has received the key of the cluster");
        Answer::Granted(self.authorities.keys())
    }

    /// The credentials of the caller, if it is a user with this privilege.
    fn privileged(&self, caller: Option<&Identity>, needs: Privilege) -> Option<Uuid> {
        let Some(Identity::User(id, user)) = caller else { return None };
        self.users.check(*id, user, needs).is_ok().then_some(*id)
    }

    fn give_authorities(
        self: &Arc<Self>,
        replacement: Option<&str>,
        caller: &Identity,
        address: IpAddr,
    ) -> Answer {
        match replacement.map(|keys| self.authorities.replace(keys)).transpose() {
            Ok(change) => {
                if let Some(change) = change.flatten() {
                    let (user, host) = (caller.to_string(), address.to_string());
                    let entry = AuditEntry { at_ms: now_ms(), user, host, change };
                    tokio::spawn(Arc::clone(self).record(entry));
                }
                Answer::Granted(self.authorities.keys())
            }
            Err(failure) => Answer::Refused(failure.line()),
        }
    }

    /// Adds a change to the audit trail. The metadata may have no leader until all peers have the same authorities.
    async fn record(self: Arc<Self>, entry: AuditEntry) {
        let mut attempts = 1..RECORD_ATTEMPTS;
        let record = || self.metadata.execute(Command::RecordChange(entry.clone()));
        if let Err(error) = retry(RETRY, record, |_| attempts.next().is_some()).await {
            let user = &entry.user;
            tracing::warn!(%error, user, "the audit trail does not say who has replaced the authority");
        }
    }

    /// Signs credentials that are in the metadata, for as long as they were valid at first.
    async fn issue(&self, id: Uuid) -> Answer {
        let known = match self.metadata.credentials().await {
            Ok(credentials) => credentials,
            Err(error) => return Answer::Later(error.to_string()),
        };
        let known = known.into_iter().find(|known| known.id == id && !known.is_revoked);
        let Some(known) = known else {
            return Answer::Refused(Refusal::NoSuchCredentials.to_string());
        };
        let now_ms = now_ms();
        if known.expires_ms <= now_ms {
            return Answer::Refused(format!(
                "these credentials expired at {}, and the clock of the daemon says {}",
                utc(known.expires_ms),
                utc(now_ms)
            ));
        }
        // This clock may be behind the one that they were signed by. That must not make them end earlier.
        let now_ms = now_ms.max(known.created_ms);
        let authority = self.authorities.signer();
        match self.metadata.execute(Command::RenewCredentials { id, now_ms, authority }).await {
            Ok(_) => {}
            Err(Error::Refused(refusal)) => return Answer::Refused(refusal.to_string()),
            Err(error) => return Answer::Later(error.to_string()),
        }
        let expires_ms = now_ms.saturating_add(known.expires_ms - known.created_ms);
        self.sign(&IssuedCredentials { expires_ms, ..known })
    }

    fn sign(&self, credentials: &IssuedCredentials) -> Answer {
        let IssuedCredentials { id, user, expires_ms, .. } = credentials;
        let valid = Duration::from_millis(expires_ms.saturating_sub(now_ms()));
        match self.authorities.issue(&Identity::User(*id, user.clone()), valid) {
            Ok(pem) => Answer::Granted(pem),
            Err(error) => Answer::Later(error.to_string()),
        }
    }

    fn admit_admin(self: &Arc<Self>, name: &str, is_local: bool) -> Answer {
        let why = match &*self.member.borrow() {
            MemberState::WaitingForInit if is_local => {
                let user = User::new(Name::from_text(name), Role::Admin);
                tracing::info!(%user, "the first admin has got credentials");
                let (id, created_ms) = (Uuid::new_v4(), now_ms());
                let expires_ms = created_ms + VALID.as_secs() * 1000;
                let (is_revoked, authority) = (false, Some(self.authorities.signer()));
                let first =
                    IssuedCredentials { id, user, created_ms, expires_ms, is_revoked, authority };
                let answer = self.sign(&first);
                let access = Arc::clone(self);
                tokio::spawn(async move {
                    access.register(|| Command::AddCredentials(first.clone())).await;
                });
                return answer;
            }
            MemberState::WaitingForInit => {
                "a cluster can only be created on the host of its first daemon: run 'torusctl \
                 init' there"
                    .to_owned()
            }
            MemberState::Joining { members } => {
                format!(
                    "it is joining the cluster \
                     of {}: run 'torusctl init' there",
                    members.join(", ")
                )
            }
            MemberState::Running { .. } | MemberState::Failed(_) => {
                "it belongs to a cluster already".to_owned()
            }
        };
        Answer::Refused(why)
    }
}

/// Shows the user how other daemons can join. The token is secret, so it is never logged: only who has
/// started the daemon in a terminal sees it.
pub(crate) fn announce(dir: &Path, address: &Address) {
    let path = DataFile::JoinToken.path(dir);
    let Ok(token) = secret_file::read(&path) else { return };
    if io::stdout().is_terminal() {
        output::announce(&format!(
            "Other daemons join with: torusd --join {address} --token {}",
            token.trim_end()
        ));
    } else {
        tracing::info!("other daemons can join with the token in {}", path.display());
    }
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
                "this data directory has no authority.pem: if its cluster is insecure, start with --insecure, else copy the file from another peer; if no peer has it, write a new key there with 'openssl genpkey -algorithm ed25519', start the daemon, and run 'torusctl credentials recover'"
            ],
        );
        check(StartConditions { is_insecure: true, ..member }, expect!["Plain"]);
        check(
            StartConditions { is_insecure: true, known: OWN, ..member },
            expect!["the cluster of this data directory is secure; start without --insecure"],
        );
    }
}
