//! A store in an S3 bucket.

mod api;
mod errors;
mod locks;
mod versions;

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential, Checksum};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, RetryConfig};
use reqwest::Url;
use tokio::sync::OnceCell;

use self::api::Api;
use self::errors::Connector;
use super::backend::{Backend, REQUEST_TIMEOUT, entries_of, plain_url, read_version};
use crate::StoreSettings;
use crate::error::Cause;

/// After these, the job fails and says why. It is tried again too.
const RETRIES: usize = 5;

pub(super) struct S3 {
    objects: PrefixStore<AmazonS3>,
    api: Api,
    /// Reads and lists show the bucket as it was at this time.
    as_of_ms: Option<u64>,
}

/// object_store puts names into addresses and headers, and panics if they do not fit (`aws/credential.rs`).
fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it))
}

/// With the bucket, if that is a part of the host name.
fn endpoint(settings: &StoreSettings, bucket: &str, region: &str) -> Result<Url, Cause> {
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
    Ok(endpoint)
}

impl S3 {
    pub(super) fn open(
        bucket: &str,
        path: Path,
        settings: &StoreSettings,
        (id, secret, token): &(String, String, Option<String>),
    ) -> Result<Self, Cause> {
        let region = settings.region.as_deref().unwrap_or("us-east-1");
        let are_keys =
            token.iter().chain([id]).flat_map(|it| it.bytes()).all(|it| it.is_ascii_graphic());
        if !is_name(bucket) || !is_name(region) || !are_keys {
            return Err(
                "the bucket, the region or a key has characters that S3 does not allow".into()
            );
        }
        let endpoint = endpoint(settings, bucket, region)?;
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
        let endpoint = endpoint.as_str().trim_end_matches('/');
        let keys = Arc::new(AwsCredential {
            key_id: id.clone(),
            secret_key: secret.clone(),
            token: token.clone(),
        });
        // With keys, `build` uses no other source of credentials (`aws/builder.rs`).
        let mut builder = AmazonS3Builder::new()
            .with_client_options(client.clone())
            .with_http_connector(Connector(Arc::clone(&keys)))
            .with_retry(RetryConfig {
                max_retries: RETRIES,
                retry_timeout: REQUEST_TIMEOUT / 4,
                ..RetryConfig::default()
            })
            .with_endpoint(endpoint)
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
        let api = Api {
            url: if settings.is_virtual_hosted {
                endpoint.to_owned()
            } else {
                format!("{endpoint}/{bucket}")
            },
            prefix: path.parts().map(|part| format!("{}/", part.as_ref())).collect(),
            region: region.to_owned(),
            keys,
            options: client,
            client: OnceCell::new(),
        };
        Ok(Self {
            objects: PrefixStore::new(builder.build()?, path),
            api,
            as_of_ms: settings.as_of_ms,
        })
    }
}

#[async_trait(?Send)]
impl Backend for S3 {
    async fn read(&self, name: &str) -> Result<Option<Bytes>, Cause> {
        let Some(ms) = self.as_of_ms else { return self.objects.read(name).await };
        match self.api.versions_at(name, ms).await?.remove(name) {
            None => Ok(None),
            version => read_version(&self.objects, name, version).await,
        }
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), Cause> {
        self.objects.write(name, bytes).await
    }

    async fn names(&self, folder: &str) -> Result<Vec<String>, Cause> {
        match self.as_of_ms {
            None => self.objects.names(folder).await,
            Some(ms) => {
                Ok(self.api.versions_at(&format!("{folder}/"), ms).await?.into_keys().collect())
            }
        }
    }

    async fn entries(&self, folder: &str) -> Result<Vec<String>, Cause> {
        match self.as_of_ms {
            None => self.objects.entries(folder).await,
            Some(_) => Ok(entries_of(folder, self.names(folder).await?)),
        }
    }

    async fn remove(&self, name: &str) -> Result<(), Cause> {
        self.objects.remove(name).await
    }

    async fn lacks_versions(&self) -> bool {
        self.api.was_never_versioned().await
    }

    async fn lock(&self, name: &str, until_ms: u64) -> Result<bool, Cause> {
        self.api.lock(name, until_ms).await
    }
}
