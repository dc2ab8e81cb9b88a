//! The credentials of a user, and how `torusctl` and `torusblk` secure their connections with them.
//!
//! `torusctl init` writes them to `~/.config/torus/CLUSTER/admin.pem`. A program reads those of all clusters
//! and shows each daemon the right ones.

mod memory;
mod reload;
pub mod request;
pub mod secret_file;
pub mod token;

use std::env;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use clap::Args;
use nix::unistd::{AccessFlags, User, eaccess, geteuid, getuid};
use torus_dial::{
    Authority, Credentials, CredentialsError, Identity, Role, Security, TlsClient,
    newest_authority_at, secure_process,
};
use torus_metadata::CredentialsId;
use uuid::Uuid;

use self::request::{Answer, Request};
use crate::address::Address;
use crate::clock::{now_ms, utc};
use crate::{Code, Failure};

/// How often a program renews its credentials.
pub const RENEWAL: Duration = Duration::from_secs(3600);
/// How long the credentials of an admin are valid.
pub const VALID: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// How long those are valid that need no record, and so no majority.
pub const INTERIM: Duration = Duration::from_secs(7 * 24 * 3600);
/// After this time, a program uses credentials that another one has renewed, and has noticed a new authority.
const NOTICED: Duration = Duration::from_secs(60);
/// Who has not used old credentials for this time has new ones.
pub const QUIET: Duration = Duration::from_secs(65);
/// The name of the file in the folder of a cluster.
const FILE: &str = "admin.pem";

/// How to connect to the daemons.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub struct SecurityArguments {
    /// File with credentials [default: those of all clusters in ~/.config/torus]
    #[arg(long, global = true, value_name = "FILE", env = "TORUS_CREDENTIALS")]
    credentials: Option<PathBuf>,
    /// Connect in plain text, to daemons that were started with --insecure
    #[arg(long, global = true, env = "TORUS_INSECURE", value_parser = clap::builder::BoolishValueParser::new())]
    pub insecure: bool,
}

#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error("cannot read {}", .path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{} contains no credentials", .path.display())]
    Content { path: PathBuf, source: CredentialsError },
}

impl SecurityArguments {
    /// Determines how this process connects to daemons. A problem is reported when it connects, as some
    /// commands do not.
    pub fn apply(&self) {
        secure_process(match self.insecure {
            true => Security::Plain,
            false => match self.client() {
                Ok(client) => Security::Tls(client),
                Err(failure) => Security::NoCredentials(failure.line()),
            },
        });
    }

    /// Takes only the credentials in a folder from [`save`].
    #[must_use]
    pub fn with_saved(&self, folder: &Path) -> Self {
        Self { credentials: Some(folder.join(FILE)), ..self.clone() }
    }

    /// Like [`apply`](Self::apply), for a process that serves a disk. See [`memory`].
    pub fn apply_for_disk(&self) {
        if self.insecure {
            return self.apply();
        }
        let (sender, receiver) = mpsc::channel();
        let this = self.clone();
        // If this hangs, it goes on when the disk is served.
        thread::spawn(move || {
            this.apply();
            // Nobody may wait any more.
            let _ = sender.send(());
            if let Err(failure) = this.files().and_then(|files| memory::keep(&files)) {
                tracing::warn!(error = failure.line(), "cannot keep the credentials in memory");
            }
        });
        if receiver.recv_timeout(memory::FILE_TIMEOUT).is_err() {
            tracing::warn!("reading the credentials files timed out; using the ones read earlier");
            match memory::last().and_then(|files| client_of(files.iter().map(|file| read(file)))) {
                Ok(client) => secure_process(Security::Tls(client)),
                Err(failure) => secure_process(Security::NoCredentials(failure.line())),
            }
        }
    }

    /// Renews the credentials of this process that are older than `age`, so that they never expire and are
    /// signed by the newest authority. A file that this user cannot replace stays as it is.
    pub async fn renew(&self, cluster: &[Address], age: Duration) {
        self.renew_if(cluster, |file| is_older(file, age)).await;
    }

    async fn renew_if(&self, cluster: &[Address], is_due: impl Fn(&Path) -> bool) {
        if self.insecure {
            return;
        }
        let mut is_renewed = false;
        let files = self.files().unwrap_or_default().into_iter();
        for file in files.filter(|file| is_own(file) && is_due(file)) {
            match renew(&file, cluster).await {
                Ok(()) => is_renewed = true,
                Err(failure) => {
                    tracing::debug!(file = %file.display(), error = failure.line(), "not renewed");
                }
            }
        }
        if is_renewed && let Err(failure) = self.reload() {
            tracing::debug!(error = failure.line(), "the renewed credentials are not used yet");
        }
    }

    /// Uses what is in the files now. If none of it can be used, this process keeps what it has.
    fn reload(&self) -> Result<(), Failure> {
        secure_process(Security::Tls(self.client()?));
        Ok(())
    }

