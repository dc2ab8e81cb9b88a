//! The handle of an open volume.

use bytes::{Bytes, BytesMut};
use tokio::sync::{SemaphorePermit, mpsc, oneshot};
use torus_blockstore::{Epoch, VolumeId};
use torus_metadata_core::{SnapshotId, Volume as Metadata};

use crate::Error;
use crate::checkpoint::LeafPlace;
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::overlay::WriteData;
use crate::read::{Content, Located, pages_of, trim_to};
use crate::record::PAGE;
use crate::request::{Info, NewSnapshot, Request, Requester};
use crate::retry::RETRY_DELAY;
use crate::session::Lease;
use crate::status::Status;

/// An open volume. Many tasks may call it concurrently; requests take effect in the order in which
/// their futures were first polled. Dropping it closes the volume in the background.
#[derive(Debug)]
pub struct Volume {
    id: VolumeId,
    requests: mpsc::Sender<Request>,
    status: Status,
    /// When it was taken, if it is a snapshot.
    taken_ms: Option<u64>,
    /// Whether pages are encrypted. Then the checksums cover the encrypted pages.
    is_encrypted: bool,
    pub(crate) epoch: Epoch,
    pub(crate) has_lost_writes: bool,
    pub(crate) whole_since: Epoch,
    /// The lease of the lock, if the volume is shared.
    pub(crate) lease: Option<Lease>,
}

impl Volume {
    pub(crate) fn new(
        volume: &Metadata,
        requests: mpsc::Sender<Request>,
        status: Status,
        taken_ms: Option<u64>,
    ) -> Self {
        let is_encrypted = volume.key.is_some();
        Self {
            id: volume.id,
            requests,
            status,
            taken_ms,
            is_encrypted,
            epoch: Epoch(0),
            has_lost_writes: false,
            whole_since: Epoch(0),
            lease: None,
        }
    }

    /// The ID of the volume, which survives a rename.
    pub fn id(&self) -> VolumeId {
        self.id
    }

    /// The epoch of its lock; 0 for a snapshot.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Whether a former process of this host had acknowledged writes that are lost, as another client has used the volume.
    pub fn has_lost_writes(&self) -> bool {
        self.has_lost_writes
    }

    /// Clients whose writer had an epoch before this one may have lost writes, or missed those of another host.
    pub fn whole_since(&self) -> Epoch {
        self.whole_since
    }

    /// The current size in bytes.
    pub fn size(&self) -> u64 {
        self.status.size()
    }

    /// Whether it is a snapshot, which is read-only.
    pub fn is_snapshot(&self) -> bool {
        self.taken_ms.is_some()
    }

    /// When the snapshot was taken, in milliseconds since 1970; `None` for a volume.
    pub fn taken_ms(&self) -> Option<u64> {
        self.taken_ms
    }

    /// Whether the volume has failed. It takes no changes until it is closed and opened again.
    pub fn has_failed(&self) -> bool {
        self.status.has_failed()
    }

    /// Waits until the volume has failed. Returns why.
    pub async fn failed(&self) -> Error {
        self.status.failed().await
    }

    /// Reads a range; the result is its bytes in consecutive pieces. A task of its own fetches them from peers, so many
    /// reads use all threads.
    pub async fn read(&self, offset: u64, length: u32) -> Result<Vec<Bytes>, Error> {
        let pages = match self.locate(offset, length).await? {
            Located::Loaded(pages) => pages,
            stored => tokio::spawn(stored.pages()).await.map_err(|_| Error::Closed)??,
        };
        Ok(trim_to(&pages, offset, length).map(Content::into_bytes).collect())
    }

    /// Reads a range; the result says where it has holes. The future does the work itself, which is cheaper for small
    /// reads. Poll it or drop it: it keeps blocks from being deleted.
    pub async fn read_sparse(&self, offset: u64, length: u32) -> Result<Vec<Content>, Error> {
        let pages = self.locate(offset, length).await?.pages().await?;
        Ok(trim_to(&pages, offset, length).collect())
    }

    async fn locate(&self, offset: u64, length: u32) -> Result<Located, Error> {
        self.check(offset, u64::from(length))?;
        self.check_lock().await?;
        let (page, count) = pages_of(offset, length);
        self.request(|reply| Request::Read { page, count, reply }).await
    }

