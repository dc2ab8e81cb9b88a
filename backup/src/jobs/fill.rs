//! The job of a restore or a live import. It makes the map of the volume, which can be used from then on, and then
//! stores the blocks that the map names: in order, and at once those that readers wait for.
//!
//! What clients write goes to other blocks, so a late block never replaces it. A block that they have overwritten
//! completely is skipped, or deleted by the writer if it is stored already.
//!
//! A compressed volume may be [filled before it can be used](compressed) instead.

mod compressed;
mod live;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::OnceCell;
use tokio::time::sleep;
use torus_base::RateLimit;
use torus_blockstore::{BlockRef, Epoch};
use torus_metadata_core::{Feed, SnapshotOwner, Volume, VolumeEdit};
use torus_volume::{BlockLayout, Builder, PAGE, StoredReader};

use self::live::LiveBlocks;
use crate::cache::Cache;
use crate::error::Result;
use crate::segment::{SEGMENT_PAGES, pages_of};
use crate::source::{BackupSource, Image, Source};
use crate::store::IN_FLIGHT;
use crate::task::Task;
use crate::world::now_ms;
use crate::{Error, Origin, Row, Secret};

/// The snapshot that keeps the map of the blocks until all are there.
const SNAPSHOT: &str = "filling";
/// Segments whose map is kept in memory before it is stored.
const SEGMENTS_PER_COMMIT: usize = 256;
/// Segments whose blocks are remembered.
const SEGMENTS_CACHED: usize = 4;
/// Bytes of blocks that are in flight, for readers and for the rest.
const IN_FLIGHT_BYTES: u32 = 12 << 20;
/// The pause before damaged objects are tried again, or a volume in the trash is looked at again.
const PAUSE: Duration = Duration::from_secs(3);

pub(super) async fn run(task: &Task, origin: &Origin, rate: u64) -> Result<()> {
    let (agent, id) = (&task.agent, task.job.value.volumes[0]);
    let secret = agent.tables.get::<Secret>(&task.job.key).await?;
    let volume = loop {
        let volume = agent.find_volume(id).await?;
        if volume.is_some()
            || agent.host.view().read().all.as_ref().is_some_and(|all| all.is_deleted(id))
        {
            break volume
                .filter(|it| matches!(it.feed, Some(Feed::Preparing | Feed::Filling { .. })));
        }
        sleep(PAUSE).await;
    };
    match (origin, volume) {
        (Origin::Backup { folder, root }, volume) => {
            if let Some(volume) = volume {
                let store = agent.store(task.store()).await?;
                let folder = store.folder(folder);
                let (root, segments) = (folder.root(*root).await?, Cache::new(SEGMENTS_CACHED));
                let source = BackupSource {
                    folder,
                    root,
                    is_encrypted: volume.key.is_some(),
                    packs: &agent.packs,
                    segments,
                };
                fill(task, volume, &source, rate, None).await?;
            }
            // The store may be lost for good, and the job must end all the same.
            let released = async {
                agent.store(task.store()).await?.folder(folder).release(task.job.value.id).await
            };
            if let Err(error) = released.await {
                let hold = format!("index/{folder}/hold-{:016x}", task.job.value.id);
                task.event(
                    "failed",
                    &format!("has ended, but {hold} must be deleted by hand: {}", error.line()),
                )
                .await;
            }
        }
        (Origin::Address { size, version }, Some(volume)) => {
            let secret = secret.as_ref().map(|it| &it.value).ok_or(Error::AddressGone)?;
            let image = Image::open(secret.url.as_ref().ok_or(Error::AddressGone)?).await?;
            if !image.is_same(*size, version, secret.sample).await? {
                return Err(Error::SourceChanged { url: image.shown });
            }
            fill(task, volume, &image, rate, Some(image.size)).await?;
        }
        (Origin::Address { .. }, None) => {}
    }
    task.end(secret.iter().map(Row::delete).collect(), Vec::new()).await
}

