//! Adds, changes and removes backup stores.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tokio::time::Instant;
use torus_backup::{Answer, BackupRequest, Choice, StoreSettings};
use torus_base::poll;
use torus_metadata::{FeatureLevel, Presence, Queries};

use super::location::{Location, StoreAccess, check_s3, trimmed};
use super::rate;
use crate::clock::duration;
use crate::cluster::Cluster;
use crate::{Code, Failure};

/// From this level on, all peers check the stores, and know the settings that version 0.1 lacks.
const CHECKS: FeatureLevel = FeatureLevel(9);
/// How long a command waits for the peers to check a store. They give up on one that hangs a little earlier.
const CHECK_TIMEOUT: Duration = Duration::from_secs(25);
const POLL: Duration = Duration::from_millis(50);
/// How often the backups in a store are verified by default, in milliseconds.
const VERIFY_EVERY_MS: u64 = 30 * 24 * 3_600_000;
const LOCK_MAX_SECONDS: u64 = 366 * 24 * 3600;

#[derive(Debug, Args)]
pub struct NewStore {
    #[command(flatten)]
    pub location: Location,
    /// Its name in this cluster [default: the last part of the URL]
    #[arg(long)]
    pub name: Option<String>,
    /// Only list, verify and restore.
    #[arg(long)]
    pub read_only: bool,
    #[command(flatten)]
    pub options: StoreOptions,
}

/// What changes about a store.
#[derive(Debug, Args)]
pub struct StoreChange {
    /// The store has moved to this address, with all its content.
    #[arg(long)]
    pub url: Option<String>,
    /// Its new S3 server, like https://HOST:PORT.
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// Its new S3 region.
    #[arg(long)]
    pub region: Option<String>,
    /// Replace its passphrase with the one in this file. The former one is not needed.
    #[arg(long, value_name = "FILE")]
    pub new_passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    pub access: StoreAccess,
    #[command(flatten)]
    pub options: StoreOptions,
}

/// How a cluster uses a store.
#[derive(Debug, Args)]
pub struct StoreOptions {
    /// Send a checksum with each upload to S3, as Object Lock demands [default for a new store: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub s3_checksums: Option<bool>,
    /// Limit the bytes per second that the cluster sends to the store, like 50MiB, or 'off'.
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub rate: Option<u64>,
    /// How often the cluster reads all backups to verify them, like 7days, or 'off' [default for a new store: 30days]
    #[arg(long, value_name = "TIME", value_parser = period)]
    pub verify_every: Option<Duration>,
    /// Keep all backups locked for this long ahead, like 45days, or 'off'. The bucket needs Object Lock. Nobody can lift a lock.
    #[arg(long, value_name = "TIME", value_parser = lock_period)]
    pub lock_for: Option<Duration>,
    /// Never delete anything in it, because the keys may not. Then no backup expires.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub append_only: Option<bool>,
}

/// Zero stands for 'off'.
fn period(text: &str) -> Result<Duration, &'static str> {
    if text == "off" { Ok(Duration::ZERO) } else { duration(text) }
}

fn lock_period(text: &str) -> Result<Duration, &'static str> {
    check_lock(period(text)?)
}

/// A typing error must not lock a bucket for decades.
pub fn check_lock(period: Duration) -> Result<Duration, &'static str> {
    match period.as_secs() {
        0 | 60..=LOCK_MAX_SECONDS => Ok(period),
        _ => Err("write a time from 1m to 366days, or 'off'"),
    }
}

impl StoreOptions {
    /// Whether it has an option that version 0.1 would ignore.
    fn are_new(&self) -> bool {
        self.s3_checksums.or(self.append_only).is_some()
            || self.verify_every.or(self.lock_for).is_some()
    }

    fn apply(&self, settings: &mut StoreSettings) -> Result<(), Failure> {
        let ms = |period: Duration| {
            Some(u64::try_from(period.as_millis()).unwrap_or(u64::MAX)).filter(|ms| *ms > 0)
        };
        settings.verify_every_ms = self.verify_every.map_or(settings.verify_every_ms, ms);
        settings.lock_for_ms = self.lock_for.map_or(settings.lock_for_ms, ms);
        settings.is_append_only = self.append_only.unwrap_or(settings.is_append_only);
        settings.has_checksums = self.s3_checksums.unwrap_or(settings.has_checksums);
        settings.rate = self.rate.unwrap_or(settings.rate);
        if settings.is_read_only && settings.lock_for_ms.is_some() {
            return Err(Failure::usage("a store that is only read cannot have --lock-for"));
        }
        check_s3(
            settings,
            self.s3_checksums.is_some() || settings.lock_for_ms.is_some(),
            "--s3-checksums and --lock-for",
        )
    }
}