    /// Has `new` sign the credentials of this user in place of the authority with the fingerprint `old`.
    pub fn move_to(&self, old: Uuid, new: &Authority) -> Result<(), Failure> {
        for file in self.files()? {
            let credentials = read(&file)?;
            if let Some(identity) =
                credentials.identity().filter(|_| credentials.authority() == old)
            {
                let is_interim = matches!(identity, Identity::User(id, _) if CredentialsId(id).is_of_key_holder());
                secret_file::write(
                    &file,
                    &new.issue(&identity, if is_interim { INTERIM } else { VALID })?,
                )?;
            }
        }
        Ok(())
    }

    /// The files with the credentials that this process may use.
    fn files(&self) -> Result<Vec<PathBuf>, Failure> {
        match &self.credentials {
            Some(path) => Ok(vec![path.clone()]),
            None => all_files(),
        }
    }

    fn client(&self) -> Result<TlsClient, Failure> {
        match &self.credentials {
            Some(path) => client_of([read(path)]),
            None => client_of(all_files()?.into_iter().filter_map(|path| match read(&path) {
                // 'torusctl init' has just moved it to the folder of its cluster.
                Err(_) if !path.exists() => None,
                found => Some(found),
            })),
        }
    }
}

/// How to connect with the credentials in a file, whatever this process has.
pub fn client_in(file: &Path) -> Result<TlsClient, Failure> {
    client_of([read(file)])
}

/// How a user with these credentials connects.
fn client_of(
    all: impl IntoIterator<Item = Result<Credentials, Failure>>,
) -> Result<TlsClient, Failure> {
    let mut all = all.into_iter().collect::<Result<Vec<_>, _>>()?;
    if all.is_empty() {
        return Err(Failure::new(Code::Forbidden, "this user has no credentials").with_hint(
            format!(
                "for a new cluster, run 'torusctl init'; for an existing one, copy \
             {}/*/{FILE} of an admin, or run 'sudo torusctl credentials recover' on \
             a host of the cluster, or use --insecure if the daemons were started with \
             it",
                config_dir()?.display()
            ),
        ));
    }
    // Those for other clusters may still be valid.
    all.retain(|credentials| !credentials.have_expired());
    if all.is_empty() {
        return Err(Failure::new(
            Code::Forbidden,
            format!(
                "the credentials of this user have expired, unless the clock of this host is wrong (it says {})",
                utc(now_ms())
            ),
        )
        .with_hint("an admin creates new ones with 'torusctl credentials create NAME'"));
    }
    Ok(TlsClient::for_user(all)?)
}

/// Fails if this process connects in plain text, but a daemon at one of these addresses uses TLS.
pub async fn check_plain<'a>(cluster: impl IntoIterator<Item = &'a str>) -> Result<(), Failure> {
    for address in cluster.into_iter().filter(|_| torus_dial::is_plain()) {
        if newest_authority_at(address).await.is_ok() {
            return Err(Failure::new(
                Code::Forbidden,
                format!("the cluster of {address} is secure"),
            )
            .with_hint("leave out --insecure, and unset TORUS_INSECURE"));
        }
    }
    Ok(())
}

/// Whether this user can replace a file, and it stays theirs. Otherwise the cluster would list an end that the file does not have.
fn is_own(file: &Path) -> bool {
    let folder = file.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    file.metadata().is_ok_and(|metadata| metadata.uid() == geteuid().as_raw())
        && eaccess(folder, AccessFlags::W_OK).is_ok()
}

/// Whether a file was not renewed for this time.
fn is_older(file: &Path, than: Duration) -> bool {
    let modified = file.metadata().and_then(|metadata| metadata.modified());
    modified.is_ok_and(|modified| match modified.elapsed() {
        Ok(age) => age >= than,
        // It was written while the clock was ahead.
        Err(ahead) => ahead.duration() > NOTICED,
    })
}

/// Replaces the credentials in a file by new ones for the same user. Fails if they are for another cluster.
async fn renew(file: &Path, cluster: &[Address]) -> Result<(), Failure> {
    let client = TlsClient::for_user(vec![read(file)?])?;
    let mut last = Failure::failed("no daemon was named");
    for address in cluster {
        match request::exchange(Some(&client), address.as_str(), &Request::Renew).await {
            // Old daemons sign credentials that begin when their clock says, and a clock may be wrong.
            Ok(Answer::Granted(pem)) if !Credentials::from_pem(&pem)?.are_valid() => {
                let why = "has signed credentials that are not valid now: check its clock, and that of this host";
                tracing::warn!("the daemon at {address} {why}");
                last = Failure::failed(why);
            }
            Ok(Answer::Granted(pem)) => return Ok(secret_file::write(file, &pem)?),
            Ok(Answer::Refused(why) | Answer::Later(why)) => last = Failure::failed(why),
            Err(error) => last = error.into(),
        }
    }
    Err(last)
}

