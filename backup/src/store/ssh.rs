//! SFTP sessions over the program `ssh`. The jobs of a peer share one for each account, as rented storage allows about ten.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Write;
use std::process::Stdio;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use reqwest::Url;
use russh_sftp::client::RawSftpSession;
use russh_sftp::extensions::FSYNC;
use tempfile::NamedTempFile;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use torus_base::Foreign;

use super::backend::REQUEST_TIMEOUT;
use crate::error::Cause;

pub(super) const RENAME: &str = "posix-rename@openssh.com";
/// See ssh_config(5). Nothing is asked, and only the given keys count.
const OPTIONS: [&str; 9] = [
    "BatchMode=yes",
    "IdentitiesOnly=yes",
    "IdentityAgent=none",
    "StrictHostKeyChecking=yes",
    "GlobalKnownHostsFile=/dev/null",
    "UpdateHostKeys=no",
    "ConnectTimeout=10",
    "ServerAliveInterval=10",
    "LogLevel=ERROR",
];

/// The private key, and lines of `known_hosts`.
type Keys = (String, String);
/// Who asks for a session during the login waits for its result.
type Login = OnceCell<Result<Rc<Session>, String>>;

thread_local! {
    /// By user, host and port, and the keys.
    static LOGINS: RefCell<BTreeMap<(String, Keys), Weak<Login>>> = RefCell::default();
}

pub(super) struct Session {
    pub(super) sftp: Arc<RawSftpSession>,
    ssh: RefCell<Child>,
}

/// A session that others find while this exists.
pub(super) struct SharedSession {
    pub(super) session: Rc<Session>,
    _login: Rc<Login>,
}

impl SharedSession {
    pub(super) async fn open(url: &Url, keys: &Keys) -> Result<Self, Cause> {
        let is_usable = |login: &Rc<Login>| {
            login.get().is_none_or(|result| result.as_ref().is_ok_and(|it| it.is_running()))
        };
        let login = LOGINS.with_borrow_mut(|logins| {
            logins.retain(|_, login| login.strong_count() > 0);
            let known = logins.entry((url.authority().to_owned(), keys.clone())).or_default();
            let login = known.upgrade().filter(is_usable).unwrap_or_default();
            *known = Rc::downgrade(&login);
            login
        });
        let log_in =
            async || Session::open(url, keys).await.map(Rc::new).map_err(|it| it.to_string());
        let session = login.get_or_init(log_in).await.clone()?;
        Ok(Self { session, _login: login })
    }
}

impl Session {
    async fn open(url: &Url, (identity, hosts): &Keys) -> Result<Self, Cause> {
        // Only their owner can read these files, and they are deleted when ssh has logged in.
        let file = |text| {
            NamedTempFile::new().and_then(|mut file| writeln!(file, "{text}").map(|()| file))
        };
        let (identity, hosts) = (file(identity)?, file(hosts)?);
        let mut command = Command::new("ssh");
        command.args(["-F", "none", "-i"]).arg(identity.path());
        command
            .args(OPTIONS.map(|it| format!("-o{it}")))
            .arg(format!("-oUserKnownHostsFile={}", hosts.path().display()));
        // Not as an address: older versions of ssh take no IPv6 there.
        command.args(url.port().map(|port| format!("-p{port}")));
        let user = percent_decode_str(url.username()).decode_utf8()?;
        command.args((!user.is_empty()).then(|| format!("-l{user}")));
        command.args(["-s", "--", url.host_str().unwrap_or("").trim_matches(['[', ']']), "sftp"]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        let mut ssh = command.spawn().map_err(|error| {
            format!("cannot run ssh ({error}); install openssh-client on every host")
        })?;
        let ((from, to), errors) = ssh
            .stdout
            .take()
            .zip(ssh.stdin.take())
            .zip(ssh.stderr.take())
            .ok_or("ssh has no pipes")?;
        let session = RawSftpSession::new(tokio::io::join(from, to));
        session.set_timeout(REQUEST_TIMEOUT.as_secs());
        let version = tokio::select! {
            version = session.init() => version.ok(),
            _ = ssh.wait() => None,
        };
        let Some(version) = version else {
            let mut said = Vec::new();
            // What it has said until then is the error.
            drop(timeout(Duration::from_secs(1), errors.take(4096).read_to_end(&mut said)).await);
            let said = String::from_utf8_lossy(&said);
            return Err(format!(
                "ssh failed: {}",
                Foreign::new(said.lines().last().unwrap_or("no answer"))
            )
            .into());
        };
        if ![FSYNC, RENAME].iter().all(|it| version.extensions.contains_key(*it)) {
            return Err(format!("the server lacks {FSYNC} or {RENAME}; use OpenSSH").into());
        }
        Ok(Self { sftp: Arc::new(session), ssh: RefCell::new(ssh) })
    }

    /// The next job logs in again.
    pub(super) fn end(&self) {
        // It fails if ssh has ended.
        drop(self.ssh.borrow_mut().start_kill());
    }

    /// ssh ends when the server has closed the connection, or has been silent for half a minute.
    fn is_running(&self) -> bool {
        matches!(self.ssh.borrow_mut().try_wait(), Ok(None))
    }
}
