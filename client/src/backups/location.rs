//! The options that say where a backup store is, and how to open it.

use std::path::{Path, PathBuf};

use clap::Args;
use torus_backup::{Secret, StoreSettings};

use super::key_files::{self, Files};
use crate::Failure;
use crate::clock::{moment, now_ms};

#[derive(Debug, Args)]
pub struct Location {
    /// s3://BUCKET/PATH, ssh://USER@HOST/PATH or file:///PATH
    pub url: String,
    /// The S3 server, like https://HOST:PORT [default: that of Amazon in --region]
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// The S3 region [default: us-east-1]
    #[arg(long)]
    pub region: Option<String>,
    /// File with the passphrase that encrypts the store. If it is lost, nothing can be restored.
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
    /// Only read the store, as it was at an earlier time like '2026-12-20 14:30'. The bucket needs versioning.
    #[arg(long, value_name = "TIME", value_parser = past)]
    pub as_of: Option<u64>,
    #[command(flatten)]
    pub access: StoreAccess,
}

#[derive(Debug, Args)]
pub struct StoreAccess {
    /// File with the lines aws_access_key_id=… and aws_secret_access_key=…, or the CSV file of the AWS console.
    #[arg(long, value_name = "FILE", conflicts_with = "ssh_key")]
    pub s3_keys: Option<PathBuf>,
    /// The profile in that file [default: the only one, or 'default']
    #[arg(long, value_name = "NAME", requires = "s3_keys")]
    pub s3_profile: Option<String>,
    /// File with the certificates of the authorities that the S3 server's must come from [default: those of each host]
    #[arg(long, value_name = "FILE")]
    pub s3_ca: Option<PathBuf>,
    /// Address the bucket as BUCKET.HOST, and not as HOST/BUCKET.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub virtual_hosted: Option<bool>,
    /// File with a private SSH key that has no passphrase.
    #[arg(long, value_name = "FILE", requires = "known_hosts")]
    pub ssh_key: Option<PathBuf>,
    /// File with the key of the SSH server, as ssh-keyscan prints it.
    #[arg(long, value_name = "FILE", requires = "ssh_key")]
    pub known_hosts: Option<PathBuf>,
    /// Where these files and the passphrase are read from.
    #[arg(skip)]
    pub files: Files,
}

fn past(text: &str) -> Result<u64, &'static str> {
    Some(moment(text)?)
        .filter(|ms| *ms <= now_ms())
        .ok_or("that is not over yet; write an earlier day, or add a time of day")
}

pub(super) fn trimmed(url: &str) -> String {
    url.trim().trim_end_matches('/').to_owned()
}

/// Fails if options that only S3 has `are_given` for another store.
pub(super) fn check_s3(
    settings: &StoreSettings,
    are_given: bool,
    options: &str,
) -> Result<(), Failure> {
    match are_given && !settings.is_s3() {
        true => Err(Failure::usage(format!("only a store at s3://BUCKET/PATH accepts {options}"))),
        false => Ok(()),
    }
}

impl Location {
    /// Reads the files that it names. The last part is the passphrase.
    pub(super) fn read(&self) -> Result<(StoreSettings, Secret, Option<Vec<u8>>), Failure> {
        let secret = self.access.secret()?;
        let mut settings = StoreSettings {
            url: trimmed(&self.url),
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            as_of_ms: self.as_of,
            is_read_only: self.as_of.is_some(),
            has_checksums: true,
            ..StoreSettings::default()
        };
        let is_s3 = settings.is_s3();
        if is_s3 != secret.s3.is_some()
            || (!is_s3 && (self.endpoint.is_some() || self.region.is_some()))
        {
            return Err(Failure::usage(
                "a store at s3://BUCKET/PATH needs --s3-keys; other stores do not accept \
                 --s3-keys, --endpoint or --region",
            ));
        }
        if settings.url.starts_with("ssh://") != secret.ssh.is_some() {
            return Err(Failure::usage(
                "a store at ssh://USER@HOST/PATH needs --ssh-key and --known-hosts, which other \
                 stores do not accept",
            ));
        }
        check_s3(
            &settings,
            self.as_of.is_some(),
            "--as-of; for a directory, use the path of a snapshot of its file system",
        )?;
        self.access.apply(&mut settings)?;
        Ok((settings, secret, self.access.passphrase(self.passphrase_file.as_deref())?))
    }
}

impl StoreAccess {
    pub(super) fn passphrase(&self, file: Option<&Path>) -> Result<Option<Vec<u8>>, Failure> {
        Ok(file.map(|it| key_files::read(&self.files, it)).transpose()?.map(String::into_bytes))
    }

    pub(super) fn secret(&self) -> Result<Secret, Failure> {
        let (files, profile) = (&self.files, self.s3_profile.as_deref());
        let s3 = self.s3_keys.as_deref().map(|it| key_files::s3_keys(files, it, profile));
        let key = self.ssh_key.as_deref().map(|it| key_files::ssh_key(files, it)).transpose()?;
        let hosts = self.known_hosts.as_deref().map(|it| key_files::read(files, it)).transpose()?;
        Ok(Secret { s3: s3.transpose()?, ssh: key.zip(hosts), ..Secret::default() })
    }

    pub(super) fn has_keys(&self) -> bool {
        self.s3_keys.is_some() || self.ssh_key.is_some()
    }

    /// Whether it has an option that version 0.1 would ignore.
    pub(super) fn is_new(&self) -> bool {
        self.s3_ca.is_some() || self.virtual_hosted.is_some()
    }

    pub(super) fn apply(&self, settings: &mut StoreSettings) -> Result<(), Failure> {
        check_s3(settings, self.is_new(), "--s3-ca and --virtual-hosted")?;
        if let Some(path) = &self.s3_ca {
            settings.authorities = Some(key_files::certificates(&self.files, path)?);
        }
        settings.is_virtual_hosted = self.virtual_hosted.unwrap_or(settings.is_virtual_hosted);
        Ok(())
    }
}
