//! Adds, changes and removes backup stores.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use tokio::time::{Instant, sleep};
use torus_backup::{Choice, Order, Secret, StoreSettings};
use torus_metadata::{FeatureLevel, Presence, Queries};

use super::{key_files, rate};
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

#[derive(Debug, Args)]
pub struct NewStore {
    /// s3://BUCKET/PATH, ssh://USER@HOST/PATH, or file:///PATH if all peers have mounted it.
    pub url: String,
    /// Its name in this cluster [default: the last part of the URL]
    #[arg(long)]
    pub name: Option<String>,
    /// The S3 server, like https://HOST:PORT [default: that of Amazon in --region]
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// The S3 region [default: us-east-1]
    #[arg(long)]
    pub region: Option<String>,
    /// Encrypt the store with the passphrase in this file. Without it, nothing can be restored.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
    /// Only list, verify and restore.
    #[arg(long)]
    pub read_only: bool,
    #[command(flatten)]
    pub access: StoreAccess,
}

/// Where a store is now.
#[derive(Debug, Args)]
pub struct NewAddress {
    /// The store has moved to this address, with all its content.
    #[arg(long)]
    pub url: Option<String>,
    /// Its new S3 server, like https://HOST:PORT.
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// Its new S3 region.
    #[arg(long)]
    pub region: Option<String>,
}

#[derive(Debug, Args)]
pub struct StoreAccess {
    /// File with the lines aws_access_key_id=… and aws_secret_access_key=…, or the CSV file of the AWS console.
    #[arg(long, value_name = "FILE", conflicts_with = "ssh_key")]
    pub s3_keys: Option<PathBuf>,
    /// The profile in that file [default: the only one, or 'default']
    #[arg(long, value_name = "NAME", requires = "s3_keys")]
    pub s3_profile: Option<String>,
    /// File with the certificates of the authorities that the S3 server's must come from [default: those of each peer]
    #[arg(long, value_name = "FILE")]
    pub s3_ca: Option<PathBuf>,
    /// Address the bucket as BUCKET.HOST, and not as HOST/BUCKET.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub virtual_hosted: Option<bool>,
    /// Send a checksum with each upload to S3, as Object Lock demands [default for a new store: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub s3_checksums: Option<bool>,
    /// File with a private SSH key that has no passphrase.
    #[arg(long, value_name = "FILE", requires = "known_hosts")]
    pub ssh_key: Option<PathBuf>,
    /// File with the key of the SSH server, as ssh-keyscan prints it.
    #[arg(long, value_name = "FILE", requires = "ssh_key")]
    pub known_hosts: Option<PathBuf>,
    /// Limit the bytes per second that the cluster sends to the store, like 50MiB, or 'off'.
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub rate: Option<u64>,
    /// How often the peers read all backups to verify them, like 7days, or 'off' [default for a new store: 30days]
    #[arg(long, value_name = "TIME", value_parser = period)]
    pub verify_every: Option<Duration>,
}

/// Zero stands for 'off'.
fn period(text: &str) -> Result<Duration, &'static str> {
    if text == "off" { Ok(Duration::ZERO) } else { duration(text) }
}

impl StoreAccess {
    fn secret(&self) -> Result<Secret, Failure> {
        let s3 = self
            .s3_keys
            .as_deref()
            .map(|path| key_files::s3_keys(path, self.s3_profile.as_deref()));
        let key = self.ssh_key.as_deref().map(key_files::ssh_key).transpose()?;
        let hosts = self.known_hosts.as_deref().map(key_files::read).transpose()?;
        Ok(Secret { s3: s3.transpose()?, ssh: key.zip(hosts), ..Secret::default() })
    }

    fn has_s3_options(&self) -> bool {
        self.s3_ca.is_some() || self.virtual_hosted.is_some() || self.s3_checksums.is_some()
    }

    /// Whether it has an option that version 0.1 would ignore.
    fn needs_checks(&self) -> bool {
        self.has_s3_options() || self.verify_every.is_some()
    }

    fn apply(&self, settings: &mut StoreSettings) -> Result<(), Failure> {
        if !settings.url.starts_with("s3://") && self.has_s3_options() {
            return Err(Failure::usage(
                "only a store at s3://BUCKET/PATH accepts --s3-ca, --s3-checksums and --virtual-hosted",
            ));
        }
        if let Some(path) = &self.s3_ca {
            settings.authorities = Some(key_files::certificates(path)?);
        }
        if let Some(period) = self.verify_every {
            let ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
            settings.verify_every_ms = Some(ms).filter(|ms| *ms > 0);
        }
        settings.is_virtual_hosted = self.virtual_hosted.unwrap_or(settings.is_virtual_hosted);
        settings.has_checksums = self.s3_checksums.unwrap_or(settings.has_checksums);
        settings.rate = self.rate.unwrap_or(settings.rate);
        Ok(())
    }
}