/// Returns the name of the store, which `name` may give by its URL, and warnings.
pub async fn change(
    cluster: &Cluster,
    name: &String,
    change: &StoreChange,
) -> Result<(String, Vec<String>), Failure> {
    let StoreChange { url, endpoint, region, new_passphrase_file, access, options } = change;
    let is_new = access.is_new()
        || options.are_new()
        || [url, endpoint, region].iter().any(|it| it.is_some());
    let is_old = access.has_keys() || options.rate.is_some();
    if !is_new && !is_old && new_passphrase_file.is_none() {
        return Err(Failure::usage(
            "add --rate, --s3-keys or --ssh-key, or another option of 'torusctl backup store set --help'",
        ));
    }
    let (secret, passphrase) =
        (access.secret()?, access.passphrase(new_passphrase_file.as_deref())?);
    let (name, mut warnings) = (cluster.store_name(Some(name)).await?, Vec::new());
    if is_new || passphrase.is_some() {
        cluster.require(CHECKS).await?;
    }
    if is_new {
        let mut settings = settings(cluster, &name).await?;
        settings.url = url.as_deref().map_or(settings.url, trimmed);
        check_s3(&settings, endpoint.is_some() || region.is_some(), "--endpoint and --region")?;
        if !settings.is_s3() {
            (settings.endpoint, settings.region) = (None, None);
        }
        (settings.endpoint, settings.region) =
            (endpoint.clone().or(settings.endpoint), region.clone().or(settings.region));
        access.apply(&mut settings)?;
        options.apply(&mut settings)?;
        warnings = cluster
            .order(BackupRequest::SetStore { name: name.clone(), settings, secret })
            .await?
            .warnings;
    } else if is_old {
        cluster
            .order(BackupRequest::ChangeStore { name: name.clone(), rate: options.rate, secret })
            .await?;
    }
    if let Some(passphrase) = passphrase {
        cluster.order(BackupRequest::SetPassphrase { store: name.clone(), passphrase }).await?;
    }
    Ok((name, warnings))
}

pub async fn settings(cluster: &Cluster, name: &str) -> Result<StoreSettings, Failure> {
    let found = cluster.tables().await?.get(name).await?;
    Ok(found.ok_or_else(|| torus_backup::Error::NoSuchStore { name: name.to_owned() })?.value)
}

/// Waits until the peers have tried to open a store. Returns why some cannot.
pub async fn failures(cluster: &Cluster, name: &str) -> Result<Vec<String>, Failure> {
    let (end, is_checked) =
        (Instant::now() + CHECK_TIMEOUT, cluster.check_level(CHECKS).await?.is_ok());
    poll(POLL, async || {
        let (store, peers) = (settings(cluster, name).await?, cluster.query(Queries::peers).await?);
        let mut present = peers.iter().filter(|peer| matches!(peer.presence, Presence::Present(_)));
        if !is_checked
            || present.all(|peer| store.checks.contains_key(&peer.id))
            || Instant::now() > end
        {
            return Ok(Some(store.failures().cloned().collect()));
        }
        Ok(None)
    })
    .await
}

/// The backups stay in the store. Returns its name.
pub async fn remove(cluster: &Cluster, name: &String) -> Result<String, Failure> {
    let name = cluster.store_name(Some(name)).await?;
    cluster.order(BackupRequest::RemoveStore(name.clone())).await?;
    Ok(name)
}

/// Returns the name of the store, and the answer of the daemon.
pub async fn add(cluster: &Cluster, new: &NewStore) -> Result<(String, Answer), Failure> {
    let (mut settings, secret, passphrase) = new.location.read()?;
    if crate::volume_key::check_unused().is_err() {
        return Err(Failure::usage("volume keys cannot encrypt a store; use --passphrase-file"));
    }
    let name = new
        .name
        .clone()
        .unwrap_or_else(|| settings.url.rsplit('/').next().unwrap_or("").to_owned());
    let differs = |known: StoreSettings| {
        (&known.url, &known.endpoint) != (&settings.url, &settings.endpoint)
            || known.is_encrypted != passphrase.is_some()
    };
    let is_clash = self::settings(cluster, &name).await.is_ok_and(differs);
    settings.is_read_only |= new.read_only;
    settings.verify_every_ms = Some(VERIFY_EVERY_MS);
    new.options.apply(&mut settings)?;
    if new.location.access.is_new() || new.options.are_new() || settings.as_of_ms.is_some() {
        cluster.require(CHECKS).await?;
    }
    let is_written_folder = settings.is_folder() && !new.read_only;
    let answer = cluster
        .order(BackupRequest::AddStore { name: name.clone(), settings, secret, passphrase })
        .await;
    let answer = answer.map_err(|failure| match failure.code() {
        Code::AlreadyExists if is_clash => Failure::new(Code::WrongState, failure.line())
            .with_hint("that store has another address, or differs in its encryption"),
        _ => failure,
    })?;
    if is_written_folder {
        check_shared(cluster, &name, answer.is_new_store).await?;
    }
    Ok((name, answer))
}

/// Removes a folder again that not all peers see. One with backups stays: after a disaster, it may be a disk in one host.
async fn check_shared(cluster: &Cluster, name: &String, is_new: bool) -> Result<(), Failure> {
    let Some(failure) = failures(cluster, name).await?.pop() else { return Ok(()) };
    let all = Choice { store: name.clone(), names: Vec::new(), origin: None };
    // The order may reach a peer that cannot list it.
    if !is_new
        && !cluster.order(BackupRequest::List(all)).await.is_ok_and(|it| it.backups.is_empty())
    {
        return Ok(());
    }
    remove(cluster, name).await?;
    Err(Failure::new(Code::WrongState, format!("the hosts do not share this folder: {failure}"))
        .with_hint("mount the same file system there on every host, and add it again"))
}
