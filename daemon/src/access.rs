//! Who may connect to this daemon, and who gets credentials from it.
//!
//! All peers keep the key of the cluster's authority in their data directory. The first daemon makes it when
//! it starts. A daemon that joins shows a token and gets the key. The first admin gets credentials from the
//! first daemon, on its host, until the cluster is initialised.

mod logins;
mod passwords;
mod records;
mod start;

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
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use torus_base::until_ok;
use torus_blockstore::DataFile;
use torus_client::address::Address;
use torus_client::clock::{now_ms, utc};
use torus_client::credentials::VALID;
use torus_client::credentials::request::{self, Answer, Request};
use torus_client::credentials::secret_file;
use torus_client::credentials::token::id_of;
use torus_client::{Code, Failure};
use torus_dial::{Caller, Identity, Name, Role, User};
use torus_host::output;
use torus_metadata::{
    AccessId, AuditEntry, Command, CredentialsId, Error, IssuedCredentials, LoginKind, Member,
    MemberState, MetadataService, Observer, Privilege, Queries, Refusal, Token, Users,
};
use uuid::Uuid;

pub(crate) use self::logins::LoggedIn;
use self::logins::SESSION_MS;
use self::passwords::Passwords;
pub(crate) use self::passwords::Rejection;
use self::records::{Bookkeeper, Unrecorded};
use self::start::{cannot_read, token_in};
pub(crate) use self::start::{check_exposure, establish};
use crate::authorities::Authorities;
use crate::links::Links;
use crate::{login, tickets};

/// How long the first token is valid after the cluster was initialised.
const FIRST_TOKEN_MS: u64 = 3_600_000;
/// How many daemons may join with the first token after that.
const FIRST_TOKEN_USES: u32 = 100;
/// The pause between attempts to register the first credentials.
const RETRY: Duration = Duration::from_millis(500);
/// How long a new authority waits for the end of the records of the old one. The worker `ledger` goes on trying.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Decides who may connect, and who gets credentials.
pub(crate) struct Access {
    pub(crate) authorities: Authorities,
    pub(crate) users: Users,
    pub(crate) links: Links,
    member: watch::Receiver<MemberState>,
    observer: Observer,
    metadata: Arc<dyn MetadataService>,
    /// Answers from the state that `users` reads.
    own: Arc<dyn MetadataService>,
    unrecorded: Mutex<Unrecorded>,
    passwords: Passwords,
    /// The secret of the first token, until the cluster knows it.
    first_secret: Mutex<Option<Uuid>>,
}

impl torus_api::Credentials for Access {
    fn owner(&self, id: Uuid) -> Option<User> {
        self.users.owner(id)
    }

    fn note_refusal(&self, caller: &Caller, change: Option<&str>) {
        self.users.outbox().refuse(caller, change);
    }

    fn sign(&self, id: Uuid, valid_ms: u64) -> BoxFuture<'_, Result<(String, String), Failure>> {
        let granted = |answer| match answer {
            Answer::Granted(text) => Ok(text),
            Answer::Refused(why) => Err(Failure::new(Code::Forbidden, why)),
            Answer::Later(why) => Err(Failure::new(Code::Unavailable, why)),
        };
        Box::pin(async move {
            let file = granted(self.issue(id).await)?;
            Ok((file, self.log_in(None, id, LoginKind::Token, valid_ms).await))
        })
    }
}