/// Whether this user has credentials for any cluster.
pub fn exist() -> Result<bool, Failure> {
    Ok(!all_files()?.is_empty())
}

/// The file of this user that has the lasting credentials of an admin, signed by `authority`.
pub fn of_admin(authority: Uuid) -> Result<Option<PathBuf>, Failure> {
    let is_admin = |identity| match identity {
        Identity::User(id, user) => {
            user.role == Role::Admin && !CredentialsId(id).is_of_key_holder()
        }
        _ => false,
    };
    let fits = |it: Credentials| {
        it.authority() == authority && it.are_valid() && it.identity().is_some_and(is_admin)
    };
    Ok(all_files()?.into_iter().find(|file| read(file).is_ok_and(fits)))
}

/// The folder of a file that was written by [`save`], and still waits for [`assign`].
pub fn unassigned_folder(file: &Path) -> Option<&Path> {
    let authority = read(file).ok()?.authority().to_string();
    file.parent().filter(|folder| folder.ends_with(authority))
}

/// Writes credentials for a cluster that does not exist yet. Returns their folder.
pub fn save(pem: &str) -> Result<PathBuf, Failure> {
    let authority = Credentials::from_pem(pem)?.authority();
    let folder = config_dir()?.join(authority.to_string());
    secret_file::write(&folder.join(FILE), pem)?;
    Ok(folder)
}

/// Writes credentials of `caller` for a cluster; `None`: of this user. Returns the file.
pub fn save_for(caller: Option<&User>, cluster: &str, pem: &str) -> Result<PathBuf, Failure> {
    let dir = caller.map_or_else(config_dir, |caller| Ok(config_dir_of(caller)))?;
    let file = dir.join(cluster).join(FILE);
    secret_file::write(&file, pem)?;
    Ok(file)
}

/// Moves them to the folder of their cluster. Returns the file.
pub fn assign(folder: &Path, cluster: &str) -> Result<PathBuf, Failure> {
    let named = folder.with_file_name(cluster);
    fs::create_dir_all(&named)?;
    // There are older ones if the cluster was restored.
    fs::rename(folder.join(FILE), named.join(FILE))?;
    fs::remove_dir(folder)?;
    Ok(named.join(FILE))
}

fn read(path: &Path) -> Result<Credentials, Failure> {
    let failed = |source| FileError::Read { path: path.to_owned(), source };
    let pem = secret_file::read(path).map_err(failed)?;
    // An unusable key would otherwise be found later, when its file is no longer known.
    let usable = Credentials::from_pem(&pem).and_then(|it| TlsClient::for_user(vec![it]));
    usable
        .and_then(|_| Credentials::from_pem(&pem))
        .map_err(|source| FileError::Content { path: path.to_owned(), source }.into())
}

/// The files of this user, and of the one who has called `sudo`.
fn all_files() -> Result<Vec<PathBuf>, Failure> {
    let mut files = files(&config_dir()?)?;
    if let Some(caller) = caller()? {
        files.extend(self::files(&config_dir_of(&caller))?);
    }
    // A daemon is shown the first that its authority has signed, and a cluster may not know those that wait for one.
    files.sort_by_cached_key(|file| unassigned_folder(file).is_some());
    Ok(files)
}

/// The user who has called `sudo`.
pub fn caller() -> Result<Option<User>, Failure> {
    match env::var("SUDO_USER") {
        Ok(name) if getuid().is_root() => Ok(User::from_name(&name)?),
        _ => Ok(None),
    }
}

/// Where the credentials of the user are who has called `sudo`.
fn config_dir_of(caller: &User) -> PathBuf {
    caller.dir.join(".config/torus")
}

/// The files in a folder with one folder for each cluster.
fn files(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let failed = |source| FileError::Read { path: dir.to_owned(), source };
    let clusters = match fs::read_dir(dir) {
        Ok(clusters) => clusters.collect::<Result<Vec<_>, _>>().map_err(failed)?,
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        Err(error) => return Err(failed(error).into()),
    };
    let files = clusters.into_iter().map(|cluster| cluster.path().join(FILE));
    Ok(files.filter(|file| file.exists()).collect())
}

/// Where the credentials of this user are.
fn config_dir() -> Result<PathBuf, Failure> {
    let set = env::var_os("XDG_CONFIG_HOME").filter(|value| !value.is_empty()).map(PathBuf::from);
    let config = set.or_else(|| Some(env::home_dir()?.join(".config")));
    let unset = "this user has no home directory; set XDG_CONFIG_HOME, or use --credentials FILE";
    Ok(config.ok_or_else(|| Failure::usage(unset))?.join("torus"))
}
