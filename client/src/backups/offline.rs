//! Operations on a backup store that this program opens by itself. They need no cluster and no credentials of one.

use std::collections::BTreeSet;
use std::path::Path;
use std::pin::pin;

use clap::Args;
use futures::TryStreamExt;
use torus_backup::{Answer, BackupReader, Choice, Manifest, OfflineStore};

use super::location::Location;
use super::{Names, names};
use crate::observer::Observer;
use crate::stream::Chunk;
use crate::transfer::export::destination::Destination;
use crate::transfer::output_file::OutputPath;
use crate::volumes::content::Tally;
use crate::volumes::opening::interrupted;
use crate::{Code, Failure, volume_key};

/// Backups in a store that the command opens.
#[derive(Debug, Args)]
pub struct Backups {
    #[command(flatten)]
    pub location: Location,
    #[command(flatten)]
    pub chosen: Names,
}

/// One backup in such a store.
#[derive(Debug, Args)]
pub struct Backup {
    #[command(flatten)]
    pub location: Location,
    /// A name as 'list' shows it, a volume for its newest backup, or db@2026-12-20 for the newest until then.
    #[arg(value_name = "VOLUME[@BACKUP]")]
    pub name: String,
    /// The cluster that has made it, as 'list' shows it.
    #[arg(long, value_name = "CLUSTER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub origin: Option<String>,
}

async fn open(
    location: &Location,
    Names { names, origin }: &Names,
    deletes: bool,
) -> Result<(OfflineStore, Choice), Failure> {
    let (mut settings, secret, passphrase) = location.read()?;
    if deletes && settings.as_of_ms.is_some() {
        return Err(Failure::usage(
            "an earlier state of a store can only be read; leave out --as-of",
        ));
    }
    settings.is_read_only = !deletes;
    let mut choice =
        Choice { store: settings.url.clone(), names: Vec::new(), origin: origin.clone() };
    let store = OfflineStore::open(settings, secret, passphrase.as_deref()).await?;
    choice.names = match names::are_exact(names) {
        true => names.clone(),
        false => names::exact(names, &store.list(&choice).await?.backups, &BTreeSet::new())?,
    };
    Ok((store, choice))
}

impl Backups {
    pub async fn open(&self, deletes: bool) -> Result<(OfflineStore, Choice), Failure> {
        if deletes {
            names::refuse_dates(&self.chosen.names)?;
        }
        open(&self.location, &self.chosen, deletes).await
    }
}

impl Backup {
    pub async fn open(&self, observer: &dyn Observer) -> Result<(OfflineStore, Manifest), Failure> {
        let names = Names { names: vec![self.name.clone()], origin: self.origin.clone() };
        let (store, choice) = open(&self.location, &names, false).await?;
        let ambiguous = || {
            Failure::new(
                Code::Ambiguous,
                format!("{} stands for several backups; name one", self.name),
            )
        };
        if choice.names.len() > 1 {
            return Err(ambiguous());
        }
        let Answer { mut backups, warnings, .. } = store.newest(&choice).await?;
        warnings.iter().for_each(|warning| observer.warn(warning));
        Ok((store, backups.pop().ok_or_else(ambiguous)?))
    }
}

/// Gets the key of the volume first, if that is encrypted.
pub async fn reader<'a>(
    store: &'a OfflineStore,
    backup: &'a Manifest,
) -> Result<BackupReader<'a>, Failure> {
    let (name, mut key) = (&backup.volume.name, None);
    if let Some(protected) = backup.volume.key.clone() {
        let unlocked = volume_key::unlock(name.clone(), protected).await;
        key = Some(unlocked.map_err(|error| {
            Failure::new(Code::BadKey, format!("volume {name} is encrypted: {error}"))
        })?);
    }
    Ok(store.reader(backup, key).await?)
}

/// Writes a backup to a raw image. Returns it, and how much data it has.
pub async fn export(
    backup: &Backup,
    file: &Path,
    replaces: bool,
    observer: &dyn Observer,
) -> Result<(Manifest, Tally), Failure> {
    let place = OutputPath::check(file, replaces)?;
    let (store, backup) = backup.open(observer).await?;
    let (reader, stop) = (reader(&store, &backup).await?, observer.stop()?);
    observer.step(format!("exporting {}", backup.name()));
    let writing = async {
        let (mut image, mut tally) =
            (Destination::begin(place, None, reader.size()).await?, Tally::default());
        let mut pieces = pin!(reader.pieces());
        while let Some(pieces) = pieces.try_next().await? {
            for (offset, data) in pieces {
                let chunk = Chunk::Data { offset, data };
                image.write(&chunk).await?;
                tally.count(&chunk);
                observer.advance(chunk.end(), reader.size());
            }
        }
        Ok::<_, Failure>((image.end().await?, tally))
    };
    let (file, tally) = stop.run_until_cancelled(writing).await.ok_or_else(interrupted)??;
    file.map(|file| file.keep()).transpose()?;
    Ok((backup.clone(), tally))
}
