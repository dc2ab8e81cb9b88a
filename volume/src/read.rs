//! Reads pages from the replicas, checks each page against the CRC in its record, and decrypts it.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::future::try_join_all;
use torus_blockstore::{ByteRange, PeerId, PoolError};

use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::key::VolumeKey;
use crate::log::Log;
use crate::record::{Header, PAGE, decode_header, max_header};
use crate::retry::{MAX_MISSES, RETRY_DELAY};
use crate::transfer::{is_to_come, wait_for_page};
use crate::{Error, PageCache};

/// A part of the content of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    Data(Bytes),
    /// This many bytes that read as zeros and use no space.
    Hole(u32),
}

impl Content {
    /// Its bytes, with zeros for a hole.
    pub fn into_bytes(self) -> Bytes {
        match self {
            Self::Data(bytes) => bytes,
            Self::Hole(length) => BytesMut::zeroed(length as usize).freeze(),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Data(bytes) => bytes.len(),
            Self::Hole(length) => *length as usize,
        }
    }

    fn slice(&self, range: std::ops::Range<usize>) -> Self {
        match self {
            Self::Data(bytes) => Self::Data(bytes.slice(range)),
            Self::Hole(_) => Self::Hole(range.len() as u32),
        }
    }
}

/// A part of the result of a read: in memory, or still to be fetched.
pub(crate) enum Piece {
    Loaded(Content),
    Stored(StoredRun),
}

impl Piece {
    pub(crate) fn data(bytes: Bytes) -> Self {
        Self::Loaded(Content::Data(bytes))
    }

    pub(crate) fn hole(pages: u32) -> Self {
        Self::Loaded(Content::Hole(pages * PAGE))
    }

    pub(crate) fn is_loaded(&self) -> bool {
        matches!(self, Self::Loaded(_))
    }

    /// The content of a piece that is in memory.
    pub(crate) fn into_content(self) -> Content {
        match self {
            Self::Loaded(content) => content,
            Self::Stored(run) => unreachable!("{} has not been read", run.block),
        }
    }
}

/// Held by a read while it is in flight. No block that it may use is deleted meanwhile.
pub(crate) type ReadGuard = Arc<()>;

/// What the writer answers to a read. The caller fetches the rest on its own thread.
pub(crate) enum Located {
    Loaded(Vec<Content>),
    Stored(Vec<Piece>, Cluster, ReadGuard),
}

impl Located {
    /// The content of the whole pages.
    pub(crate) async fn pages(self) -> Result<Vec<Content>, Error> {
        match self {
            Self::Loaded(pages) => Ok(pages),
            // Boxed, so that other reads do not pay for the size of this future.
            Self::Stored(pieces, cluster, _until_read) => Box::pin(fetch(&cluster, pieces)).await,
        }
    }
}

impl StoredRun {
    /// The pages, if the log has their block in memory.
    pub(crate) fn in_log(&self, log: &Log, cipher: Option<&VolumeKey>) -> Option<Vec<Bytes>> {
        let (mut at, end) = (self.offset, self.offset + self.count * PAGE);
        let header = match cipher {
            Some(_) => {
                decode_header(&log.read(self.block, self.header)?, self.block, self.header).ok()
            }
            None => None,
        };
        let mut pieces = Vec::new();
        while at < end {
            let mut piece = log.read(self.block, at)?;
            piece.truncate((end - at) as usize);
            let before = (at - self.offset) / PAGE;
            at += piece.len() as u32;
            if let Some(cipher) = cipher {
                piece = self.decrypt(cipher, header.as_ref()?, before, &piece)?;
            }
            pieces.push(piece);
        }
        Some(pieces)
    }

    /// The pages, if they are in the cache.
    pub(crate) fn in_cache(self, cache: &PageCache) -> Piece {
        cache.get(self).map_or(Piece::Stored(self), Piece::data)
    }

    /// Reads and decrypts the pages.
    async fn fetch(self, cluster: &Cluster) -> Result<Bytes, Error> {
        let cipher = cluster.cipher.as_ref();
        let open = |header: &Header, pages: Bytes| match cipher {
            Some(cipher) => self.decrypt(cipher, header, 0, &pages),
            None => Some(pages),
        };
        let data = self.fetch_with(cluster, cipher.is_some(), open).await?;
        cluster.cache.put(self, &data);
        Ok(data)
    }

