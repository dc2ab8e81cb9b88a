//! The label of a store: its ID, and its key under the passphrase. Nothing can be restored without it, so it is stored twice.

use icu_normalizer::{ComposingNormalizerBorrowed, DecomposingNormalizerBorrowed};
use minicbor::{Decode, Encode};
use torus_metadata_core::ProtectedKey;
use torus_volume::{KeyCost, new_key, protect, unprotect};

use super::Store;
use super::backend::is_half_written;
use super::object::Codec;
use crate::error::Result;
use crate::ids::random;
use crate::tables::{decode, encode};
use crate::world::now_ms;
use crate::{Error, Secret, StoreSettings};

/// These two are the last names in a list of the index, so a list that is cut short lacks them.
pub(crate) const LABEL: &str = "index/torus-store";
/// Stores of version 0.1 lack it until a peer has checked them.
const COPY: &str = "index/torus-store-copy";

#[derive(PartialEq, Eq, Encode, Decode)]
pub(super) struct Label {
    #[n(0)]
    pub(super) id: u64,
    #[n(1)]
    pub(super) key: Option<ProtectedKey>,
}

fn wrong_passphrase(why: &'static str) -> Error {
    Error::Invalid { what: "the passphrase", why }
}

impl Store {
    /// Finds a store or creates it, and completes its settings and its secret. Returns whether it is new.
    pub(crate) async fn add(
        settings: &mut StoreSettings,
        secret: &mut Secret,
        passphrase: Option<&[u8]>,
    ) -> Result<bool> {
        let store = Self::connect(settings.clone(), secret).await?;
        if settings.as_of_ms.is_some() && store.lacks_versions().await {
            return Err(Error::Invalid {
                what: "--as-of",
                why: "the bucket has no versioning, so it has kept no earlier state",
            });
        }
        let is_new = store.label().await?.is_none();
        // A new label would replace the only key of the backups that are there.
        if is_new && !store.list("index").await?.iter().all(|name| is_half_written(name)) {
            return Err(Error::Damaged { name: LABEL.to_owned() });
        }
        if is_new && !settings.is_read_only {
            let key = passphrase.map(|it| new_key(it, KeyCost::default())).transpose();
            let key = key.map_err(|_| wrong_passphrase("no key can be derived from it"))?;
            let label = Label { id: random(), key };
            store.write_label(&label, LABEL).await?;
            store.write_label(&label, COPY).await?;
        }
        let label = store.label().await?.ok_or_else(|| match settings.as_of_ms {
            None => Error::NoStoreAt { url: settings.url.clone() },
            Some(_) => Error::NoStoreThen { url: settings.url.clone() },
        })?;
        secret.key = label.unlock(passphrase)?;
        (settings.id, settings.is_encrypted) = (label.id, secret.key.is_some());
        let store = Self { settings: settings.clone(), ..store };
        if let Err(error) = store.lock_label().await {
            // The next attempt would take it for an existing store. The first error is the one to report.
            for name in [COPY, LABEL].into_iter().filter(|_| is_new) {
                let _ = store.remove(&[name.to_owned()]).await;
            }
            return Err(error);
        }
        Ok(is_new)
    }

    /// The objects keep their key, so other clusters go on using the store.
    pub(crate) async fn set_passphrase(&self, secret: &Secret, passphrase: &[u8]) -> Result<()> {
        self.check_writable()?;
        let key = secret.key.ok_or(wrong_passphrase(
            "this store is not encrypted; add a new one at another path",
        ))?;
        let key = protect(&key, passphrase, KeyCost::default())
            .map_err(|_| wrong_passphrase("no key can be derived from it"))?;
        let label = Label { id: self.settings.id, key: Some(key) };
        self.write_label(&label, LABEL).await?;
        self.write_label(&label, COPY).await?;
        self.check_label().await?;
        self.lock_label().await
    }

