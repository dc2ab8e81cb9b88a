//! Sends a snapshot to a store, segment by segment.
//!
//! What was sent is noted in the store itself. So several peers can each send a share, and any peer can go on after
//! another. The same pages give the same names, so work that is done twice does no harm.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use torus_upkeep::VolumeHost;
use torus_volume::{Change, PAGE, StoredReader};

use crate::error::Result;
use crate::ids::ObjectId;
use crate::segment::{PACK_PAGES, Pack, Root, SEGMENT_PAGES, Segment, pages_of};
use crate::series::Folder;
use crate::store::IN_FLIGHT;
use crate::tables::encode;
use crate::task::Task;

/// A segment, unless it is empty now, and the bytes that were sent for it.
type Sent = (Option<ObjectId>, u64);

pub(crate) struct Sender<'a> {
    pub(crate) task: &'a Task,
    pub(crate) folder: Folder<'a>,
    pub(crate) number: u64,
    pub(crate) snapshot: StoredReader,
    /// Only what has changed since this snapshot is sent.
    pub(crate) base: Option<StoredReader>,
    /// The backup of `base`. `None`: the result has only the changes.
    pub(crate) former: Option<Root>,
}

impl Sender<'_> {
    /// Sends every segment that `is_own`.
    pub(crate) async fn send_share(self, is_own: impl Fn(u64) -> bool) -> Result<()> {
        self.segments(is_own).await.map(drop)
    }

    /// Sends what is left. Returns the root, and the bytes that all peers have sent.
    pub(crate) async fn finish(self) -> Result<(ObjectId, u64)> {
        let (root, bytes) = self.segments(|_| true).await?;
        let (id, more) = self.store(async { Ok(encode(&root)) }, &BTreeSet::new()).await?;
        Ok((id, bytes + more))
    }

    async fn segments(&self, is_own: impl Fn(u64) -> bool) -> Result<(Root, u64)> {
        let store = self.folder.store;
        let stored: BTreeSet<_> =
            store.list(&self.folder.objects_of(self.number)).await?.into_iter().collect();
        let (mut root, mut bytes, mut from) = (self.former.clone().unwrap_or_default(), 0, 0);
        while let Some(number) = self.next_segment(from).await? {
            from = number + 1;
            if !is_own(number) {
                continue;
            }
            let note = self.folder.note_name(self.number, number);
            let mut sent = if stored.contains(&note) { store.get(&note).await? } else { None };
            if sent.is_none() {
                sent = self.segment(number, &stored).await?;
                if let Some(sent) = &sent {
                    store.put(&note, sent).await?;
                }
            }
            if let Some((id, more)) = sent {
                root.remove(&number);
                root.extend(id.map(|id| (number, id)));
                bytes += more;
            }
        }
        for reader in self.base.iter().chain([&self.snapshot]) {
            reader.close().await?;
        }
        Ok((root, bytes))
    }

    /// The first segment from this one on in which either snapshot may have data.
    async fn next_segment(&self, from: u64) -> Result<Option<u64>> {
        let mut pages = Vec::new();
        for reader in self.base.iter().chain([&self.snapshot]) {
            pages.extend(reader.skip_holes(pages_of(from).start).await?);
        }
        Ok(pages.into_iter().min().map(|page| page / SEGMENT_PAGES))
    }

    /// `None` if it has not changed.
    async fn segment(&self, number: u64, stored: &BTreeSet<String>) -> Result<Option<Sent>> {
        let changes =
            self.task.watch(self.snapshot.changes(self.base.as_ref(), pages_of(number))).await?;
        if changes.is_empty() {
            return Ok(None);
        }
        let mut segment = Segment::default();
        match self.former.as_ref().map(|root| root.get(&number)) {
            Some(Some(id)) => segment = self.folder.segment(number, *id).await?,
            Some(None) => {}
            None => segment
                .zeros
                .extend(changes.iter().filter(|it| it.1 == Change::Zero).map(|it| it.0.clone())),
        }
        let pages = segment.advance(&changes);
        let packs = stream::iter(pages.chunks(PACK_PAGES)).map(|pages| self.pack(pages, stored));
        let (packs, bytes): (Vec<_>, Vec<_>) = packs.buffered(IN_FLIGHT).try_collect().await?;
        segment.packs.extend(packs);
        if segment == Segment::default() {
            return Ok(Some((None, 0)));
        }
        let (id, more) = self.store(async { Ok(encode(&segment)) }, stored).await?;
        Ok(Some((Some(id), bytes.into_iter().sum::<u64>() + more)))
    }

    async fn pack(&self, pages: &[u64], stored: &BTreeSet<String>) -> Result<(Pack, u64)> {
        let read = async {
            let found = self.task.watch(self.snapshot.read(pages)).await?;
            // The former backup names pages that its snapshot does not have.
            let damaged = || crate::Error::Damaged { name: format!("data/{}", self.folder.name) };
            (found.len() == pages.len()).then(|| Pack::content(&found)).ok_or_else(damaged)
        };
        let (id, bytes) = self.store(read, stored).await?;
        if !stored.contains(&id.name(self.folder.name)) {
            self.task.count(pages.len() as u64 * u64::from(PAGE));
        }
        Ok((Pack::new(id, pages), bytes))
    }

    /// Stores an object, unless an earlier attempt has. Returns its size in the store too.
    async fn store(
        &self,
        content: impl Future<Output = Result<Vec<u8>>>,
        stored: &BTreeSet<String>,
    ) -> Result<(ObjectId, u64)> {
        let Folder { store, name: folder } = self.folder;
        let prepared = async { store.prepare(folder, self.number, content.await?).await };
        let syncs = || self.task.agent.syncs();
        let (id, object) = self.task.agent.pacer.run(syncs, prepared).await?;
        let (name, bytes) = (id.name(folder), object.len() as u64);
        if !stored.contains(&name) {
            self.task.rate.admit(bytes, || true).await;
            store.write(&name, object).await?;
        }
        Ok((id, bytes))
    }
}
