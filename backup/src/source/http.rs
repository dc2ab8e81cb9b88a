//! Reads an image with range requests (RFC 9110, section 14).

use std::ops::Range;

use bytes::BytesMut;
use reqwest::header::{ACCEPT_ENCODING, CONTENT_RANGE, ETAG, LAST_MODIFIED, RANGE};
use reqwest::{Client, Error, StatusCode, Url};

use crate::error::Cause;

pub(super) struct Http {
    client: Client,
    url: Url,
    pub(super) size: u64,
    /// Its `ETag`, or else the time of its last change.
    pub(super) version: String,
}

impl Http {
    pub(super) async fn open(url: Url) -> Result<Self, Cause> {
        let client = Client::builder().user_agent("torus").build()?;
        let mut http = Self { client, url, size: 0, version: String::new() };
        // Not HEAD: a signed address is valid for one method.
        (_, http.size, http.version) = http.get(0..1).await?;
        Ok(http)
    }

    pub(super) async fn read(&self, bytes: Range<u64>) -> Result<BytesMut, Cause> {
        let (content, size, version) = self.get(bytes).await?;
        if (size, &version) == (self.size, &self.version) {
            Ok(content)
        } else {
            Err("it has changed".into())
        }
    }

    /// Returns the size and the version of the image too. Errors lack the address, which may be secret.
    async fn get(
        &self,
        Range { start, end }: Range<u64>,
    ) -> Result<(BytesMut, u64, String), Cause> {
        let range = format!("{start}-{}", end - 1);
        let request = self
            .client
            .get(self.url.clone())
            .header(RANGE, format!("bytes={range}"))
            .header(ACCEPT_ENCODING, "identity");
        let mut response = request
            .send()
            .await
            .and_then(|it| it.error_for_status())
            .map_err(Error::without_url)?;
        let header = |name| response.headers().get(name)?.to_str().ok();
        let size = header(CONTENT_RANGE)
            .and_then(|it| it.strip_prefix(&format!("bytes {range}/"))?.parse().ok());
        let size = size.filter(|_| response.status() == StatusCode::PARTIAL_CONTENT);
        let size = size.ok_or(
            "the server does not support range requests; download it, and import the file",
        )?;
        let version = header(ETAG).or(header(LAST_MODIFIED)).unwrap_or("").to_owned();
        let length = usize::try_from(end - start)?;
        let mut content = BytesMut::with_capacity(length);
        while content.len() <= length
            && let Some(chunk) = response.chunk().await.map_err(Error::without_url)?
        {
            content.extend_from_slice(&chunk);
        }
        if content.len() == length {
            Ok((content, size, version))
        } else {
            Err("an answer has the wrong length".into())
        }
    }
}
