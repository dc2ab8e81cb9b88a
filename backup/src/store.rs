//! A backup store: named objects on a server or in a folder.
//!
//! | name | content |
//! |---|---|
//! | `index/torus-store`, `index/torus-store-copy` | the `label`; never encrypted |
//! | `index/names-FOLDER-FILTER` | which names that volume has had: see `directory` |
//! | `index/FOLDER/…` | the backups of one volume: see `series` |
//! | `data/FOLDER/NUMBER/HASH` | what the backup with this number has added: see `segment` |
//! | `data/FOLDER/NUMBER/segment-N` | says that a running backup has sent this segment |
//! | `mirrors/NAME/SIDE` | what one side of a mirror tells the other: see `mirror` |
//!
//! A store must show each finished write in later reads and lists. It needs no locks, no conditional writes, no clock.
//!
//! In a folder and on an SSH server, an interrupted write leaves a half-written file beside its object. Below `data/`, that
//! is garbage like any other once its backup has ended. Elsewhere, a prune deletes it.

pub(crate) mod backend;
mod connect;
mod folder;
mod label;
mod object;
mod s3;
mod sftp;
mod ssh;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use minicbor::{Decode, Encode};

pub use self::backend::Backend;
use self::backend::{io_kind, is_about_this_peer, is_half_written, parent};
pub(crate) use self::label::LABEL;
use self::object::Codec;
use crate::error::{Cause, Result};
use crate::ids::ObjectId;
use crate::tables::{decode, encode};
use crate::world::compute;
use crate::{Error, Secret, StoreSettings};

/// Requests of one job that are in flight.
pub(crate) const IN_FLIGHT: usize = 8;

/// An open store.
pub(crate) struct Store {
    pub(crate) settings: StoreSettings,
    backend: Box<dyn Backend>,
    codec: Arc<Codec>,
}

impl Store {
    /// Opens a store that the cluster knows.
    pub(crate) async fn open(settings: StoreSettings, secret: &Secret) -> Result<Self> {
        let store = Self::connect(settings, secret).await?;
        store.check_label().await?;
        Ok(Self { codec: Arc::new(Codec::new(secret.key)), ..store })
    }

    async fn connect(settings: StoreSettings, secret: &Secret) -> Result<Self> {
        Ok(Self {
            backend: connect::connect(&settings, secret).await?,
            settings,
            codec: Arc::new(Codec::new(None)),
        })
    }

    #[cfg(test)]
    pub(crate) async fn in_memory(backend: Box<dyn Backend>) -> Self {
        let store =
            Self { settings: StoreSettings::default(), backend, codec: Arc::new(Codec::new(None)) };
        store.write_label(&label::Label { id: 0, key: None }, LABEL).await.unwrap();
        store
    }

    fn failed(&self, verb: &'static str) -> impl FnOnce(Cause) -> Error {
        move |source| Error::Store { verb, url: self.settings.url.clone(), source }
    }

    pub(crate) fn check_writable(&self) -> Result<()> {
        if self.settings.is_read_only { Err(Error::ReadOnly) } else { Ok(()) }
    }

    pub(crate) fn check_deletable(&self) -> Result<()> {
        self.check_writable()?;
        if self.settings.is_append_only { Err(Error::AppendOnly) } else { Ok(()) }
    }

    /// Makes a request, and once more unless its result `is_good`. A bad result is about its object only if the label can be
    /// read before and after it. Otherwise the whole store is down or not mounted, and this fails.
    pub(crate) async fn confirm<T>(
        &self,
        request: impl AsyncFn() -> T,
        is_good: impl Fn(&T) -> bool,
    ) -> Result<T> {
        let mut result = request().await;
        if !is_good(&result) {
            self.check_label().await?;
            result = request().await;
        }
        if !is_good(&result) {
            self.check_label().await?;
        }
        Ok(result)
    }

    /// Servers answer with an error for an object that has rotted or was archived.
    async fn read(&self, name: &str) -> Result<Option<Bytes>> {
        let read =
            self.confirm(async || self.backend.read(name).await, |it| matches!(it, Ok(Some(_))));
        read.await?.map_err(|source| match is_about_this_peer(&source) {
            true => self.failed("read from")(source),
            false => Error::Unreadable { name: name.to_owned(), source },
        })
    }

    pub(crate) async fn get<T: for<'b> Decode<'b, ()>>(&self, name: &str) -> Result<Option<T>> {
        let stored = self.read(name).await?;
        stored.map(|stored| decode(name, &self.codec.decode(name, &stored)?)).transpose()
    }

    pub(crate) async fn put(&self, name: &str, value: &impl Encode<()>) -> Result<()> {
        let stored = self.codec.encode(name, &encode(value)).map_err(self.failed("write to"))?;
        self.write(name, stored).await
    }

