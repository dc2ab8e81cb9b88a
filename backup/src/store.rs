//! A backup store: named objects on a server or in a folder.
//!
//! | name | content |
//! |---|---|
//! | `index/torus-store` | [`Label`]; never encrypted |
//! | `index/FOLDER/…` | the backups of one volume: see `series` |
//! | `data/FOLDER/NUMBER/HASH` | what the backup with this number has added: see `segment` |
//! | `data/FOLDER/NUMBER/segment-N` | says that a running backup has sent this segment |
//! | `mirrors/NAME/SIDE` | what one side of a mirror tells the other: see `mirror` |
//!
//! A store must show each finished write in later reads and lists. It needs no locks, no conditional writes, no clock.

mod backend;
mod connect;
mod object;
mod sftp;

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use minicbor::{Decode, Encode};
use torus_metadata::ProtectedKey;
use torus_volume::{KeyCost, new_key, unprotect};

pub use self::backend::Backend;
use self::object::Codec;
use crate::error::{Cause, Result};
use crate::ids::ObjectId;
use crate::ids::random;
use crate::tables::{decode, encode};
use crate::world::compute;
use crate::{Error, Secret, StoreSettings};

/// It is the last name in a list of the index, so a list that is cut short lacks it.
pub(crate) const LABEL: &str = "index/torus-store";
/// Requests of one job that are in flight.
pub(crate) const IN_FLIGHT: usize = 8;

#[derive(Encode, Decode)]
struct Label {
    #[n(0)]
    id: u64,
    #[n(1)]
    key: Option<ProtectedKey>,
}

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

    /// Fails if another store is at the address now, or none, as when its file system is not mounted.
    pub(crate) async fn check_label(&self) -> Result<()> {
        let stored = self.backend.read(LABEL).await.map_err(self.failed("read from"))?;
        let label = stored.map(|it| decode::<Label>(LABEL, &Codec::new(None).decode(LABEL, &it)?));
        match label.transpose()? {
            Some(label) if label.id == self.settings.id => Ok(()),
            _ => Err(Error::OtherStore { url: self.settings.url.clone() }),
        }
    }

    /// Finds a store or creates it, and completes its settings and its secret. Returns whether it is new.
    pub(crate) async fn add(
        settings: &mut StoreSettings,
        secret: &mut Secret,
        passphrase: Option<&[u8]>,
    ) -> Result<bool> {
        let wrong = |why| Error::Invalid { what: "the passphrase", why };
        let store = Self::connect(settings.clone(), secret).await?;
        let is_new = store.get::<Label>(LABEL).await?.is_none();
        // A new label would replace the only key of the backups that are there.
        if is_new && !store.list("index").await?.is_empty() {
            return Err(Error::Damaged { name: LABEL.to_owned() });
        }
        if is_new && !settings.is_read_only {
            let key = passphrase.map(|it| new_key(it, KeyCost::default())).transpose();
            store
                .put(
                    LABEL,
                    &Label {
                        id: random(),
                        key: key.map_err(|_| wrong("no key can be derived from it"))?,
                    },
                )
                .await?;
        }
        let label: Label = store
            .get(LABEL)
            .await?
            .ok_or_else(|| Error::NoStoreAt { url: settings.url.clone() })?;
        secret.key = match (label.key, passphrase) {
            (None, None) => None,
            (None, Some(_)) => {
                return Err(wrong("this store exists and is not encrypted; use another path"));
            }
            (Some(_), None) => return Err(wrong("this store is encrypted; add --passphrase-file")),
            (Some(key), _) if key.memory_kib > 256 << 10 || key.passes > 8 => {
                return Err(Error::Format { name: LABEL.to_owned() });
            }
            (Some(key), Some(given)) => {
                Some(unprotect(&key, given).map_err(|_| wrong("this store has another one"))?)
            }
        };
        (settings.id, settings.is_encrypted) = (label.id, secret.key.is_some());
        Ok(is_new)
    }

    async fn connect(settings: StoreSettings, secret: &Secret) -> Result<Self> {
        Ok(Self {
            backend: connect::connect(&settings, secret).await?,
            settings,
            codec: Arc::new(Codec::new(None)),
        })
    }

    #[cfg(test)]
    pub(crate) fn in_memory() -> Self {
        let backend = Box::new(object_store::memory::InMemory::new());
        Self { settings: StoreSettings::default(), backend, codec: Arc::new(Codec::new(None)) }
    }

    fn failed(&self, verb: &'static str) -> impl FnOnce(Cause) -> Error {
        move |source| Error::Store { verb, url: self.settings.url.clone(), source }
    }

    pub(crate) fn check_writable(&self) -> Result<()> {
        if self.settings.is_read_only { Err(Error::ReadOnly) } else { Ok(()) }
    }

    pub(crate) async fn get<T: for<'b> Decode<'b, ()>>(&self, name: &str) -> Result<Option<T>> {
        let stored = self.backend.read(name).await.map_err(self.failed("read from"))?;
        stored.map(|stored| decode(name, &self.codec.decode(name, &stored)?)).transpose()
    }

    pub(crate) async fn put(&self, name: &str, value: &impl Encode<()>) -> Result<()> {
        let stored = self.codec.encode(name, &encode(value)).map_err(self.failed("write to"))?;
        self.write(name, stored).await
    }

    /// Stores an encoded object durably.
    pub(crate) async fn write(&self, name: &str, stored: Bytes) -> Result<()> {
        self.check_writable()?;
        self.backend.write(name, stored).await.map_err(self.failed("write to"))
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
        let stored = self.backend.read(&name).await.map_err(self.failed("read from"))?;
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

    /// The same, for a folder whose last object is known.
    pub(crate) async fn list_up_to(&self, last: &str) -> Result<Vec<String>> {
        let names = self.list(last.rsplit_once('/').map_or("", |(folder, _)| folder)).await?;
        match names.iter().any(|name| name == last) {
            true => Ok(names),
            false => Err(Error::IncompleteList { url: self.settings.url.clone() }),
        }
    }

    /// Objects that do not exist are no error.
    pub(crate) async fn delete(&self, names: impl IntoIterator<Item = String>) -> Result<()> {
        self.check_writable()?;
        let deletions = stream::iter(names).map(async |name| self.backend.remove(&name).await);
        deletions
            .buffer_unordered(IN_FLIGHT)
            .try_collect()
            .await
            .map_err(self.failed("delete from"))
    }
}
