//! The kinds of stores, by their addresses.

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use reqwest::Url;

use super::backend::{Backend, REQUEST_TIMEOUT};
use super::folder::Folder;
use super::object::SIZE_MAX;
use super::sftp::Sftp;
use crate::error::{Cause, Result};
use crate::world::simulated;
use crate::{Error, Secret, StoreSettings};

/// After these, the job fails and says why. It is tried again too.
const RETRIES: usize = 5;

pub(super) async fn connect(settings: &StoreSettings, secret: &Secret) -> Result<Box<dyn Backend>> {
    if let Some(world) = simulated() {
        return Ok(world.connect(&settings.url));
    }
    let invalid = || Error::Invalid {
        what: "the address",
        why: "write s3://BUCKET/PATH, file:///PATH or ssh://USER@HOST/PATH, without a password",
    };
    let url = plain_url(&settings.url).ok_or_else(invalid)?;
    let path = Path::from_url_path(url.path()).map_err(|_| invalid())?;
    let connected = match (url.scheme(), url.host_str(), &secret.s3, &secret.ssh) {
        ("file", None, None, None) => {
            Folder::open(format!("/{path}").into()).await.map(|it| Box::new(it) as _)
        }
        ("s3", Some(bucket), Some(keys), None) if url.port().is_none() => {
            s3(bucket, path, settings, keys)
        }
        ("ssh", Some(_), None, Some(keys)) => {
            Sftp::connect(&url, path.as_ref(), keys).await.map(|it| Box::new(it) as _)
        }
        _ => return Err(invalid()),
    };
    connected.map_err(|source| Error::Store { verb: "open", url: settings.url.clone(), source })
}

/// Operators can read addresses, so these must contain no secrets.
fn plain_url(text: &str) -> Option<Url> {
    let is_plain = |url: &Url| url.password().or(url.query()).or(url.fragment()).is_none();
    Url::parse(text).ok().filter(|url| text.len() <= 1024 && is_plain(url))
}

fn s3(
    bucket: &str,
    path: Path,
    settings: &StoreSettings,
    (id, secret, token): &(String, String, Option<String>),
) -> Result<Box<dyn Backend>, Cause> {
    // object_store puts these into addresses and headers, and panics if they do not fit (`aws/credential.rs`).
    let is_name = |text: &str| {
        !text.is_empty()
            && text.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it))
    };
    let region = settings.region.as_deref().unwrap_or("us-east-1");
    let are_keys =
        token.iter().chain([id]).flat_map(|it| it.bytes()).all(|it| it.is_ascii_graphic());
    if !is_name(bucket) || !is_name(region) || !are_keys {
        return Err("the bucket, the region or a key has characters that S3 does not allow".into());
    }
    let endpoint =
        settings.endpoint.clone().unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    let is_server = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url.username().is_empty()
            && url.domain().is_none_or(is_name)
            && url.path().split('/').all(|part| part.is_empty() || is_name(part))
    };
    let mut endpoint = plain_url(&endpoint)
        .filter(is_server)
        .ok_or("write the endpoint like https://HOST:PORT")?;
    if settings.is_virtual_hosted {
        let domain = endpoint.domain().ok_or("--virtual-hosted needs an endpoint with a name")?;
        endpoint.set_host(Some(&format!("{bucket}.{domain}")))?;
    }
    let is_http = endpoint.scheme() == "http";
    let client = ClientOptions::new()
        .with_timeout(REQUEST_TIMEOUT)
        .with_allow_http(is_http)
        // A host may have none, which is an error where they are asked for.
        .with_no_system_certificates(is_http || settings.authorities.is_some());
    let authorities = settings.authorities.as_deref().unwrap_or("");
    let client = Certificate::from_pem_bundle(authorities.as_bytes())?
        .into_iter()
        .fold(client, ClientOptions::with_root_certificate);
    // With keys, `build` uses no other source of credentials (`aws/builder.rs`).
    let mut builder = AmazonS3Builder::new()
        .with_client_options(client)
        .with_retry(RetryConfig {
            max_retries: RETRIES,
            retry_timeout: REQUEST_TIMEOUT / 4,
            ..RetryConfig::default()
        })
        .with_endpoint(endpoint.as_str().trim_end_matches('/'))
        .with_region(region)
        .with_bucket_name(bucket)
        .with_virtual_hosted_style_request(settings.is_virtual_hosted)
        .with_disable_bulk_delete(true)
        .with_access_key_id(id)
        .with_secret_access_key(secret);
    // Buckets with Object Lock demand one (Amazon S3 API Reference, PutObject).
    if settings.has_checksums {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    if let Some(token) = token {
        builder = builder.with_token(token);
    }
    Ok(Box::new(PrefixStore::new(builder.build()?, path)))
}

#[async_trait(?Send)]
impl<T: ObjectStore> Backend for T {
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Cause> {
        match self.get(&Path::parse(name)?).await {
            Ok(found) if found.meta.size > SIZE_MAX => Err(format!("{name} is too large").into()),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            found => Ok(Some(found?.bytes().await?)),
        }
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Cause> {
        Ok(self.put(&Path::parse(name)?, bytes.into()).await.map(drop)?)
    }

    async fn names(&self, folder: &str) -> Result<Vec<String>, Cause> {
        Ok(self
            .list(Some(&Path::parse(folder)?))
            .map_ok(|it| it.location.into())
            .try_collect()
            .await?)
    }

    async fn remove(&self, name: &str) -> Result<(), Cause> {
        match self.delete(&Path::parse(name)?).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            deleted => Ok(deleted?),
        }
    }
}