    /// Waits until it is certain that no other client of a shared volume has newer content. Without a valid lease, the
    /// peers confirm that, so reads continue while the metadata has no majority.
    async fn check_lock(&self) -> Result<(), Error> {
        while self.lease.as_ref().is_some_and(|lease| !lease.is_valid() || self.has_failed()) {
            if self.request(|reply| Request::CheckFences { reply }).await? {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        Ok(())
    }

    /// Writes a range. It is durable after the next [`flush`](Self::flush), or on return with
    /// `fua`. Later requests may overtake a write of more than 2 MiB while it is being compressed.
    pub async fn write(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), Error> {
        self.check(offset, data.len() as u64)?;
        let is_aligned = (offset | data.len() as u64).is_multiple_of(PAGE.into());
        // Like a flush, a write with FUA does not wait for compression.
        let compressor = (!fua).then(|| self.status.compressor());
        let data = match is_aligned && !self.is_encrypted {
            true => WriteData::prepared(data, compressor).await,
            false => data.into(),
        };
        self.request(|reply| Request::Write { offset, data, fua, reply }).await
    }

    /// Waits until the buffer has room for a large write, and reserves it until the result is dropped. The write must
    /// begin right away. Small writes need not call this, so they do not wait behind large ones.
    pub async fn room_for(&self, length: usize) -> Option<SemaphorePermit<'_>> {
        tokio::select! {
            room = self.status.room_for(length) => room,
            () = self.requests.closed() => None,
        }
    }

    /// Returns when every write that was acknowledged before is durable.
    pub async fn flush(&self) -> Result<(), Error> {
        if self.is_snapshot() {
            return Ok(());
        }
        self.request(|reply| Request::Flush { reply }).await
    }

    /// Frees the whole pages of the range, which then read as zeros. Partial pages at its ends are
    /// not changed.
    pub async fn trim(&self, offset: u64, length: u64, fua: bool) -> Result<(), Error> {
        self.check(offset, length)?;
        let page = u64::from(PAGE);
        self.zero(offset.div_ceil(page), (offset + length) / page, fua).await
    }

    /// Makes the range read as zeros.
    pub async fn write_zeroes(&self, offset: u64, length: u64, fua: bool) -> Result<(), Error> {
        self.check(offset, length)?;
        let page = u64::from(PAGE);
        let end = offset + length;
        let first = offset.div_ceil(page);
        let last = end / page;
        if first > last {
            // The range lies within one page.
            return self.write(offset, zeroes(length), fua).await;
        }
        let head = first * page - offset;
        let tail = end - last * page;
        if head > 0 {
            self.write(offset, zeroes(head), fua).await?;
        }
        if tail > 0 {
            self.write(last * page, zeroes(tail), fua).await?;
        }
        self.zero(first, last, fua).await
    }

    /// Which parts of the range are mapped: lengths in bytes that add up to `length`.
    pub async fn mapped(&self, offset: u64, length: u32) -> Result<Vec<(u32, bool)>, Error> {
        self.check(offset, u64::from(length))?;
        self.check_lock().await?;
        let (page, count) = pages_of(offset, length);
        let runs = self.request(|reply| Request::Mapped { page, count, reply }).await?;
        let mut skip = (offset % u64::from(PAGE)) as u32;
        let mut left = length;
        let cut = runs.into_iter().map(|(pages, mapped)| {
            let bytes = (pages * PAGE - skip).min(left);
            skip = 0;
            left -= bytes;
            (bytes, mapped)
        });
        Ok(cut.filter(|(bytes, _)| *bytes > 0).collect())
    }

    /// Where data may begin again from `offset` on; `u64::MAX` if nowhere. Everything before is a hole. This finds
    /// holes of several GiB, and costs the same for any size.
    pub async fn skip_holes(&self, offset: u64) -> Result<u64, Error> {
        let page = offset / u64::from(PAGE);
        let next = self.request(|reply| Request::SkipHoles { page, reply }).await?;
        Ok(next.map_or(u64::MAX, |page| offset.max(page * u64::from(PAGE))))
    }

    /// Statistics of the volume.
    pub async fn info(&self) -> Result<Info, Error> {
        self.request(|reply| Request::Info { reply }).await
    }

    /// Stores the map, so that a recovery does not need the log before it.
    pub async fn checkpoint(&self) -> Result<(), Error> {
        self.request(|reply| Request::Checkpoint { reply }).await
    }

    /// Takes a snapshot of everything that was written so far. `created_ms` is the time in
    /// milliseconds since 1970, for display.
    ///
    /// # Errors
    /// [`Error::Refused`] if the name exists or is not valid.
    pub async fn snapshot(&self, name: &str, created_ms: u64) -> Result<SnapshotId, Error> {
        let name = name.to_owned();
        self.request(|reply| {
            let requester = Requester::Handle(reply);
            Request::Snapshot(NewSnapshot { name, created_ms, requester, is_of_group: false })
        })
        .await
    }

    /// Changes the size. With `discard`, shrinking deletes data beyond the new size.
    ///
    /// # Errors
    /// [`Error::HoldsData`] if there is data beyond the new size and `discard` is not set.
    pub async fn resize(&self, size: u64, discard: bool) -> Result<(), Error> {
        self.request(|reply| {
            let requester = Requester::Handle(reply);
            Request::Resize { size, discard, requester }
        })
        .await
    }

    /// Copies the data that a clone still shares with its parent, so that it no longer depends on
    /// it.
    pub async fn flatten(&self) -> Result<(), Error> {
        self.request(|reply| Request::Flatten { requester: Requester::Handle(reply) }).await
    }

    /// Waits until the space that can be freed now is freed, for example that of deleted snapshots.
    /// Returns whether nothing is left to free.
    pub async fn reclaim(&self) -> Result<bool, Error> {
        self.request(|reply| Request::Reclaim { reply }).await
    }

    /// Where the pages of a range are stored. The range may exceed the volume.
    pub(crate) async fn places(
        &self,
        offset: u64,
        length: u32,
    ) -> Result<Vec<(u32, Option<StoredRun>)>, Error> {
        let (page, count) = pages_of(offset, length);
        self.request(|reply| Request::Places { page, count, reply }).await
    }

    pub(crate) async fn cluster(&self) -> Result<Box<Cluster>, Error> {
        self.request(|reply| Request::Cluster { reply }).await
    }

    /// Where the leaves of the map are stored that cover a range; `None` for changed ones.
    pub(crate) async fn leaves(
        &self,
        offset: u64,
        length: u32,
    ) -> Result<Vec<Option<LeafPlace>>, Error> {
        let (page, count) = pages_of(offset, length);
        self.request(|reply| Request::Leaves { page, count, reply }).await
    }

    /// Stores everything and frees the lock. All later requests fail.
    pub async fn close(&self) -> Result<(), Error> {
        self.request(|reply| Request::Close { reply }).await
    }

    /// Zeroes pages `first..last` in requests of at most 2^31 pages.
    async fn zero(&self, first: u64, last: u64, fua: bool) -> Result<(), Error> {
        let mut page = first;
        while page < last {
            let count = (last - page).min(1 << 31) as u32;
            self.request(|reply| Request::Zero { page, count, fua, reply }).await?;
            page += u64::from(count);
        }
        Ok(())
    }

    fn check(&self, offset: u64, length: u64) -> Result<(), Error> {
        let end = offset.saturating_add(length);
        let size = self.size();
        if end > size {
            return Err(Error::OutOfRange { offset, end, size });
        }
        Ok(())
    }

    async fn request<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, Error>>) -> Request,
    ) -> Result<T, Error> {
        let (reply, answer) = oneshot::channel();
        if self.requests.send(request(reply)).await.is_err() {
            // A bug is the only thing that ends the writer before the volume is closed.
            let error = self.status.unanswered();
            return Err(if let Error::Bug { .. } = error { error } else { Error::Closed });
        }
        answer.await.unwrap_or_else(|_| Err(self.status.unanswered()))
    }
}

fn zeroes(length: u64) -> Bytes {
    BytesMut::zeroed(length as usize).freeze()
}

#[cfg(test)]
mod pool;
#[cfg(test)]
pub(crate) mod tests;