    /// Stores an encoded object durably.
    pub(crate) async fn write(&self, name: &str, stored: Bytes) -> Result<()> {
        self.check_writable()?;
        self.check_mounted().await?;
        self.replace(name, stored).await.map_err(self.failed("write to"))?;
        self.check_mounted().await
    }

    /// A prune cannot know what other clusters are writing, and may delete the half-written file.
    async fn replace(&self, name: &str, stored: Bytes) -> Result<(), Cause> {
        match self.backend.write(name, stored.clone()).await {
            Err(error) if io_kind(&error) == Some(io::ErrorKind::NotFound) => {
                self.backend.write(name, stored).await
            }
            written => written,
        }
    }

    /// A mount point takes writes while its file system is away.
    async fn check_mounted(&self) -> Result<()> {
        if self.settings.is_folder() { self.check_label().await } else { Ok(()) }
    }

    /// In an encrypted store, it says nothing about the content.
    pub(crate) fn hash(&self, content: &[u8]) -> [u8; 32] {
        self.codec.hash(content)
    }

    /// Names and encodes an object that never changes.
    pub(crate) async fn prepare(
        &self,
        folder: &str,
        number: u64,
        content: Vec<u8>,
    ) -> Result<(ObjectId, Bytes)> {
        let (codec, folder) = (Arc::clone(&self.codec), folder.to_owned());
        let encoding = compute(move || {
            let id = ObjectId { number, hash: codec.hash(&content) };
            Ok((id, codec.encode(&id.name(&folder), &content)?))
        });
        encoding.await?.map_err(self.failed("write to"))
    }

    /// Reads such an object, and checks its hash.
    pub(crate) async fn content(&self, folder: &str, id: ObjectId) -> Result<Bytes> {
        let (codec, name) = (Arc::clone(&self.codec), id.name(folder));
        let stored = self.read(&name).await?;
        let decoding = compute(move || {
            let content = stored.map(|it| codec.decode(&name, &it)).transpose()?;
            content.filter(|it| codec.hash(it) == id.hash).ok_or(Error::Damaged { name })
        });
        Ok(decoding.await??.into())
    }

    /// The names of all objects below a folder. Only use it where a name that is left out does no harm.
    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<String>> {
        self.backend.names(folder).await.map_err(self.failed("list"))
    }

    /// The same, for a folder whose last objects begin with `last`.
    pub(crate) async fn list_up_to(&self, last: &str) -> Result<Vec<String>> {
        self.if_complete(self.list(parent(last)).await?, last)
    }

    /// Like [`list_up_to`](Self::list_up_to), for the [entries](Backend::entries) of that folder.
    pub(crate) async fn entries_up_to(&self, last: &str) -> Result<Vec<String>> {
        self.if_complete(
            self.backend.entries(parent(last)).await.map_err(self.failed("list"))?,
            last,
        )
    }

    fn if_complete(&self, names: Vec<String>, last: &str) -> Result<Vec<String>> {
        match names.iter().any(|name| name.starts_with(last)) {
            true => Ok(names),
            false => Err(Error::IncompleteList { url: self.settings.url.clone() }),
        }
    }

    /// The half-written objects that are not below `data/`.
    pub(crate) async fn half_written(&self) -> Result<Vec<String>> {
        if self.settings.is_s3() {
            return Ok(Vec::new());
        }
        let mut names = [self.list("index").await?, self.list("mirrors").await?].concat();
        names.retain(|name| is_half_written(name));
        Ok(names)
    }

    pub(crate) async fn lacks_versions(&self) -> bool {
        self.backend.lacks_versions().await
    }

    /// See [`Backend::lock`]. An object that is missing is an error.
    pub(crate) async fn lock(&self, name: String, until_ms: u64) -> Result<()> {
        let exists =
            self.backend.lock(&name, until_ms).await.map_err(self.failed("lock objects in"))?;
        if exists { Ok(()) } else { Err(Error::Damaged { name }) }
    }

    /// Deletes objects durably. Those that do not exist are no error.
    pub(crate) async fn delete(&self, names: impl IntoIterator<Item = String>) -> Result<()> {
        self.check_deletable()?;
        let names: Vec<_> = names.into_iter().collect();
        self.remove(&names).await.map_err(self.failed("delete from"))
    }

    /// It takes one sync for each folder.
    async fn remove(&self, names: &[String]) -> Result<(), Cause> {
        let removals = stream::iter(names).map(|name| self.backend.remove(name));
        removals.buffer_unordered(IN_FLIGHT).try_collect::<()>().await?;
        let folders: BTreeSet<_> = names.iter().map(|name| parent(name)).collect();
        let commits = stream::iter(folders).map(|folder| self.backend.commit_removals(folder));
        commits.buffer_unordered(IN_FLIGHT).try_collect().await
    }
}
