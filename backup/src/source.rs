//! Where the pages of a volume come from while it is filled: a backup, or an image at an address.

mod http;
mod nbd;

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use async_trait::async_trait;
use aws_lc_rs::digest;
use bytes::{Bytes, BytesMut};
use futures::future::try_join_all;
use reqwest::Url;
use tokio::time::timeout;
use torus_blockstore::field::array;
use torus_volume::{PAGE, StoredPage, page_ranges};

use self::http::Http;
use self::nbd::Nbd;
use crate::Error;
use crate::cache::Cache;
use crate::error::{Cause, Result};
use crate::segment::{Pack, Root, SEGMENT_PAGES, Segment, pages_of};
use crate::series::Folder;
use crate::store::Backend;
use crate::world::simulated;

const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
const READ_TIMEOUT: Duration = Duration::from_secs(120);

#[async_trait(?Send)]
pub(crate) trait Source {
    /// The segments that may have data, in ascending order.
    fn segments(&self) -> Vec<u64>;
    /// The pages of a segment that have data, in the order in which they are best read.
    async fn pages(&self, segment: u64) -> Result<Vec<u64>>;
    /// Reads some of them.
    async fn read(&self, segment: u64, pages: &[u64]) -> Result<Vec<StoredPage>>;
}

/// The pages of the packs that were read last. Several blocks are made of one pack.
pub(crate) type Packs = Cache<Pack, Vec<StoredPage>>;

/// A segment, and the position of the pack of each page.
type Indexed = (Segment, BTreeMap<u64, usize>);

pub(crate) struct BackupSource<'a> {
    pub(crate) folder: Folder<'a>,
    pub(crate) root: Root,
    pub(crate) is_encrypted: bool,
    pub(crate) packs: &'a Packs,
    pub(crate) segments: Cache<u64, Indexed>,
}

impl BackupSource<'_> {
    pub(crate) async fn segment(&self, number: u64) -> Result<Segment> {
        match self.root.get(&number) {
            Some(id) => self.folder.segment(number, *id).await,
            None => Ok(Segment::default()),
        }
    }

    pub(crate) async fn indexed(&self, number: u64) -> Result<Rc<Indexed>> {
        let load = async {
            let segment = self.segment(number).await?;
            let packs = segment.packs.iter().enumerate();
            let positions =
                packs.flat_map(|(at, pack)| pack.live().map(move |(page, _)| (page, at))).collect();
            Ok((segment, positions))
        };
        self.segments.get(number, load).await
    }
}

#[async_trait(?Send)]
impl Source for BackupSource<'_> {
    fn segments(&self) -> Vec<u64> {
        self.root.keys().copied().collect()
    }

    async fn pages(&self, segment: u64) -> Result<Vec<u64>> {
        Ok(self.segment(segment).await?.pages().collect())
    }

    async fn read(&self, segment: u64, pages: &[u64]) -> Result<Vec<StoredPage>> {
        let (segment, positions) = &*self.indexed(segment).await?;
        let needed: BTreeSet<_> = pages.iter().filter_map(|page| positions.get(page)).collect();
        let load = |pack: &'_ Pack| {
            let pack = pack.clone();
            self.packs
                .get(pack.clone(), async move { self.folder.pages(&pack, self.is_encrypted).await })
        };
        let packs = try_join_all(needed.into_iter().map(|at| load(&segment.packs[*at]))).await?;
        let find = |page| {
            packs.iter().find_map(|it| it.get(it.binary_search_by_key(page, |it| it.number).ok()?))
        };
        Ok(pages.iter().filter_map(find).cloned().collect())
    }
}

/// A raw image on a server.
pub(crate) struct Image {
    /// The address without a password or a query.
    pub(crate) shown: String,
    pub(crate) size: u64,
    /// What the server calls this content, the most reliable first.
    versions: Vec<String>,
    server: Server,
}

enum Server {
    Http(Http),
    Nbd(Nbd),
    Simulated(Box<dyn Backend>),
}

async fn within<T>(
    limit: Duration,
    url: &str,
    request: impl Future<Output = Result<T, Cause>>,
) -> Result<T> {
    let result =
        timeout(limit, request).await.unwrap_or_else(|_| Err("the server does not answer".into()));
    result.map_err(|source| Error::Source { url: url.to_owned(), source })
}

fn shown(url: &Url) -> String {
    format!("{}://{}{}", url.scheme(), url.authority().rsplit('@').next().unwrap_or(""), url.path())
}

async fn whole(image: &dyn Backend, url: &str) -> Result<Bytes> {
    within(READ_TIMEOUT, url, async { Ok(image.read("").await?.ok_or("there is no image")?) }).await
}

