//! A store on another host, by the program `ssh` and version 3 of SFTP.
//!
//! Plain SFTP can neither sync a file nor replace one in one step. So the server must have two extensions of OpenSSH.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::try_join_all;
use object_store::path::Path;
use reqwest::Url;
use russh_sftp::client::RawSftpSession;
use russh_sftp::client::error::Error;
use russh_sftp::extensions::HardlinkExtension;
use russh_sftp::protocol::{FileAttributes, OpenFlags, Packet, SftpHandle, StatusCode};
use torus_base::Foreign;

use super::backend::{Backend, PART, parent};
use super::object::SIZE_MAX;
use super::ssh::{RENAME, SharedSession};
use crate::error::Cause;
use crate::ids::random_name;

/// Bytes of one read or write: the default of sftp(1).
const PIECE: u32 = 32 << 10;

pub(super) struct Sftp {
    shared: SharedSession,
    root: String,
}

/// An open file or folder. It is closed when this is dropped, as the session may last for ever.
struct Opened {
    session: Arc<RawSftpSession>,
    handle: SftpHandle,
    is_closed: bool,
}

impl Opened {
    async fn close(mut self) -> Result<(), Error> {
        self.is_closed = true;
        self.session.close(&self.handle).await.map(drop)
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        if let (false, Ok(runtime)) = (self.is_closed, tokio::runtime::Handle::try_current()) {
            let (session, handle) = (Arc::clone(&self.session), self.handle.clone());
            runtime.spawn(async move { session.close(handle).await });
        }
    }
}

/// `None` if the server has answered with this code.
fn unless<T>(code: StatusCode, result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Status(status)) if status.status_code == code => Ok(None),
        other => other.map(Some),
    }
}

impl Sftp {
    /// `path` is without its first slash. If it begins with `~`, it is below the user's home, where a session starts.
    pub(super) async fn connect(
        url: &Url,
        path: &str,
        keys: &(String, String),
    ) -> Result<Self, Cause> {
        let root = match path.strip_prefix('~') {
            Some(below) if below.is_empty() || below.starts_with('/') => format!(".{below}"),
            _ => format!("/{path}"),
        };
        let store = Self { shared: SharedSession::open(url, keys).await?, root };
        let found = store.session().stat(&store.root).await;
        if matches!(found, Err(Error::Timeout)) {
            // ssh does not notice that the server's SFTP program hangs.
            store.shared.session.end();
        }
        unless(StatusCode::NoSuchFile, found)?.ok_or("the folder does not exist; create it")?;
        Ok(store)
    }

    fn session(&self) -> &RawSftpSession {
        &self.shared.session.sftp
    }

    /// Names come from the store too. `parse` refuses those that leave it.
    fn path(&self, name: &str) -> Result<String, Cause> {
        Ok(format!("{}/{}", self.root, Path::parse(name)?))
    }

    fn opened(&self, handle: SftpHandle) -> Opened {
        Opened { session: Arc::clone(&self.shared.session.sftp), handle, is_closed: false }
    }

    async fn open(&self, path: &str, flags: OpenFlags) -> Result<Opened, Error> {
        let private = FileAttributes { permissions: Some(0o600), ..FileAttributes::empty() };
        Ok(self.opened(self.session().open(path, flags, private).await?.handle))
    }

    async fn sync_folder(&self, path: &str) -> Result<(), Error> {
        let folder = self.open(path, OpenFlags::READ).await?;
        self.session().fsync(&folder.handle).await.map(drop)
    }

    /// Creates a file, and the folders that it lacks.
    async fn create(&self, path: &str) -> Result<Opened, Error> {
        let flags = OpenFlags::WRITE | OpenFlags::CREATE | OpenFlags::EXCLUDE;
        if let Some(file) = unless(StatusCode::NoSuchFile, self.open(path, flags).await)? {
            return Ok(file);
        }
        for (end, _) in path.match_indices('/').filter(|(end, _)| *end > self.root.len()) {
            // This version has no code for a folder that exists.
            unless(
                StatusCode::Failure,
                self.session().mkdir(&path[..end], FileAttributes::empty()).await,
            )?;
            self.sync_folder(parent(&path[..end])).await?;
        }
        self.open(path, flags).await
    }