impl Access {
    /// `dir` is the data directory.
    pub(crate) fn new(
        authorities: Authorities,
        dir: &Path,
        member: &Member,
        stop: &CancellationToken,
    ) -> Result<Arc<Self>, Failure> {
        let (own, observer, workers) = (member.own_service(), member.observer(), member.workers());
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
        let (links, unrecorded, passwords) = Default::default();
        let access = Arc::new(Self {
            authorities,
            users,
            links,
            member,
            observer,
            metadata,
            own,
            unrecorded,
            passwords,
            first_secret,
        });
        tokio::spawn(
            stop.clone().run_until_cancelled_owned(workers.drive(Bookkeeper(Arc::clone(&access)))),
        );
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
        let attempt = async || {
            // A restored cluster may have had another authority.
            self.report_authorities().await?;
            match self.metadata.execute(command()).await {
                // They were adopted.
                Err(Error::Refused(refusal)) if refusal == Refusal::CREDENTIALS => Ok(()),
                done => done.map(drop),
            }
        };
        until_ok(RETRY, attempt, report).await;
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
        let user = match &caller {
            Some(Identity::User(id, user)) => Some(Arc::new((*id, user.clone()))),
            _ => None,
        };
        let (valid, who) =
            (self.privileged(caller.as_ref(), Privilege::Any), Caller { user, address });
        let request: Request = request::receive(&mut stream).await?;
        let attempt = request.attempt();
        let answer = match (request, caller) {
            (Request::Join { secret }, _) => self.admit_peer(secret).await,
            (Request::Administer { name }, _) => self.admit_admin(&name, is_local),
            (Request::Issue { id }, _) if is_admin => {
                // The admin could use it, so the trail must show who has got it.
                self.users.outbox().add(AuditEntry::by(
                    &who,
                    now_ms(),
                    format!("get a certificate for {id}"),
                ));
                self.issue(id).await
            }
            (Request::Issue { .. }, _) => {
                Answer::Refused("only an admin can create credentials".to_owned())
            }
            (Request::Renew, Some(Identity::User(id, _))) => self.issue(id).await,
            (Request::Renew, _) => {
                Answer::Refused("only users can renew their credentials".to_owned())
            }
            (Request::Authorities { replacement }, _) if is_admin => {
                self.give_authorities(replacement.as_deref(), &who).await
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
            (Request::Login, _) if let Some(id) = viewer => {
                Answer::Granted(self.log_in(Some(&who), id, LoginKind::Session, SESSION_MS).await)
            }
            (Request::Console, _) if let Some(id) = viewer => {
                self.issue_link(&who, id, is_local).await
            }
            (Request::Login | Request::Console, _) => login::not_a_viewer(),
            (Request::ApiToken { valid_ms }, _) if let Some(id) = valid => {
                Answer::Granted(self.log_in(Some(&who), id, LoginKind::Token, valid_ms).await)
            }
            (Request::ApiToken { .. }, _) => {
                Answer::Refused("only a user with valid credentials can get a token".to_owned())
            }
            (Request::Outdated, _) if is_admin => self.authorities.outdated(),
            (Request::Authorities { .. } | Request::Outdated, _) => {
                Answer::Refused("only an admin can replace the authority".to_owned())
            }
        };
        if matches!(answer, Answer::Refused(_)) {
            self.users.outbox().refuse(&who, attempt);
        }
        request::send(&mut stream, &answer).await?;
        stream.shutdown().await
    }

    async fn admit_peer(&self, secret: Uuid) -> Answer {
        let first = *self.first_secret.lock();
        if first != Some(secret) {
            let command = Command::UseToken { token: id_of(secret), now_ms: now_ms() };
            // The token may be one of an authority that was replaced a moment ago.
            let using = async {
                self.report_authorities().await?;
                self.metadata.execute(command).await
            };
            match using.await {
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

    async fn give_authorities(&self, replacement: Option<&str>, caller: &Caller) -> Answer {
        let replaced = {
            // No report may come between the two.
            let mut unrecorded = self.unrecorded.lock();
            let (former, replaced) =
                (self.authorities.signer(), replacement.map(|keys| self.authorities.replace(keys)));
            if replacement.is_some() {
                let is_abrupt = !self.authorities.ids().contains(&former);
                unrecorded.kept =
                    caller.user.as_ref().filter(|_| is_abrupt).map(|it| CredentialsId(it.0));
            }
            replaced
        };
        match replaced.transpose().map(Option::flatten) {
            Ok(Some(change)) => {
                // Each daemon reports it.
                let entry = AuditEntry { id: None, ..AuditEntry::by(caller, now_ms(), change) };
                self.users.outbox().add(entry.clone());
                // The admin may restart this daemon next, which loses the outbox.
                let reporting = async {
                    self.report_authorities().await?;
                    self.metadata.execute(Command::RecordChange(entry)).await
                };
                // The metadata may have no leader until all peers have the same authorities.
                drop(timeout(REPORT_TIMEOUT, reporting).await);
            }
            Ok(None) => {}
            Err(failure) => return Answer::Refused(failure.line()),
        }
        Answer::Granted(self.authorities.keys())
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
        if known.expires_ms <= now_ms && !self.has_ledger() {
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
        // The command of a fixed end may be only a moment old.
        if let Err(error) = self.own.group().await {
            return Answer::Later(error.to_string());
        }
        let is_fixed = self.users.term(AccessId::credentials(id)).is_some_and(|term| term.is_fixed);
        let renewed_ms = now_ms.saturating_add(known.expires_ms.saturating_sub(known.created_ms));
        let expires_ms = if is_fixed { known.expires_ms } else { renewed_ms };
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