async fn fill(
    task: &Task,
    volume: Volume,
    source: &dyn Source,
    rate: u64,
    image_size: Option<u64>,
) -> Result<()> {
    if compressed::applies(task, &volume, image_size).await? {
        return compressed::fill(task, volume, source, rate).await;
    }
    let (agent, id) = (&task.agent, volume.id);
    if volume.feed == Some(Feed::Preparing) {
        make_map(task, volume, source).await?;
    }
    let reader = task.reader(&agent.volume(id).await?, SNAPSHOT).await?;
    let width = IN_FLIGHT_BYTES.div_ceil(agent.global.block_size) as usize;
    let filler = Filler {
        task,
        source,
        reader,
        width,
        layouts: Cache::new(SEGMENTS_CACHED),
        stored: RefCell::default(),
        live: LiveBlocks::default(),
    };
    tokio::select! {
        biased;
        stopped = filler.serve_readers() => stopped?,
        filled = filler.fill_all(rate) => filled?,
    }
    filler.reader.close().await?;
    agent
        .tables
        .commit_with(vec![task.own().await?.save()], vec![(id, VolumeEdit::Release)])
        .await?;
    task.event("done", "is complete").await;
    Ok(())
}

async fn make_map(task: &Task, volume: Volume, source: &dyn Source) -> Result<()> {
    let (agent, Volume { id, size, key, epoch, .. }) = (&task.agent, volume);
    agent
        .tables
        .commit_with(
            Vec::new(),
            vec![(id, VolumeEdit::Fence(epoch)), (id, VolumeEdit::Reset(None))],
        )
        .await?;
    // Each of the two begins one.
    let epoch = Epoch(epoch.0 + 2);
    let mut builder = task.watch(Builder::open(task.services(), id, epoch, &agent.options)).await?;
    task.watch(builder.sweep()).await?;
    for segments in source.segments().chunks(SEGMENTS_PER_COMMIT) {
        let mut all =
            stream::iter(segments).map(|segment| source.pages(*segment)).buffered(IN_FLIGHT);
        while let Some(pages) = all.try_next().await? {
            check_size(&pages, size)?;
            task.watch(builder.reserve(&pages)).await?;
        }
        task.watch(builder.commit()).await?;
    }
    let claim = VolumeEdit::Claim(SNAPSHOT.to_owned(), Some(SnapshotOwner::Fill));
    let complete =
        VolumeEdit::Complete { name: SNAPSHOT.to_owned(), size, created_ms: now_ms(), key };
    let mut edits = agent.owner_edits(&[id], claim).await?;
    edits.extend([(id, VolumeEdit::Fence(epoch)), (id, complete)]);
    agent.edit(edits).await
}

fn check_size(pages: &[u64], size: u64) -> Result<()> {
    match pages.iter().all(|page| *page < size.div_ceil(PAGE.into())) {
        true => Ok(()),
        false => Err(Error::Invalid { what: "the backup", why: "it has data beyond its size" }),
    }
}

type Reserved = (BlockRef, BlockLayout);

struct Filler<'a> {
    task: &'a Task,
    source: &'a dyn Source,
    reader: StoredReader,
    /// Blocks in flight.
    width: usize,
    layouts: Cache<u64, Vec<Reserved>>,
    /// The blocks that are stored or in flight, of the segments that are not complete.
    stored: RefCell<BTreeMap<BlockRef, Rc<OnceCell<()>>>>,
    live: LiveBlocks,
}

