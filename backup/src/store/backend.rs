//! What each kind of store can do.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt};
use reqwest::Url;
use uuid::Uuid;

use super::object::SIZE_MAX;
use crate::error::Cause;

/// Enough for the packs that are in flight on a line of 2 Mbit/s.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Begins the name of a file that is being written to an SSH server.
pub(super) const PART: &str = "part-";

/// Named objects on a server or in a folder.
#[async_trait(?Send)]
pub trait Backend {
    /// `None` if it does not exist.
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Cause>;
    /// Adds or replaces an object, durably and in one step. Fails with [`io::ErrorKind::NotFound`] if its
    /// half-written file or its folder is deleted meanwhile.
    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Cause>;
    /// Includes half-written objects, so that they can be removed.
    async fn names(&self, folder: &str) -> Result<Vec<String>, Cause>;
    /// The objects directly in a folder, and its folders with a slash at the end.
    async fn entries(&self, folder: &str) -> Result<Vec<String>, Cause> {
        Ok(entries_of(folder, self.names(folder).await?))
    }
    /// A power cut may undo it until [`commit_removals`](Self::commit_removals) has returned.
    async fn remove(&self, name: &str) -> Result<(), Cause>;
    /// Makes the removals from a folder durable, and removes the folder if it is empty. Object stores need neither.
    async fn commit_removals(&self, _folder: &str) -> Result<(), Cause> {
        Ok(())
    }
    /// Whether the server says that it keeps no former versions of objects.
    async fn lacks_versions(&self) -> bool {
        false
    }
    /// Lets nobody destroy the present content of an object before this time. Returns whether it exists.
    async fn lock(&self, _name: &str, _until_ms: u64) -> Result<bool, Cause> {
        Err("only S3 has locks".into())
    }
}

#[async_trait(?Send)]
impl<T: ObjectStore> Backend for T {
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Cause> {
        read_version(self, name, None).await
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Cause> {
        Ok(self.put(&Path::parse(name)?, bytes.into()).await.map(drop)?)
    }

    async fn names(&self, folder: &str) -> Result<Vec<String>, Cause> {
        Ok(self
            .list(Some(&Path::parse(folder)?))
            .map_ok(|it| it.location.into())
            .try_collect()
            .await?)
    }

    async fn entries(&self, folder: &str) -> Result<Vec<String>, Cause> {
        let found = self.list_with_delimiter(Some(&Path::parse(folder)?)).await?;
        let folders = found.common_prefixes.iter().map(|folder| format!("{folder}/"));
        Ok(found.objects.into_iter().map(|it| it.location.into()).chain(folders).collect())
    }

    async fn remove(&self, name: &str) -> Result<(), Cause> {
        match self.delete(&Path::parse(name)?).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => Ok(deleted?),
        }
    }
}

/// The [entries](Backend::entries) of a folder with these objects below it.
pub(super) fn entries_of(folder: &str, mut names: Vec<String>) -> Vec<String> {
    for name in &mut names {
        if let Some((end, _)) = name.match_indices('/').find(|(at, _)| *at > folder.len()) {
            name.truncate(end + 1);
        }
    }
    Vec::from_iter(BTreeSet::from_iter(names))
}

/// Without a version, it reads the newest.
pub(super) async fn read_version(
    objects: &impl ObjectStore,
    name: &str,
    version: Option<String>,
) -> Result<Option<Bytes>, Cause> {
    match objects
        .get_opts(&Path::parse(name)?, GetOptions { version, ..GetOptions::default() })
        .await
    {
        Ok(found) if found.meta.size > SIZE_MAX => Err(format!("{name} is too large").into()),
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        found => Ok(Some(found?.bytes().await?)),
    }
}

/// Whether this is the file of a write that is running or was interrupted. A folder has those as `NAME#1` (see
/// `LocalFileSystem` of `object_store`), and an SSH server as `part-RANDOM`.
pub(super) fn is_half_written(name: &str) -> bool {
    let file = name.rsplit_once('/').map_or(name, |(_, file)| file);
    let is_numbered = file.rsplit_once('#').is_some_and(|(_, end)| end.parse::<u64>().is_ok());
    is_numbered || file.strip_prefix(PART).is_some_and(|end| Uuid::try_parse(end).is_ok())
}

/// The folder of an object or of a folder. It is empty at the top.
pub(crate) fn parent(name: &str) -> &str {
    name.rsplit_once('/').map_or("", |(parent, _)| parent)
}

pub(super) fn io_kind(error: &Cause) -> Option<io::ErrorKind> {
    torus_base::causes(&**error).find_map(|cause| cause.downcast_ref().map(io::Error::kind))
}

/// Whether a request has failed because this peer's line is slow or its user lacks rights. Its object may be intact then.
pub(super) fn is_about_this_peer(error: &Cause) -> bool {
    torus_base::causes(&**error).any(|cause| {
        cause.downcast_ref().is_some_and(reqwest::Error::is_timeout)
            || matches!(cause.downcast_ref(), Some(russh_sftp::client::error::Error::Timeout))
            || matches!(
                cause.downcast_ref().map(io::Error::kind),
                Some(io::ErrorKind::PermissionDenied | io::ErrorKind::TimedOut)
            )
    })
}

/// Operators can read addresses, so these must contain no secrets.
pub(super) fn plain_url(text: &str) -> Option<Url> {
    let is_plain = |url: &Url| url.password().or(url.query()).or(url.fragment()).is_none();
    Url::parse(text).ok().filter(|url| text.len() <= 1024 && is_plain(url))
}
