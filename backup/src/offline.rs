//! A store that a program uses by itself, without a cluster.

mod reader;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use reqwest::Url;
use torus_volume::VolumeKey;

pub use self::reader::BackupReader;
use crate::catalog::{ByFolder, Verification, by_folder, not_freed};
use crate::error::Result;
use crate::names::Names;
use crate::series::OwnJobs;
use crate::source::Packs;
use crate::store::Store;
use crate::{Answer, Choice, Error, Manifest, Schedule, Secret, StoreSettings};

/// 256 MiB. Neighbouring pages of an old volume lie in the packs of many backups.
const PACKS: usize = 128;

/// The name of the store in a [`Choice`] plays no part here.
pub struct OfflineStore {
    store: Store,
    packs: Packs,
}

/// The URL of a folder, which may be given by its path. The errors of peers would not fit here.
fn folder_url(address: &str) -> Result<Option<String>> {
    let path = match Url::parse(address) {
        Ok(url) if url.scheme() == "file" => url.to_file_path().ok(),
        _ => (!address.contains("://")).then(|| PathBuf::from(address)),
    };
    let Some(path) = path else { return Ok(None) };
    let found = path.read_dir().and_then(|_| path.canonicalize());
    let path = found.map_err(|error| Error::Store {
        verb: "open",
        url: address.to_owned(),
        source: error.into(),
    })?;
    Ok(Url::from_file_path(path).ok().map(Into::into))
}

impl OfflineStore {
    /// It never creates one.
    pub async fn open(
        settings: StoreSettings,
        mut secret: Secret,
        passphrase: Option<&[u8]>,
    ) -> Result<Self> {
        let url = folder_url(&settings.url)?.unwrap_or_else(|| settings.url.clone());
        let mut found = StoreSettings { url, is_read_only: true, ..settings.clone() };
        Store::add(&mut found, &mut secret, passphrase).await?;
        let store =
            Store::open(StoreSettings { is_read_only: settings.is_read_only, ..found }, &secret)
                .await?;
        Ok(Self { store, packs: Packs::new(PACKS) })
    }

    async fn choose(&self, choice: &Choice) -> Result<(Names, Answer)> {
        let (names, answer) = self.store.choose(choice, BTreeSet::new(), &BTreeMap::new()).await?;
        match choice.origin.as_ref().filter(|_| answer.backups.is_empty()) {
            Some(origin) => Err(Error::NoSuchBackup { name: format!("cluster {origin}") }),
            None => Ok((names, answer)),
        }
    }

    pub async fn list(&self, choice: &Choice) -> Result<Answer> {
        Ok(self.choose(choice).await?.1)
    }

    /// The newest backup for each name.
    pub async fn newest(&self, choice: &Choice) -> Result<Answer> {
        let (names, answer) = self.choose(choice).await?;
        let backups = names.newest(&choice.names, answer.backups)?;
        for backup in backups
            .iter()
            .filter(|it| !answer.warnings.is_empty() && choice.names.contains(&it.volume.name))
        {
            // An older one must not pass for the newest because that is damaged.
            let folder = self.store.folder(&backup.folder);
            for newer in folder.numbers().await?.range(backup.number + 1..) {
                folder.manifest(*newer).await?;
            }
        }
        Ok(Answer { backups, ..answer })
    }

    /// The answer has a warning for each damaged backup.
    pub async fn verify(&self, choice: &Choice) -> Result<Answer> {
        let mut answer = self.list(choice).await?;
        for (name, backups) in by_folder(&answer.backups) {
            let mut verification = Verification::default();
            for backup in &backups {
                verification.read(self.store.folder(&name), backup, &mut answer).await?;
            }
            answer.bytes += verification.bytes();
        }
        Ok(answer)
    }

    pub async fn delete(&self, choice: &Choice) -> Result<Answer> {
        choice.check_exact()?;
        let answer = self.list(choice).await?;
        self.remove(by_folder(&answer.backups), answer).await
    }

    /// Deletes the backups that `keep` does not keep, and all garbage. A trial only lists them.
    pub async fn prune(
        &self,
        choice: &Choice,
        keep: Option<&Schedule>,
        is_trial: bool,
    ) -> Result<Answer> {
        let mut answer = self.list(choice).await?;
        // As in a cluster, one rule must not hit the backups of another by surprise.
        if keep.is_some() && answer.backups.iter().any(|it| it.cluster != answer.backups[0].cluster)
        {
            return Err(Error::SeveralOrigins { name: "volumes".to_owned() });
        }
        let folders = self.store.expired(choice, keep, &mut answer).await?;
        if is_trial {
            return Ok(answer);
        }
        let mut answer = self.remove(folders, answer).await?;
        let deleted = async { self.store.delete(self.store.half_written().await?).await };
        answer.warnings.extend(deleted.await.err().map(|error| not_freed(&error.line())));
        Ok(answer)
    }

    async fn remove(&self, folders: ByFolder, mut answer: Answer) -> Result<Answer> {
        for (name, backups) in folders {
            let folder = self.store.folder(&name);
            folder.forget(&backups).await?;
            let collected = folder.collect(&OwnJobs::default()).await;
            answer.warnings.extend(collected.err().map(|error| not_freed(&error.line())));
        }
        Ok(answer)
    }

    /// `key` is that of the volume, if it is encrypted.
    pub async fn reader<'a>(
        &'a self,
        backup: &'a Manifest,
        key: Option<VolumeKey>,
    ) -> Result<BackupReader<'a>> {
        BackupReader::open(self.store.folder(&backup.folder), backup, &self.packs, key).await
    }
}