impl Filler<'_> {
    async fn blocks(&self, segment: u64) -> Result<Rc<Vec<Reserved>>> {
        self.layouts
            .get(segment, async { Ok(self.reader.reserved(pages_of(segment)).await?) })
            .await
    }

    async fn store(&self, segment: u64, (block, layout): &Reserved) -> Result<()> {
        let once = Rc::clone(self.stored.borrow_mut().entry(*block).or_default());
        let store = async || {
            let pages = self.source.read(segment, &layout.pages().collect::<Vec<_>>()).await?;
            self.task.watch(self.reader.fill(*block, layout, &pages)).await?;
            self.task.count(pages.len() as u64 * u64::from(PAGE));
            Ok(())
        };
        once.get_or_try_init(store).await.copied()
    }

    /// Stores a block again if the peers have lost it. They may be removed by force without regard to the segments that
    /// are not complete, see `Job::unfilled`.
    async fn repair(&self, segment: u64, block: &Reserved) -> Result<()> {
        if self.reader.is_stored(block.0).await || !self.live.has(self.task, segment, block.0).await
        {
            return Ok(());
        }
        self.stored.borrow_mut().remove(&block.0);
        self.store(segment, block).await
    }

    /// A damaged object does not keep the rest from being stored.
    async fn fill_all(&self, bytes_per_second: u64) -> Result<()> {
        let (task, rate, mut segments) = (self.task, RateLimit::default(), self.source.segments());
        rate.set(bytes_per_second);
        segments.retain(|segment| *segment >= task.job.value.parts[0].segment);
        let mut left = BTreeSet::from_iter(segments.clone());
        let mut incomplete = segments.into_iter().peekable();
        while !left.is_empty() {
            let mut damage = None;
            for segment in left.clone() {
                match self.fill_segment(segment, &rate).await? {
                    Some(error) => damage = Some(error),
                    None => _ = left.remove(&segment),
                }
                while let Some(next) = incomplete.next_if(|it| !left.contains(it)) {
                    self.complete(next).await?;
                }
            }
            if let Some(error) = damage {
                task.note_failure(&error).await?;
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    /// Checks that the peers still have a segment, and records that it and all before it are complete.
    async fn complete(&self, segment: u64) -> Result<()> {
        let blocks = self.blocks(segment).await?;
        let repairs = stream::iter(blocks.iter()).map(|block| self.repair(segment, block));
        repairs.buffer_unordered(self.width).try_collect::<()>().await?;
        if !blocks.is_empty() {
            self.task.update(|job| job.parts[0].segment = segment + 1).await?;
        }
        Ok(())
    }

    /// Returns the damage that it has found.
    async fn fill_segment(&self, segment: u64, rate: &RateLimit) -> Result<Option<Error>> {
        // A slow fill needs little memory, and must not hold up the others.
        let _place =
            if rate.get() == 0 { Some(self.task.agent.fills.acquire().await) } else { None };
        let (blocks, mut damage) = (self.blocks(segment).await?, None);
        let is_missing = |it: &&Reserved| {
            !self.stored.borrow().get(&it.0).is_some_and(|once| once.initialized())
        };
        let is_live = async |block: &Reserved| self.live.has(self.task, segment, block.0).await;
        let stores = stream::iter(blocks.iter().filter(is_missing)).map(async |block| {
            if is_live(block).await {
                // A reader may have it fetched meanwhile.
                rate.admit(block.1.pages().count() as u64 * u64::from(PAGE), || is_missing(&block))
                    .await;
            }
            if is_live(block).await { self.store(segment, block).await } else { Ok(()) }
        });
        let mut stores = stores.buffer_unordered(self.width);
        while let Some(stored) = stores.next().await {
            match stored {
                Err(error) if error.is_damage() => damage = Some(error),
                stored => stored?,
            }
        }
        if damage.is_none() {
            blocks.iter().for_each(|(block, _)| _ = self.stored.borrow_mut().remove(block));
        }
        Ok(damage)
    }

    /// Ends only with an error.
    async fn serve_readers(&self) -> Result<()> {
        let mut followed = self.task.services().view.follow(self.task.job.value.volumes[0]).await?;
        let (mut begun, mut running, mut checked) = (BTreeSet::new(), FuturesUnordered::new(), 0);
        loop {
            let Volume { feed: Some(Feed::Filling { wanted, .. }), trashed: None, id, .. } =
                followed.newest.borrow_and_update().1.clone()
            else {
                return Err(Error::NotNow);
            };
            begun.retain(|page| wanted.contains(page));
            let new = wanted.into_iter().rev().filter(|page| begun.insert(*page));
            running
                .extend(new.take(self.width - running.len()).map(|page| self.serve(page, false)));
            tokio::select! {
                biased;
                Ok(()) = followed.newest.changed() => {}
                // A view does not say that a volume was deleted.
                () = sleep(PAUSE) => if let Ok(None) = self.task.agent.find_volume(id).await {
                    return Err(Error::NotNow);
                } else if running.is_empty() {
                    // A reader does not ask twice for a page that was stored and lost again.
                    checked = begun.range(checked + 1..).chain(&begun).next().copied().unwrap_or(0);
                    running.extend(begun.get(&checked).map(|page| self.serve(*page, true)));
                },
                Some(served) = running.next() => match served {
                    Err(error) if error.is_damage() => self.task.note_failure(&error).await?,
                    served => served?,
                },
            }
        }
    }

    async fn serve(&self, page: u64, is_again: bool) -> Result<()> {
        // The number comes from a client.
        if page >= self.reader.size().div_ceil(PAGE.into()) {
            return Ok(());
        }
        let segment = page / SEGMENT_PAGES;
        match self
            .blocks(segment)
            .await?
            .iter()
            .find(|(_, layout)| layout.pages().any(|it| it == page))
        {
            Some(block) if is_again => self.repair(segment, block).await,
            Some(block) => self.store(segment, block).await,
            None => Ok(()),
        }
    }
}
