//! Reads pages from the replicas, decompresses them, checks each against the CRC in its record, and decrypts it.

mod batch;
mod filling;
mod outline;
mod remains;
mod whole;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::future::{BoxFuture, try_join_all};
use torus_blockstore::{ByteRange, PeerId, PoolError};
use torus_metadata_core::VolumeFormat;

use self::filling::{is_to_come, wait_for_page};
pub(crate) use self::outline::{read_outline, read_parts};
pub(crate) use self::remains::Remains;
pub(crate) use self::whole::read_whole;
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::key::VolumeKey;
use crate::log::{Log, Part};
use crate::position::Form;
use crate::record::{Header, PAGE, decode_header, max_header};
use crate::retry::{MAX_MISSES, RETRY_DELAY};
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
    /// A run and its compressed record from the log. The caller decompresses it, so that the writer is not delayed.
    Compressed(StoredRun, Bytes),
}

impl Piece {
    pub(crate) fn data(bytes: Bytes) -> Self {
        Self::Loaded(Content::Data(bytes))
    }

    pub(crate) fn hole(pages: u32) -> Self {
        Self::Loaded(Content::Hole(pages * PAGE))
    }

    pub(crate) fn stored(&self) -> Option<StoredRun> {
        if let Self::Stored(run) = self { Some(*run) } else { None }
    }

    pub(crate) fn is_loaded(&self) -> bool {
        matches!(self, Self::Loaded(_))
    }

    /// The content of a piece that is in memory.
    pub(crate) fn into_content(self) -> Content {
        match self {
            Self::Loaded(content) => content,
            Self::Stored(run) | Self::Compressed(run, _) => {
                unreachable!("{} has not been read", run.block)
            }
        }
    }
}

/// Held by a read while it is in flight. No block that it may use is deleted meanwhile.
pub(crate) type ReadGuard = Arc<()>;

/// What the writer answers to a read. The caller fetches the rest on its own thread.
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost each read from peers an allocation"
)]
pub(crate) enum Located {
    Loaded(Vec<Content>),
    Stored(Vec<Piece>, Cluster, ReadGuard),
}

impl Located {
    /// The content of the whole pages.
    pub(crate) async fn pages(self) -> Result<Vec<Content>, Error> {
        match self {
            Self::Loaded(pages) => Ok(pages),
            Self::Stored(pieces, cluster, _until_read) => boxed_fetch(&cluster, pieces).await,
        }
    }
}

impl StoredRun {
    /// The pages, if the log has their block in memory.
    pub(crate) fn in_log(&self, log: &Log, cipher: Option<&VolumeKey>) -> Option<Vec<Piece>> {
        let (block, start) = self.record();
        let Form::Plain { offset } = self.position.form() else {
            return Some(vec![Piece::Compressed(*self, log.read(block, start)?)]);
        };
        let mut at = offset;
        let end = offset + self.count * PAGE;
        let header =
            cipher.and_then(|_| decode_header(&log.read(block, start)?, block, start).ok());
        let mut pieces = Vec::new();
        while at < end {
            let mut piece = match log.part_from(self.block, at)? {
                Part::Bytes(bytes) => bytes,
                Part::Copy(original) => {
                    pieces.push(Piece::Stored(original));
                    at += PAGE;
                    continue;
                }
            };
            piece.truncate((end - at) as usize);
            let before = (at - offset) / PAGE;
            at += piece.len() as u32;
            if let Some(cipher) = cipher {
                piece = self.decrypt(cipher, header.as_ref()?, before, &piece)?;
            }
            pieces.push(Piece::data(piece));
        }
        Some(pieces)
    }

    /// The pages, if they are in the cache.
    pub(crate) fn in_cache(self, cache: &PageCache) -> Piece {
        cache.get(self).map_or(Piece::Stored(self), Piece::data)
    }

    /// The pages, from the records and the content of their whole block. Those of a plain record were checked before.
    pub(crate) fn in_block(&self, headers: &[Header], bytes: &Bytes) -> Option<Bytes> {
        match self.position.form() {
            Form::Plain { offset } => {
                Some(bytes.slice(offset as usize..(offset + self.count * PAGE) as usize))
            }
            Form::Compressed { .. } => {
                let at =
                    headers.binary_search_by_key(&self.position.header(), |it| it.place.offset);
                self.checked(&headers[at.ok()?], Bytes::new())
            }
        }
    }

