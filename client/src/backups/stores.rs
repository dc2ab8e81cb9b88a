//! Adds, changes and removes backup stores, and reads the files with their secrets.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::Args;
use torus_backup::{Order, Secret, StoreSettings};
use torus_dial::small_file;

use super::rate;
use crate::Failure;
use crate::cluster::Cluster;

/// The largest file with a secret.
const FILE_MAX: u64 = 64 << 10;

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

#[derive(Debug, Args)]
pub struct StoreAccess {
    /// File with the lines aws_access_key_id=… and aws_secret_access_key=…
    #[arg(long, value_name = "FILE", conflicts_with = "ssh_key")]
    pub s3_keys: Option<PathBuf>,
    /// File with a private SSH key that has no passphrase.
    #[arg(long, value_name = "FILE", requires = "known_hosts")]
    pub ssh_key: Option<PathBuf>,
    /// File with the key of the SSH server, as ssh-keyscan prints it.
    #[arg(long, value_name = "FILE", requires = "ssh_key")]
    pub known_hosts: Option<PathBuf>,
    /// Limit the bytes per second that the cluster sends to the store, like 50MiB, or 'off'.
    #[arg(long, value_name = "SIZE", value_parser = rate)]
    pub rate: Option<u64>,
}

/// Returns the name of the store, which `name` may give by its URL.
pub async fn change(
    cluster: &Cluster,
    name: &String,
    access: &StoreAccess,
) -> Result<String, Failure> {
    if let StoreAccess { s3_keys: None, ssh_key: None, rate: None, .. } = access {
        return Err(Failure::usage("add --rate, --s3-keys or --ssh-key"));
    }
    let (secret, name) = (secret(access)?, cluster.store_name(Some(name)).await?);
    cluster.order(Order::ChangeStore { name: name.clone(), rate: access.rate, secret }).await?;
    Ok(name)
}

/// The backups stay in the store. Returns its name.
pub async fn remove(cluster: &Cluster, name: &String) -> Result<String, Failure> {
    let name = cluster.store_name(Some(name)).await?;
    cluster.order(Order::RemoveStore(name.clone())).await?;
    Ok(name)
}

/// Returns the name of the store, and whether it was created just now.
pub async fn add(cluster: &Cluster, new: &NewStore) -> Result<(String, bool), Failure> {
    let (url, secret) = (new.url.trim().trim_end_matches('/').to_owned(), secret(&new.access)?);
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
    let passphrase = new.passphrase_file.as_deref().map(read).transpose()?.map(String::into_bytes);
    let (endpoint, region, rate) =
        (new.endpoint.clone(), new.region.clone(), new.access.rate.unwrap_or(0));
    let settings = StoreSettings {
        url,
        endpoint,
        region,
        rate,
        is_read_only: new.read_only,
        ..StoreSettings::default()
    };
    let is_new = cluster
        .order(Order::AddStore { name: name.clone(), settings, secret, passphrase })
        .await?
        .is_new_store;
    Ok((name, is_new))
}

fn secret(access: &StoreAccess) -> Result<Secret, Failure> {
    let [s3, key, hosts] = [&access.s3_keys, &access.ssh_key, &access.known_hosts]
        .map(|it| it.as_deref().map(read).transpose());
    let form = "the file of --s3-keys must have one line aws_access_key_id=… and one line aws_secret_access_key=…";
    let s3 = s3?.map(|text| s3_keys(&text).ok_or_else(|| Failure::usage(form))).transpose()?;
    Ok(Secret { s3, ssh: key?.zip(hosts?), ..Secret::default() })
}

/// A text without what editors add: a passphrase may have to be typed again from paper.
fn read(path: &Path) -> Result<String, Failure> {
    let unusable =
        || Failure::usage(format!("{} must contain UTF-8 text of up to 64 KiB", path.display()));
    let bytes = small_file::read(path, FILE_MAX).map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => unusable(),
        _ => Failure::failed(format!("cannot read {}: {error}", path.display())),
    })?;
    let text = str::from_utf8(&bytes).map_err(|_| unusable())?;
    let text = text.trim_start_matches('\u{feff}').trim().replace("\r\n", "\n");
    if text.is_empty() { Err(unusable()) } else { Ok(text) }
}

/// Reads a file of AWS credentials with one profile, or the same names as variables of a shell.
fn s3_keys(text: &str) -> Option<(String, String, Option<String>)> {
    let values = |name: &str| -> Vec<String> {
        let pairs = text
            .lines()
            .filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
        let named = pairs.filter(|(key, _)| key.trim().eq_ignore_ascii_case(name));
        named
            .map(|(_, value)| value.trim().trim_matches(['"', '\'']).to_owned())
            .filter(|it| !it.is_empty())
            .collect()
    };
    let ([id], [secret]) = (
        values("aws_access_key_id").try_into().ok()?,
        values("aws_secret_access_key").try_into().ok()?,
    );
    Some((id, secret, values("aws_session_token").pop()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_as_people_keep_them() {
        let keys = Some(("id".to_owned(), "a/b=".to_owned(), None));
        let profile = "[default]\n# aws_access_key_id = old\naws_access_key_id = id\n\naws_secret_access_key = a/b= \n";
        assert_eq!(s3_keys(profile), keys);
        assert_eq!(
            s3_keys("export AWS_ACCESS_KEY_ID='id'\r\nAWS_SECRET_ACCESS_KEY=\"a/b=\""),
            keys
        );
        assert_eq!(s3_keys(&profile.repeat(2)), None);
        assert_eq!(s3_keys("aws_access_key_id=id\naws_secret_access_key="), None);
    }
}