    /// Reads the pages from one replica after another until an intact copy is found that `open` accepts.
    pub(crate) async fn fetch_with<T>(
        self,
        cluster: &Cluster,
        is_encrypted: bool,
        open: impl Fn(&Header, Bytes) -> Option<T>,
    ) -> Result<T, Error> {
        let (pool, max_header) = (&*cluster.pool, max_header(is_encrypted));
        let pages = ByteRange { offset: self.offset, length: self.count * PAGE };
        let is_near = self.offset - self.header <= max_header;
        let ranges = if is_near {
            let length = pages.offset + pages.length - self.header;
            vec![ByteRange { offset: self.header, length }]
        } else {
            vec![ByteRange { offset: self.header, length: max_header }, pages]
        };
        let mut avoid: Vec<PeerId> = Vec::new();
        let (mut misses, mut waits) = (0, 0);
        loop {
            let found = pool.read(self.block, ranges.clone(), avoid.clone()).await;
            let (peer, bytes) = match found {
                Ok(found) => found,
                Err(PoolError::NoSuchBlock { .. } | PoolError::Unavailable { .. })
                    if is_to_come(cluster, self.block) =>
                {
                    // Boxed, so that other reads do not pay for the size of this future.
                    Box::pin(wait_for_page(cluster, self.page, waits)).await?;
                    waits += 1;
                    continue;
                }
                // All copies were read, or refused for a while, and none is intact.
                Err(PoolError::Damaged { peers, .. })
                    if misses >= MAX_MISSES || peers.iter().all(|peer| avoid.contains(peer)) =>
                {
                    return Err(Error::Damaged { block: self.block });
                }
                Err(error @ (PoolError::NoSuchBlock { .. } | PoolError::Damaged { .. }))
                    if misses < MAX_MISSES =>
                {
                    // The map points at it, so it exists. It may be moving between two peers, or be
                    // on a peer that this process does not know yet.
                    tracing::warn!(%error, "cannot read a block; retrying");
                    misses += 1;
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(error @ PoolError::Unavailable { .. }) => {
                    // Peers without a copy may be silent for ever.
                    if !avoid.is_empty() && avoid.len() >= cluster.places(self.block).await {
                        return Err(Error::Damaged { block: self.block });
                    }
                    // Retries instead of failing: file systems survive a slow disk, but not an I/O
                    // error.
                    tracing::warn!(%error, "no peer can serve the read; retrying");
                    tokio::time::sleep(RETRY_DELAY).await;
                    avoid.clear();
                    continue;
                }
                Err(source) => return Err(Error::Read { block: self.block, source }),
            };
            let data = bytes.slice(bytes.len() - pages.length as usize..);
            if let Some(data) = self.verify(&bytes, &data).and_then(|header| open(&header, data)) {
                return Ok(data);
            }
            tracing::warn!(%peer, block = %self.block, "a copy fails its checksum");
            pool.report_corrupt(peer, self.block);
            avoid.push(peer);
        }
    }

    /// The header of pages that were read together with it. `None` if they are damaged.
    fn verify(&self, header: &[u8], pages: &[u8]) -> Option<Header> {
        let header = decode_header(header, self.block, self.header).ok()?;
        let first = self.index_in(&header)?;
        let mut numbered = pages.chunks_exact(PAGE as usize).enumerate();
        numbered.all(|(index, page)| header.page_is_intact(first + index, page)).then_some(header)
    }

    /// Decrypts pages that follow the first `before` of this run.
    fn decrypt(
        &self,
        cipher: &VolumeKey,
        header: &Header,
        before: u32,
        pages: &[u8],
    ) -> Option<Bytes> {
        let index = self.index_in(header)? + before as usize;
        cipher.decrypt(header, index, self.page + u64::from(before), pages)
    }

    /// The number of the first page in its record.
    pub(crate) fn index_in(&self, header: &Header) -> Option<usize> {
        let behind = (self.offset - self.header).checked_sub(header.length)?;
        Some((behind / PAGE) as usize)
    }
}

/// Fetches all pieces; their content in order.
pub(crate) async fn fetch(cluster: &Cluster, pieces: Vec<Piece>) -> Result<Vec<Content>, Error> {
    try_join_all(pieces.into_iter().map(|piece| async move {
        match piece {
            Piece::Loaded(content) => Ok(content),
            Piece::Stored(run) => run.fetch(cluster).await.map(Content::Data),
        }
    }))
    .await
}

/// Trims the [pages of](pages_of) a range to its bytes.
pub(crate) fn trim_to(
    pieces: &[Content],
    offset: u64,
    length: u32,
) -> impl Iterator<Item = Content> {
    // The first piece has at least one page, and `start` is less than a page.
    let (mut start, mut left) = ((offset % u64::from(PAGE)) as usize, length as usize);
    let cut = pieces.iter().map(move |piece| {
        let end = piece.len().min(start + left);
        let part = piece.slice(start..end);
        left -= end - start;
        start = 0;
        part
    });
    cut.filter(|part| part.len() > 0)
}

/// The pages that contain a range of bytes: first page and count.
pub(crate) fn pages_of(offset: u64, length: u32) -> (u64, u32) {
    let page = offset / u64::from(PAGE);
    let end = (offset + u64::from(length)).div_ceil(u64::from(PAGE));
    (page, (end - page) as u32)
}