impl Image {
    pub(crate) async fn open(address: &str) -> Result<Self> {
        let is_known =
            |url: &Url| matches!(url.scheme(), "nbd" | "http" | "https") && url.has_host();
        let url = Url::parse(address).ok().filter(|url| is_known(url) && address.len() <= 4096);
        let url = url.ok_or(Error::Invalid {
            what: "the address",
            why: "write nbd://HOST[:PORT]/EXPORT, http://… or https://…",
        })?;
        let shown = shown(&url);
        let (size, versions, server) =
            if let Some(image) = simulated().map(|world| world.connect(address)) {
                (whole(&*image, &shown).await?.len() as u64, Vec::new(), Server::Simulated(image))
            } else if url.scheme() == "nbd" {
                let nbd = within(OPEN_TIMEOUT, &shown, Nbd::open(&url)).await?;
                (nbd.size, Vec::new(), Server::Nbd(nbd))
            } else {
                let http = within(OPEN_TIMEOUT, &shown, Http::open(url)).await?;
                (http.size, http.versions.clone(), Server::Http(http))
            };
        Ok(Self { shown, size, versions, server })
    }

    /// Whether an address differs from its own only by a password or a query.
    pub(crate) fn is_at(&self, address: &str) -> bool {
        Url::parse(address).is_ok_and(|url| shown(&url) == self.shown)
    }

    /// Empty if the server does not tell.
    pub(crate) fn version(&self) -> String {
        self.versions.first().cloned().unwrap_or_default()
    }

    /// Whether this is the image with which an import has begun. Those of version 0.1 have no sample.
    pub(crate) async fn is_same(
        &self,
        size: u64,
        version: &str,
        sample: Option<[u8; 32]>,
    ) -> Result<bool> {
        let has_version = self.version() == version || self.versions.iter().any(|it| it == version);
        Ok(self.size == size
            && has_version
            && (sample.is_none() || sample == Some(self.sample().await?)))
    }

    /// The hash of the beginning, which has the IDs of the partitions and of the first file system, and of pages all over the
    /// rest. NBD has nothing else by which two disks of one size differ.
    pub(crate) async fn sample(&self) -> Result<[u8; 32]> {
        const FIRST_PAGES: u64 = 512;
        const OTHERS: u64 = 32;
        let last = self.size.saturating_sub(1) / u64::from(PAGE);
        let others = (1..=OTHERS).map(|at| last * at / OTHERS).filter(|page| *page >= FIRST_PAGES);
        let mut hash = digest::Context::new(&digest::SHA256);
        for pages in once(0..FIRST_PAGES).chain(others.map(|page| page..page + 1)) {
            hash.update(&self.content(pages).await?);
        }
        Ok(array(hash.finish().as_ref(), 0))
    }

    /// The bytes of these pages that the image has.
    fn bytes_of(&self, pages: Range<u64>) -> Range<u64> {
        self.size.min(pages.start * u64::from(PAGE))..self.size.min(pages.end * u64::from(PAGE))
    }

    /// Reads pages. The last page of the image is filled up with zeros.
    pub(crate) async fn content(&self, pages: Range<u64>) -> Result<Bytes> {
        let bytes = self.bytes_of(pages);
        let mut content: BytesMut = match &self.server {
            _ if bytes.is_empty() => BytesMut::new(),
            Server::Http(http) => within(READ_TIMEOUT, &self.shown, http.read(bytes)).await?,
            Server::Nbd(nbd) => within(READ_TIMEOUT, &self.shown, nbd.read(bytes)).await?,
            Server::Simulated(image) => {
                let [start, end] =
                    [bytes.start, bytes.end].map(|at| usize::try_from(at).unwrap_or(usize::MAX));
                whole(&**image, &self.shown).await?.slice(start..end).into()
            }
        };
        content.resize(content.len().next_multiple_of(PAGE as usize), 0);
        Ok(content.freeze())
    }
}

#[async_trait(?Send)]
impl Source for Image {
    fn segments(&self) -> Vec<u64> {
        (0..self.size.div_ceil(SEGMENT_PAGES * u64::from(PAGE))).collect()
    }

    async fn pages(&self, segment: u64) -> Result<Vec<u64>> {
        let bytes = self.bytes_of(pages_of(segment));
        let data = match &self.server {
            Server::Http(_) | Server::Simulated(_) => vec![bytes],
            Server::Nbd(nbd) => within(READ_TIMEOUT, &self.shown, nbd.data(bytes)).await?,
        };
        let mut pages: Vec<_> = data
            .iter()
            .flat_map(|it| it.start / u64::from(PAGE)..it.end.div_ceil(PAGE.into()))
            .collect();
        pages.dedup();
        Ok(pages)
    }

    async fn read(&self, _: u64, pages: &[u64]) -> Result<Vec<StoredPage>> {
        let mut found = Vec::new();
        for range in page_ranges(pages) {
            let content = self.content(range.clone()).await?;
            let page = |(number, data)| StoredPage {
                number,
                data: content.slice_ref(data),
                envelope: None,
            };
            found.extend(range.zip(content.chunks(PAGE as usize)).map(page));
        }
        Ok(found)
    }
}