    async fn replace(&self, path: &str, temporary: &str, bytes: &[u8]) -> Result<(), Error> {
        let file = self.create(temporary).await?;
        let pieces = bytes.chunks(PIECE as usize).zip((0..).step_by(PIECE as usize));
        try_join_all(
            pieces
                .map(|(piece, offset)| self.session().write(&file.handle, offset, piece.to_vec())),
        )
        .await?;
        self.session().fsync(&file.handle).await?;
        file.close().await?;
        // A rename has the same two fields.
        let paths = HardlinkExtension { oldpath: temporary.to_owned(), newpath: path.to_owned() };
        match self.session().extended(RENAME, paths.try_into()?).await? {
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
        let size =
            self.session().fstat(&file.handle).await?.attrs.size.filter(|size| *size <= SIZE_MAX);
        let offsets =
            (0..size.ok_or_else(|| format!("{name} is too large"))?).step_by(PIECE as usize);
        let pieces =
            try_join_all(offsets.map(|offset| self.session().read(&file.handle, offset, PIECE)))
                .await?;
        Ok(Some(pieces.into_iter().map(|it| it.data).collect::<Vec<_>>().concat().into()))
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Cause> {
        let path = self.path(name)?;
        let temporary = format!("{}/{PART}{}", parent(&path), random_name());
        let written = self.replace(&path, &temporary, &bytes).await;
        if let Err(Error::Status(status)) = &written {
            // The first error is the one to report.
            drop(self.session().remove(temporary).await);
            let kind = match status.status_code {
                StatusCode::NoSuchFile => io::ErrorKind::NotFound,
                _ => io::ErrorKind::Other,
            };
            let advice = "check the free space and the permissions there";
            return Err(io::Error::new(
                kind,
                format!("{}; {advice}", Foreign::new(&status.error_message)),
            )
            .into());
        }
        Ok(written?)
    }

    async fn names(&self, folder: &str) -> Result<Vec<String>, Cause> {
        let (mut names, mut folders) = (Vec::new(), vec![folder.to_owned()]);
        while let Some(folder) = folders.pop() {
            for name in self.entries(&folder).await? {
                match name.strip_suffix('/') {
                    Some(folder) => folders.push(folder.to_owned()),
                    None => names.push(name),
                }
            }
        }
        Ok(names)
    }

    async fn entries(&self, folder: &str) -> Result<Vec<String>, Cause> {
        let opened = self.session().opendir(self.path(folder)?).await;
        let Some(opened) = unless(StatusCode::NoSuchFile, opened)? else { return Ok(Vec::new()) };
        let (opened, mut entries) = (self.opened(opened.handle), Vec::new());
        while let Some(some) =
            unless(StatusCode::Eof, self.session().readdir(&opened.handle).await)?
        {
            for file in some.files.iter().filter(|it| !it.filename.starts_with('.')) {
                let end = if file.attrs.is_dir() { "/" } else { "" };
                entries.push(format!("{folder}/{}{end}", file.filename));
            }
        }
        Ok(entries)
    }

    async fn remove(&self, name: &str) -> Result<(), Cause> {
        unless(StatusCode::NoSuchFile, self.session().remove(self.path(name)?).await)?;
        Ok(())
    }

    async fn commit_removals(&self, mut folder: &str) -> Result<(), Cause> {
        // It fails unless the folder is empty now.
        drop(self.session().rmdir(self.path(folder)?).await);
        while !folder.is_empty() {
            let synced = self.sync_folder(&self.path(folder)?).await;
            if unless(StatusCode::NoSuchFile, synced)?.is_some() {
                return Ok(());
            }
            folder = parent(folder);
        }
        Ok(self.sync_folder(&self.root).await?)
    }
}
