//! A store on another host, by the program `ssh` and version 3 of SFTP.
//!
//! Plain SFTP can neither sync a file nor replace one in one step. So the server must have two extensions of OpenSSH.

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::try_join_all;
use object_store::path::Path;
use reqwest::Url;
use russh_sftp::client::RawSftpSession;
use russh_sftp::client::error::Error;
use russh_sftp::extensions::{FSYNC, HardlinkExtension};
use russh_sftp::protocol::{FileAttributes, OpenFlags, Packet, StatusCode};
use tempfile::NamedTempFile;
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::backend::{Backend, REQUEST_TIMEOUT};
use super::object::SIZE_MAX;
use crate::error::Cause;
use crate::ids::random_name;

const RENAME: &str = "posix-rename@openssh.com";
/// Bytes of one read or write: the default of sftp(1).
const PIECE: u32 = 32 << 10;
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

pub(super) struct Sftp {
    session: RawSftpSession,
    root: String,
    _ssh: Child,
}

/// `None` if the server has answered with this code.
fn unless<T>(code: StatusCode, result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Status(status)) if status.status_code == code => Ok(None),
        other => other.map(Some),
    }
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

impl Sftp {
    pub(super) async fn connect(
        url: &Url,
        root: String,
        (identity, hosts): &(String, String),
    ) -> Result<Self, Cause> {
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
        command.args(["-s", &format!("ssh://{}", url.authority()), "sftp"]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        let mut ssh = command.spawn().map_err(|error| {
            format!("cannot run ssh ({error}); install openssh-client on every peer")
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
            return Err(
                format!("ssh failed: {}", said.lines().last().unwrap_or("no answer")).into()
            );
        };
        if ![FSYNC, RENAME].iter().all(|it| version.extensions.contains_key(*it)) {
            return Err(format!("the server lacks {FSYNC} or {RENAME}; use OpenSSH").into());
        }
        unless(StatusCode::NoSuchFile, session.stat(&root).await)?
            .ok_or("the folder does not exist; create it")?;
        Ok(Self { session, root, _ssh: ssh })
    }

    /// Names come from the store too. `parse` refuses those that leave it.
    fn path(&self, name: &str) -> Result<String, Cause> {
        Ok(format!("{}/{}", self.root, Path::parse(name)?))
    }

    async fn open(&self, path: &str, flags: OpenFlags) -> Result<String, Error> {
        let private = FileAttributes { permissions: Some(0o600), ..FileAttributes::empty() };
        Ok(self.session.open(path, flags, private).await?.handle)
    }

    async fn sync_folder(&self, path: &str) -> Result<(), Error> {
        let folder = self.open(path, OpenFlags::READ).await?;
        self.session.fsync(&folder).await?;
        self.session.close(folder).await.map(drop)
    }

    /// Creates a file, and the folders that it lacks.
    async fn create(&self, path: &str) -> Result<String, Error> {
        let flags = OpenFlags::WRITE | OpenFlags::CREATE | OpenFlags::EXCLUDE;
        if let Some(file) = unless(StatusCode::NoSuchFile, self.open(path, flags).await)? {
            return Ok(file);
        }
        for (end, _) in path.match_indices('/').filter(|(end, _)| *end > self.root.len()) {
            // This version has no code for a folder that exists.
            unless(
                StatusCode::Failure,
                self.session.mkdir(&path[..end], FileAttributes::empty()).await,
            )?;
            self.sync_folder(parent(&path[..end])).await?;
        }
        self.open(path, flags).await
    }

    async fn replace(&self, path: &str, temporary: &str, bytes: &[u8]) -> Result<(), Error> {
        let file = self.create(temporary).await?;
        let pieces = bytes.chunks(PIECE as usize).zip((0..).step_by(PIECE as usize));
        try_join_all(
            pieces.map(|(piece, offset)| self.session.write(&file, offset, piece.to_vec())),
        )
        .await?;
        self.session.fsync(&file).await?;
        self.session.close(file).await?;
        // A rename has the same two fields.
        let paths = HardlinkExtension { oldpath: temporary.to_owned(), newpath: path.to_owned() };
        match self.session.extended(RENAME, paths.try_into()?).await? {
            Packet::Status(status) if status.status_code == StatusCode::Ok => {
                self.sync_folder(parent(path)).await
            }
            Packet::Status(status) => Err(status.into()),
            _ => Err(Error::UnexpectedPacket),
        }
    }
}

#[async_trait(?Send)]
impl Backend for Sftp {
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Cause> {
        let opened = self.open(&self.path(name)?, OpenFlags::READ).await;
        let Some(file) = unless(StatusCode::NoSuchFile, opened)? else { return Ok(None) };
        let size = self.session.fstat(&file).await?.attrs.size.filter(|size| *size <= SIZE_MAX);
        let offsets =
            (0..size.ok_or_else(|| format!("{name} is too large"))?).step_by(PIECE as usize);
        let pieces =
            try_join_all(offsets.map(|offset| self.session.read(&file, offset, PIECE))).await?;
        self.session.close(file).await?;
        Ok(Some(pieces.into_iter().map(|it| it.data).collect::<Vec<_>>().concat().into()))
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Cause> {
        let path = self.path(name)?;
        let temporary = format!("{}/part-{}", parent(&path), random_name());
        let written = self.replace(&path, &temporary, &bytes).await;
        if let Err(Error::Status(status)) = &written {
            // The first error is the one to report.
            drop(self.session.remove(temporary).await);
            return Err(format!(
                "{}; check the free space and the permissions there",
                status.error_message
            )
            .into());
        }
        Ok(written?)
    }

    async fn names(&self, folder: &str) -> Result<Vec<String>, Cause> {
        let (mut names, mut folders) = (Vec::new(), vec![folder.to_owned()]);
        while let Some(folder) = folders.pop() {
            let opened = self.session.opendir(self.path(&folder)?).await;
            let Some(opened) = unless(StatusCode::NoSuchFile, opened)? else { continue };
            while let Some(some) =
                unless(StatusCode::Eof, self.session.readdir(&opened.handle).await)?
            {
                for file in some.files.iter().filter(|it| !it.filename.starts_with('.')) {
                    let list = if file.attrs.is_dir() { &mut folders } else { &mut names };
                    list.push(format!("{folder}/{}", file.filename));
                }
            }
            self.session.close(opened.handle).await?;
        }
        Ok(names)
    }

    async fn remove(&self, name: &str) -> Result<(), Cause> {
        let path = self.path(name)?;
        unless(StatusCode::NoSuchFile, self.session.remove(&path).await)?;
        // It fails unless the folder is empty now.
        drop(self.session.rmdir(parent(&path)).await);
        Ok(())
    }
}