    /// The ranges of the header and of the pages. The first may be longer than the header. A compressed record is all header.
    fn ranges(&self, is_encrypted: bool) -> [ByteRange; 2] {
        let start = self.position.header();
        let (length, offset, pages) = match self.position.form() {
            Form::Plain { offset } => {
                (max_header(is_encrypted).min(offset - start), offset, self.count)
            }
            Form::Compressed { length, .. } => (length, start + length, 0),
        };
        [ByteRange { offset: start, length }, ByteRange { offset, length: pages * PAGE }]
    }

    /// Reads the pages from one replica after another until an intact copy is found that `open` accepts. `None` if their
    /// block was compacted meanwhile.
    async fn fetch_with<T>(
        self,
        cluster: &Cluster,
        is_encrypted: bool,
        open: &impl Fn(Self, &Header, Bytes) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        let pool = &*cluster.pool;
        let [header, pages] = self.ranges(is_encrypted);
        let known = cluster.headers.get(self.record());
        let mut avoid: Vec<PeerId> = Vec::new();
        let mut misses = 0;
        let mut waits = 0;
        loop {
            let ranges = match known {
                Some(_) => vec![pages],
                None if header.offset + header.length == pages.offset => {
                    vec![ByteRange { length: header.length + pages.length, ..header }]
                }
                None => vec![header, pages],
            };
            let found = pool.read(self.block, ranges, avoid.clone()).await;
            if found.is_err() && Box::pin(self.has_moved(cluster, misses)).await? {
                return Ok(None);
            }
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
                Err(
                    error @ (PoolError::NoSuchBlock { .. }
                    | PoolError::Damaged { .. }
                    | PoolError::Forbidden { .. }),
                ) if misses < MAX_MISSES => {
                    // The map points at it, so it exists. It may be moving between two peers, or be
                    // on a peer that this process does not know yet.
                    tracing::warn!(%error, "cannot read a block; retrying");
                    misses += 1;
                    tokio::time::sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(error @ PoolError::Unavailable { .. }) => {
                    // If all copies were tried, the silent peers have none, and may never answer.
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
            let decode = || decode_header(&bytes, self.block, header.offset).ok();
            let fetched = if known.is_none() { decode() } else { None };
            let header = known.as_deref().or(fetched.as_ref());
            if let Some(data) = header.and_then(|it| open(self, it, self.checked(it, data)?)) {
                // Who reads a whole record will hardly need its header again.
                let is_part = |it: &Header| it.page_crcs.len() > self.count as usize;
                fetched.into_iter().filter(is_part).for_each(|it| cluster.headers.put(it));
                return Ok(Some(data));
            }
            tracing::warn!(%peer, block = %self.block, "a copy fails its checksum");
            pool.report_corrupt(peer, self.block);
            avoid.push(peer);
        }
    }

    /// Whether a forwarding has the pages. Before the last attempt, this waits for the newest metadata.
    async fn has_moved(self, cluster: &Cluster, misses: u32) -> Result<bool, Error> {
        let format = cluster.view.read().volume(self.block.volume, |it| it.format);
        if misses == MAX_MISSES && format > Some(VolumeFormat::Old) {
            cluster.follow().await?;
        }
        Ok(*cluster.resolve(&[self]).await? != [self])
    }

    /// The pages if they are intact. `plain` has the bytes of the second [range](Self::ranges).
    fn checked(&self, header: &Header, plain: Bytes) -> Option<Bytes> {
        let first = self.index_in(header)?;
        if !self.is_compressed() {
            return header.are_intact(first, &plain).then_some(plain);
        }
        let all = header.decompressed()?;
        let own = all.get(first * PAGE as usize..)?.get(..(self.count * PAGE) as usize)?;
        // A slice would keep the other pages in memory.
        Some(if own.len() == all.len() { all.clone() } else { Bytes::copy_from_slice(own) })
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
        let index = match (self.position.form(), header.first().form()) {
            (Form::Plain { offset }, Form::Plain { offset: first }) => {
                offset.checked_sub(first)? / PAGE
            }
            (Form::Compressed { index, .. }, Form::Compressed { .. }) => index,
            _ => return None,
        };
        Some(index as usize)
    }
}

/// Reads runs as they are stored, and passes each to `open`. A run that is damaged, or that a compaction has split, has
/// several results.
pub(crate) async fn read_stored<T>(
    cluster: &Cluster,
    runs: &[StoredRun],
    is_encrypted: bool,
    open: impl Fn(StoredRun, &Header, Bytes) -> Option<T>,
) -> Result<Vec<T>, Error> {
    let open = &open;
    let mut parts = Cow::Borrowed(runs);
    loop {
        let runs = cluster.resolve(&parts).await?;
        let mut found = batch::read(cluster, &runs, is_encrypted, open).await.into_iter();
        let complete = runs.iter().map(|run| {
            let found = found.next().flatten();
            async move {
                match found {
                    None => run.fetch_with(cluster, is_encrypted, open).await,
                    found => Ok(found),
                }
            }
        });
        match try_join_all(complete.collect::<Vec<_>>()).await {
            // Each copy may have other damaged pages.
            Err(Error::Damaged { block })
                if runs.iter().any(|it| it.block == block && it.count > 1) =>
            {
                parts = runs.iter().flat_map(|run| run.pages()).collect();
            }
            found => {
                if let Some(all) = found?.into_iter().collect() {
                    return Ok(all);
                }
            }
        }
    }
}

/// Reads and decrypts runs. Returns them in parts, each with its content.
pub(crate) async fn read_runs(
    cluster: &Cluster,
    runs: &[StoredRun],
) -> Result<Vec<(StoredRun, Bytes)>, Error> {
    let cipher = cluster.cipher.as_ref();
    let open = |run: StoredRun, header: &Header, pages: Bytes| match cipher {
        Some(cipher) => run.decrypt(cipher, header, 0, &pages),
        None => Some(pages),
    };
    let mut contents = read_stored(cluster, runs, cipher.is_some(), open).await?.into_iter();
    let mut parts = Vec::with_capacity(contents.len());
    for run in runs {
        let mut done = 0;
        while done < run.count
            && let Some(content) = contents.next()
        {
            let count = content.len() as u32 / PAGE;
            parts.push((run.part(done, count), content));
            done += count;
        }
    }
    Ok(parts)
}

/// Other reads do not pay for the size of this future, and it is compiled here, not in each crate that reads.
#[inline(never)]
fn boxed_fetch(
    cluster: &Cluster,
    pieces: Vec<Piece>,
) -> BoxFuture<'_, Result<Vec<Content>, Error>> {
    Box::pin(fetch(cluster, pieces))
}

/// Fetches all pieces; their content in order.
pub(crate) async fn fetch(cluster: &Cluster, pieces: Vec<Piece>) -> Result<Vec<Content>, Error> {
    let runs: Vec<_> = pieces.iter().filter_map(Piece::stored).collect();
    let mut parts = read_runs(cluster, &runs).await?.into_iter().peekable();
    // Large reads are not cached, however scattered they are.
    let is_cached = !batch::is_worth(&runs);
    let mut contents = Vec::with_capacity(pieces.len());
    // A header keeps its pages once they are decompressed.
    let mut headers = BTreeMap::new();
    for piece in pieces {
        let run = match piece {
            Piece::Stored(run) => run,
            Piece::Loaded(content) => {
                contents.push(content);
                continue;
            }
            Piece::Compressed(run, record) => {
                let (block, start) = run.record();
                let header = headers
                    .entry((block, start))
                    .or_insert_with(|| decode_header(&record, block, start).ok());
                let pages = header.as_ref().and_then(|it| run.checked(it, Bytes::new()));
                contents.push(Content::Data(pages.ok_or(Error::Damaged { block })?));
                continue;
            }
        };
        while let Some((part, content)) =
            parts.next_if(|(part, _)| part.page < run.page + u64::from(run.count))
        {
            if is_cached {
                cluster.cache.put(part, &content);
            }
            contents.push(Content::Data(content));
        }
    }
    Ok(contents)
}

/// Trims the [pages of](pages_of) a range to its bytes.
pub(crate) fn trim_to(
    pieces: &[Content],
    offset: u64,
    length: u32,
) -> impl Iterator<Item = Content> {
    // The first piece has at least one page, and `start` is less than a page.
    let mut start = (offset % u64::from(PAGE)) as usize;
    let mut left = length as usize;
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
