//! Reads an image with range requests (RFC 9110, section 14).

use std::cell::RefCell;
use std::ops::Range;

use bytes::BytesMut;
use reqwest::header::{ACCEPT_ENCODING, CONTENT_RANGE, ETAG, LAST_MODIFIED, RANGE};
use reqwest::{Client, Error, StatusCode, Url};

use crate::error::Cause;

pub(super) struct Http {
    client: Client,
    url: Url,
    /// Where `url` has last led. Download sites redirect each request to another mirror.
    target: RefCell<Url>,
    pub(super) size: u64,
    /// Its `ETag` and the time of its last change, the more reliable first.
    pub(super) versions: Vec<String>,
}

/// A part of the image, and what the server says about the whole.
struct Fetched {
    content: BytesMut,
    size: u64,
    versions: Vec<String>,
}

impl Http {
    pub(super) async fn open(url: Url) -> Result<Self, Cause> {
        // The next server would get the query, which may be secret.
        let client = Client::builder().user_agent("torus").referer(false).build()?;
        let http =
            Self { client, target: RefCell::new(url.clone()), url, size: 0, versions: Vec::new() };
        // Not HEAD: a signed address is valid for one method.
        let Fetched { size, versions, .. } = http.get(http.url.clone(), 0..1).await?;
        Ok(Self { size, versions, ..http })
    }

    pub(super) async fn read(&self, bytes: Range<u64>) -> Result<BytesMut, Cause> {
        let target = self.target.borrow().clone();
        let is_redirected = target != self.url;
        let Fetched { content, size, versions } = match self.get(target, bytes.clone()).await {
            // The mirror may be down, or its address may have expired.
            Err(_) if is_redirected => self.get(self.url.clone(), bytes).await?,
            fetched => fetched?,
        };
        let is_same = self.versions.first().is_none_or(|own| versions.contains(own));
        if size == self.size && is_same { Ok(content) } else { Err("it has changed".into()) }
    }

    /// Errors lack the address, which may be secret.
    async fn get(&self, url: Url, Range { start, end }: Range<u64>) -> Result<Fetched, Cause> {
        let range = format!("{start}-{}", end - 1);
        let request = self
            .client
            .get(url.clone())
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
        let mut versions: Vec<_> =
            [ETAG, LAST_MODIFIED].into_iter().filter_map(header).map(str::to_owned).collect();
        let place = |url: &Url| (url.origin(), url.path().to_owned());
        if place(response.url()) != place(&url) {
            self.target.replace(response.url().clone());
        }
        if place(response.url()) != place(&self.url) {
            // Each mirror has ETags of its own.
            versions.reverse();
        }
        let length = usize::try_from(end - start)?;
        let mut content = BytesMut::with_capacity(length);
        while content.len() <= length
            && let Some(chunk) = response.chunk().await.map_err(Error::without_url)?
        {
            content.extend_from_slice(&chunk);
        }
        if content.len() == length {
            Ok(Fetched { content, size, versions })
        } else {
            Err("an answer has the wrong length".into())
        }
    }
}
