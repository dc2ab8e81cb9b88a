//! `torusctl backup store`, and the files with its secrets.

use std::io::ErrorKind;
use std::path::Path;

use serde_json::{Value, json};
use torus_backup::{Order, Row, Secret, StoreSettings};
use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::size::Bytes;
use torus_dial::small_file;

use crate::ctl::arguments::{NewStore, StoreAccess, StoreCommand};
use crate::report::{Report, cell, table};

/// The largest file with a secret.
const FILE_MAX: u64 = 64 << 10;

pub(super) async fn run(cluster: &Cluster, command: &StoreCommand) -> Result<Report, Failure> {
    let (name, order, text) = match command {
        StoreCommand::Add(new) => return add(cluster, new).await,
        StoreCommand::List => return list(cluster).await,
        StoreCommand::Set {
            access: StoreAccess { s3_keys: None, ssh_key: None, rate: None, .. },
            ..
        } => {
            return Err(Failure::usage("add --rate, --s3-keys or --ssh-key"));
        }
        StoreCommand::Set { name, access } => {
            let secret = secret(access)?;
            let name = cluster.store_name(Some(name)).await?;
            let text = format!("Changed store {name}.\n");
            (name.clone(), Order::ChangeStore { name, rate: access.rate, secret }, text)
        }
        StoreCommand::Remove { name } => {
            let name = cluster.store_name(Some(name)).await?;
            let text = format!("Removed store {name}. Its backups are still in it.\n");
            (name.clone(), Order::RemoveStore(name), text)
        }
    };
    cluster.order(order).await?;
    Ok(Report::new(text, json!({ "name": name })))
}

async fn add(cluster: &Cluster, new: &NewStore) -> Result<Report, Failure> {
    let (url, secret) = (new.url.trim().trim_end_matches('/').to_owned(), secret(&new.access)?);
    let is_s3 = url.starts_with("s3://");
    if is_s3 != secret.s3.is_some() || (!is_s3 && (new.endpoint.is_some() || new.region.is_some()))
    {
        return Err(Failure::usage(
            "a store at s3://BUCKET/PATH needs --s3-keys, and no other takes that, --endpoint or --region",
        ));
    }
    if url.starts_with("ssh://") != secret.ssh.is_some() {
        return Err(Failure::usage(
            "a store at ssh://USER@HOST/PATH needs --ssh-key and --known-hosts, and no other takes them",
        ));
    }
    if torus_client::volume_key::check_unused().is_err() {
        return Err(Failure::usage(
            "keys of volumes do not encrypt a store; use --passphrase-file",
        ));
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
    let secrets = if new.passphrase_file.is_some() {
        "address, keys and passphrase"
    } else {
        "address and keys"
    };
    let (text, next_step) = match is_new {
        true => (
            format!(
                "Created the new, empty store {name}. Keep its {secrets} outside of this building.\n"
            ),
            "'torusctl volume set VOLUME --backups \"daily:7 weekly:4\"' backs a volume up from now on.",
        ),
        false => (
            format!("Added the existing store {name}.\n"),
            "'torusctl backup list' shows its backups.",
        ),
    };
    Ok(Report::new(text, json!({ "name": name, "created": is_new })).with_next_step(next_step))
}

async fn list(cluster: &Cluster) -> Result<Report, Failure> {
    let stores = cluster.tables().await?.all::<StoreSettings>().await?;
    let rate = |it: &StoreSettings| Some(it.rate).filter(|rate| *rate > 0);
    let row = |Row { key, value: it, .. }: &Row<StoreSettings>| {
        let [encrypted, read_only] =
            [it.is_encrypted, it.is_read_only].map(|it| if it { "yes" } else { "no" }.to_owned());
        let url =
            it.endpoint.iter().fold(it.url.clone(), |url, endpoint| format!("{url} at {endpoint}"));
        vec![
            key.clone(),
            encrypted,
            read_only,
            cell(rate(it).map(|it| format!("{}/s", Bytes(it))), "-"),
            url,
        ]
    };
    let record = |Row { key, value: it, .. }: &Row<StoreSettings>| {
        json!({
            "name": key,
            "url": it.url,
            "endpoint": it.endpoint,
            "region": it.region,
            "encrypted": it.is_encrypted,
            "read_only": it.is_read_only,
            "bytes_per_second": rate(it),
        })
    };
    let text = match stores.is_empty() {
        true => "There are no stores; 'torusctl backup store add URL' adds one.\n".to_owned(),
        false => table(&["NAME", "ENCRYPTED", "READ-ONLY", ">RATE", "URL"], stores.iter().map(row)),
    };
    Ok(Report::new(text, json!({ "stores": stores.iter().map(record).collect::<Value>() })))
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
    let unusable = || {
        Failure::usage(format!("{} must contain a text in UTF-8 of up to 64 KiB", path.display()))
    };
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