    /// Does nothing in a store without locks.
    pub(crate) async fn lock_label(&self) -> Result<()> {
        let Some(until_ms) = self.settings.lock_end_ms(now_ms()) else { return Ok(()) };
        self.mend_label().await?;
        self.lock(LABEL.to_owned(), until_ms).await?;
        self.lock(COPY.to_owned(), until_ms).await
    }

    /// Fails if another store is at the address now, or none, as when its file system is not mounted.
    pub(crate) async fn check_label(&self) -> Result<()> {
        self.own_label().await.map(drop)
    }

    /// Writes a copy of the label again that is lost, or that an interrupted change of the passphrase has not reached.
    pub(crate) async fn mend_label(&self) -> Result<()> {
        let label = self.own_label().await?;
        for name in [LABEL, COPY].into_iter().filter(|_| !self.settings.is_read_only) {
            let found = self.read_label(name).await;
            if !found.is_ok_and(|it| it.is_some_and(|it| name == LABEL || it == label)) {
                // The passphrase may have been changed meanwhile.
                self.write_label(&self.own_label().await?, name).await?;
            }
        }
        Ok(())
    }

    async fn own_label(&self) -> Result<Label> {
        let own = self.label().await?.filter(|label| label.id == self.settings.id);
        own.ok_or_else(|| Error::OtherStore { url: self.settings.url.clone() })
    }

    async fn label(&self) -> Result<Option<Label>> {
        match self.read_label(LABEL).await {
            Ok(None) => self.read_label(COPY).await,
            Err(error) => self.read_label(COPY).await.ok().flatten().map(Some).ok_or(error),
            found => found,
        }
    }

    async fn read_label(&self, name: &str) -> Result<Option<Label>> {
        let stored = self.backend.read(name).await.map_err(self.failed("read from"))?;
        stored.map(|it| decode(name, &Codec::new(None).decode(name, &it)?)).transpose()
    }

    pub(super) async fn write_label(&self, label: &Label, name: &str) -> Result<()> {
        let written =
            async { self.replace(name, Codec::new(None).encode(name, &encode(label))?).await };
        written.await.map_err(self.failed("write to"))
    }
}

impl Label {
    /// The key of the objects.
    fn unlock(&self, passphrase: Option<&[u8]>) -> Result<Option<[u8; 32]>> {
        match (&self.key, passphrase) {
            (None, None) => Ok(None),
            (None, Some(_)) => Err(wrong_passphrase(
                "this store exists and is not encrypted; leave the passphrase out, or use another path",
            )),
            (Some(_), None) => {
                Err(wrong_passphrase("this store is encrypted; add --passphrase-file"))
            }
            (Some(key), _) if key.memory_kib > 256 << 10 || key.passes > 8 => {
                Err(Error::Format { name: LABEL.to_owned() })
            }
            (Some(key), Some(given)) => {
                let found = spellings(given).iter().find_map(|it| unprotect(key, it).ok());
                found.map(Some).ok_or_else(|| wrong_passphrase("this store has another one"))
            }
        }
    }
}

/// Systems store a letter with an accent as one character or as two: the forms NFC and NFD of Unicode Standard Annex 15.
fn spellings(passphrase: &[u8]) -> Vec<Vec<u8>> {
    let mut all = vec![passphrase.to_vec()];
    if let Ok(text) = str::from_utf8(passphrase) {
        let composed = ComposingNormalizerBorrowed::new_nfc().normalize(text);
        let decomposed = DecomposingNormalizerBorrowed::new_nfd().normalize(text);
        let others = [composed, decomposed].into_iter().filter(|it| it != text);
        all.extend(others.map(|it| it.as_bytes().to_vec()));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passphrase_opens_its_store_in_both_forms_of_unicode() {
        let forms = ["gr\u{fc}n", "gru\u{308}n"].map(str::as_bytes);
        for first in forms {
            let label = Label { id: 1, key: Some(new_key(first, KeyCost::default()).unwrap()) };
            let [composed, decomposed] = forms.map(|it| label.unlock(Some(it)).unwrap());
            assert!(composed.is_some() && composed == decomposed);
            assert!(label.unlock(Some(b"grun")).is_err());
        }
    }
}
