//! Signed requests to a bucket, for what `object_store` lacks.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpConnector, HttpError, HttpErrorKind};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use tokio::sync::OnceCell;
use torus_base::{Backoff, retry};

use super::RETRIES;
use super::errors::Connector;
use crate::error::Cause;

/// What Signature Version 4 encodes in a query, and in the name of an object (IAM User Guide, "Create a signed AWS API request").
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_NAME: &AsciiSet = &IN_QUERY.remove(b'/');

pub(super) struct Api {
    /// Of the bucket.
    pub(super) url: String,
    /// The path of the store in it, with a slash at its end unless it is empty.
    pub(super) prefix: String,
    pub(super) region: String,
    pub(super) keys: Arc<AwsCredential>,
    pub(super) options: ClientOptions,
    /// Most jobs need none, and making one reads all certificates of the host.
    pub(super) client: OnceCell<HttpClient>,
}

/// An answer of the server that is no success.
#[derive(Debug, thiserror::Error)]
#[error("the server answers {status}: {message}")]
pub(super) struct Refused {
    pub(super) status: StatusCode,
    message: String,
}

pub(super) fn parse<T: DeserializeOwned>(xml: &[u8]) -> Result<T, Cause> {
    Ok(quick_xml::de::from_reader(xml)?)
}

fn may_pass(error: &Cause) -> bool {
    let is_busy =
        |it: &Refused| it.status.is_server_error() || it.status == StatusCode::TOO_MANY_REQUESTS;
    error.downcast_ref().is_some_and(is_busy)
        || error.downcast_ref().is_some_and(|it: &HttpError| it.kind() != HttpErrorKind::Timeout)
}

impl Api {
    /// Without a name, the request is for the bucket. Returns the body of the answer.
    pub(super) async fn request(
        &self,
        method: Method,
        name: Option<&str>,
        query: &[(&str, &str)],
        body: &str,
    ) -> Result<Bytes, Cause> {
        let key = name.map_or_else(String::new, |name| format!("{}{name}", self.prefix));
        let pairs: Vec<_> = query
            .iter()
            .map(|(key, value)| format!("{key}={}", utf8_percent_encode(value, IN_QUERY)))
            .collect();
        let url =
            format!("{}/{}?{}", self.url, utf8_percent_encode(&key, IN_NAME), pairs.join("&"));
        let (backoff, mut failures) =
            (Backoff::new(Duration::from_millis(100), Duration::from_secs(5)), 0);
        let should_retry = |error: &Cause| {
            failures += 1;
            failures <= RETRIES && may_pass(error)
        };
        retry(backoff, || self.attempt(&method, &url, body), should_retry).await
    }

    async fn attempt(&self, method: &Method, url: &str, body: &str) -> Result<Bytes, Cause> {
        let mut request = Request::builder().method(method).uri(url);
        // Amazon S3 API Reference, PutObjectRetention.
        if !body.is_empty() {
            request = request.header("content-md5", BASE64_STANDARD.encode(Md5::digest(body)));
        }
        let mut request = request.body(body.to_owned().into())?;
        AwsAuthorizer::new(&self.keys, "s3", &self.region).try_authorize(&mut request, None)?;
        let connect = async || Connector(Arc::clone(&self.keys)).connect(&self.options);
        let answer = self.client.get_or_try_init(connect).await?.execute(request).await?;
        let (status, body) = (answer.status(), answer.into_body().bytes().await?);
        if status.is_success() {
            return Ok(body);
        }
        Err(Refused { status, message: String::from_utf8_lossy(&body).into_owned() }.into())
    }
}