/// Returns the name of the store, which `name` may give by its URL, and warnings.
pub async fn change(
    cluster: &Cluster,
    name: &String,
    address: &NewAddress,
    access: &StoreAccess,
) -> Result<(String, Vec<String>), Failure> {
    let NewAddress { url, endpoint, region } = address;
    let needs_checks =
        access.needs_checks() || [url, endpoint, region].iter().any(|it| it.is_some());
    if !needs_checks
        && matches!(access, StoreAccess { s3_keys: None, ssh_key: None, rate: None, .. })
    {
        return Err(Failure::usage(
            "add --rate, --s3-keys or --ssh-key, or another option of 'torusctl backup store set --help'",
        ));
    }
    let (secret, name) = (access.secret()?, cluster.store_name(Some(name)).await?);
    if !needs_checks {
        cluster.order(Order::ChangeStore { name: name.clone(), rate: access.rate, secret }).await?;
        return Ok((name, Vec::new()));
    }
    cluster.require(CHECKS).await?;
    let mut settings = settings(cluster, &name).await?;
    settings.url = url.as_deref().map_or(settings.url, trimmed);
    if !settings.url.starts_with("s3://") {
        if endpoint.is_some() || region.is_some() {
            return Err(Failure::usage(
                "only a store at s3://BUCKET/PATH accepts --endpoint and --region",
            ));
        }
        (settings.endpoint, settings.region) = (None, None);
    }
    (settings.endpoint, settings.region) =
        (endpoint.clone().or(settings.endpoint), region.clone().or(settings.region));
    access.apply(&mut settings)?;
    let answer = cluster.order(Order::SetStore { name: name.clone(), settings, secret }).await?;
    Ok((name, answer.warnings))
}

fn trimmed(url: &str) -> String {
    url.trim().trim_end_matches('/').to_owned()
}

async fn settings(cluster: &Cluster, name: &str) -> Result<StoreSettings, Failure> {
    let found = cluster.tables().await?.get(name).await?;
    Ok(found.ok_or_else(|| torus_backup::Error::NoSuchStore { name: name.to_owned() })?.value)
}

/// Waits until the peers have tried to open a store. Returns why some cannot.
pub async fn failures(cluster: &Cluster, name: &str) -> Result<Vec<String>, Failure> {
    let (end, is_checked) =
        (Instant::now() + CHECK_TIMEOUT, cluster.check_level(CHECKS).await?.is_ok());
    loop {
        let (store, peers) = (settings(cluster, name).await?, cluster.query(Queries::peers).await?);
        let mut present = peers.iter().filter(|peer| matches!(peer.presence, Presence::Present(_)));
        if !is_checked
            || present.all(|peer| store.checks.contains_key(&peer.id))
            || Instant::now() > end
        {
            return Ok(store.failures().cloned().collect());
        }
        sleep(POLL).await;
    }
}

/// The backups stay in the store. Returns its name.
pub async fn remove(cluster: &Cluster, name: &String) -> Result<String, Failure> {
    let name = cluster.store_name(Some(name)).await?;
    cluster.order(Order::RemoveStore(name.clone())).await?;
    Ok(name)
}

/// Returns the name of the store, and whether it was created just now.
pub async fn add(cluster: &Cluster, new: &NewStore) -> Result<(String, bool), Failure> {
    let (url, secret) = (trimmed(&new.url), new.access.secret()?);
    let is_s3 = url.starts_with("s3://");
    if is_s3 != secret.s3.is_some() || (!is_s3 && (new.endpoint.is_some() || new.region.is_some()))
    {
        return Err(Failure::usage(
            "a store at s3://BUCKET/PATH needs --s3-keys; other stores do not accept --s3-keys, --endpoint or --region",
        ));
    }
    if url.starts_with("ssh://") != secret.ssh.is_some() {
        return Err(Failure::usage(
            "a store at ssh://USER@HOST/PATH needs --ssh-key and --known-hosts, which other stores do not accept",
        ));
    }
    if crate::volume_key::check_unused().is_err() {
        return Err(Failure::usage("volume keys cannot encrypt a store; use --passphrase-file"));
    }
    let name = new.name.clone().unwrap_or_else(|| url.rsplit('/').next().unwrap_or("").to_owned());
    let passphrase =
        new.passphrase_file.as_deref().map(key_files::read).transpose()?.map(String::into_bytes);
    let mut settings = StoreSettings {
        url,
        endpoint: new.endpoint.clone(),
        region: new.region.clone(),
        is_read_only: new.read_only,
        verify_every_ms: Some(VERIFY_EVERY_MS),
        has_checksums: true,
        ..StoreSettings::default()
    };
    new.access.apply(&mut settings)?;
    if new.access.needs_checks() {
        cluster.require(CHECKS).await?;
    }
    let is_written_folder = settings.is_folder() && !new.read_only;
    let is_new = cluster
        .order(Order::AddStore { name: name.clone(), settings, secret, passphrase })
        .await?
        .is_new_store;
    if is_written_folder {
        check_shared(cluster, &name, is_new).await?;
    }
    Ok((name, is_new))
}

/// Removes a folder again that not all peers see. One with backups stays: after a disaster, it may be a disk in one host.
async fn check_shared(cluster: &Cluster, name: &String, is_new: bool) -> Result<(), Failure> {
    let Some(failure) = failures(cluster, name).await?.pop() else { return Ok(()) };
    let all = Choice { store: name.clone(), names: Vec::new(), origin: None };
    // The order may reach a peer that cannot list it.
    if !is_new && !cluster.order(Order::List(all)).await.is_ok_and(|it| it.backups.is_empty()) {
        return Ok(());
    }
    remove(cluster, name).await?;
    Err(Failure::new(Code::WrongState, format!("the peers do not share this folder: {failure}"))
        .with_hint("mount the same file system there on every host, and add it again"))
}
