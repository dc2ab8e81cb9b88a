//! One user of an open volume or snapshot, and its requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join3;
use torus_blockstore::VolumeId;
use torus_metadata_core::Operation;
use torus_volume::{Change, Content, Error, PAGE, Volume, changes};

use crate::gate::Gate;
use crate::position::Position;
use crate::reopening::ReopeningVolume;
use crate::slots::Slot;
use crate::zeroes::{ZEROES, zero_ends};

/// Writes of up to this many bytes are copied.
const COPIED: usize = 32 << 10;

/// Larger writes wait outside of the volume while it has much to store. So a database need not wait behind a backup.
const LARGE: usize = 64 << 10;

/// The most bytes that one map describes: a quarter of a million pages. Only a hole can be longer.
const MAPPED_MAX: u32 = 1 << 30;

/// How often to look whether the writer has learnt of a new size.
const GROWTH_INTERVAL: Duration = Duration::from_millis(20);

/// One user of an open volume or snapshot. Requests can run concurrently, and keep the order in which they are first
/// polled. They wait for the limits of the volume, are counted, and are repeated if the volume has to be opened again.
pub struct Device {
    name: String,
    id: VolumeId,
    /// Bytes, when it was opened.
    first_size: u64,
    taken_ms: Option<u64>,
    volume: Arc<ReopeningVolume>,
    slot: Arc<Slot>,
    /// Whether writes wait while the cluster is full, in place of failing.
    pub waits_when_full: bool,
    is_connection: bool,
    is_released: AtomicBool,
    reports_lost_writes: bool,
    /// Its client may believe in writes that were lost, so all its requests fail.
    is_outdated: AtomicBool,
}

/// A range in a map of a device. The ranges of a map follow each other, and may end before the bytes that were asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// In bytes.
    pub length: u64,
    /// Whether the range is allocated, or has changed.
    pub is_set: bool,
}

impl Device {
    pub(crate) fn new(
        name: &str,
        volume: Arc<ReopeningVolume>,
        open: &Volume,
        slot: Arc<Slot>,
    ) -> Self {
        Self {
            name: name.to_owned(),
            id: open.id(),
            first_size: open.size(),
            taken_ms: open.taken_ms(),
            volume,
            slot,
            waits_when_full: false,
            is_connection: false,
            is_released: AtomicBool::new(false),
            reports_lost_writes: false,
            is_outdated: AtomicBool::new(false),
        }
    }

    /// The name that it was opened by.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The ID of the volume, also for a snapshot.
    pub fn id(&self) -> VolumeId {
        self.id
    }

    /// The present size in bytes.
    pub fn size(&self) -> u64 {
        self.volume.size().unwrap_or(self.first_size)
    }

    /// Waits until it is larger than `size`. Never ends for one that [is lost](Self::is_lost).
    pub async fn grown_beyond(&self, size: u64) {
        while self.size() <= size && !self.is_lost() {
            self.volume.gate.grown_beyond(size).await;
            tokio::time::sleep(GROWTH_INTERVAL).await;
        }
        if self.is_lost() {
            std::future::pending().await
        }
    }

    /// When the snapshot was taken, in milliseconds since 1970. `None` for a volume, which alone can be written.
    pub fn taken_ms(&self) -> Option<u64> {
        self.taken_ms
    }

    /// Whether all requests fail from now on, as when another client has used the volume.
    pub fn is_lost(&self) -> bool {
        self.is_outdated.load(Ordering::Relaxed) || self.volume.is_lost()
    }

    /// Waits until the volume is taken from this process, so that none of its users can go on.
    pub async fn taken(&self) {
        self.volume.taken().await;
    }

    /// Where the next process can [resume](crate::Devices::resume) it; `None` if its user is outdated.
    pub fn position(&self) -> Option<Position> {
        let tenure =
            self.volume.resume_state().filter(|_| !self.is_outdated.load(Ordering::Relaxed))?;
        Some(Position { volume: self.id, tenure })
    }

    /// See [`torus_volume::Volume::whole_since`].
    pub(crate) fn whole_since(&self) -> torus_blockstore::Epoch {
        self.volume.whole_since
    }

    /// Whether other hosts take turns with the volume.
    pub fn is_shared(&self) -> bool {
        self.volume.is_shared()
    }

    /// Whether the former process of this host has lost this shared volume with writes that it had acknowledged. Only the
    /// first caller among the users of the volume learns of it.
    pub fn take_lost_writes(&self) -> bool {
        self.volume.take_loss()
    }

    /// Makes all requests of this user fail from now on.
    pub fn outdate(&self) {
        self.is_outdated.store(true, Ordering::Relaxed);
    }

    /// For a front end that cannot tell its clients apart: the first such device that gets a request
    /// [takes the lost writes](Self::take_lost_writes), and is [outdated](Self::outdate) if there are any.
    pub fn report_lost_writes(&mut self) {
        self.reports_lost_writes = true;
    }

    /// Another user of the same open volume. Unlike [`Devices::open`](crate::Devices::open), this never opens it
    /// anew, which would show the content that another client has written meanwhile.
    pub async fn share(&self) -> Self {
        self.slot.held.lock().await.users += 1;
        Self {
            name: self.name.clone(),
            volume: Arc::clone(&self.volume),
            slot: Arc::clone(&self.slot),
            is_connection: false,
            is_released: AtomicBool::new(false),
            is_outdated: AtomicBool::new(self.is_outdated.load(Ordering::Relaxed)),
            ..*self
        }
    }

    /// Counts this user as the connection of a client, until it is released.
    pub fn count_as_connection(&mut self) {
        if let Some(meter) = &self.volume.gate.meter {
            meter.lock().connections += u64::from(!self.is_connection);
        }
        self.is_connection = true;
    }

    pub async fn read(&self, offset: u64, length: u32) -> Result<Vec<Content>, Error> {
        let read = |volume: Arc<Volume>| async move { volume.read_sparse(offset, length).await };
        self.gate()?.pass(Operation::Read, length.into(), || self.volume.call(read)).await
    }

    /// With `fua`, the write is durable when this returns; otherwise after the next flush.
    pub async fn write(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), Error> {
        // The volume keeps written data in memory for a while, and a small slice would keep the
        // whole receive buffer.
        let small = data.len() <= COPIED;
        let length = data.len() as u64;
        let data = if small { Bytes::copy_from_slice(&data) } else { data };
        let write = || self.store_sparse(offset, data, fua);
        self.gate()?.pass(Operation::Write, length, write).await
    }

    /// Makes the writes of all users of the volume durable.
    pub async fn flush(&self) -> Result<(), Error> {
        self.gate()?.pass(Operation::Flush, 0, || self.sync()).await
    }

    pub async fn trim(&self, offset: u64, length: u64, fua: bool) -> Result<(), Error> {
        let trim = |volume: Arc<Volume>| async move { volume.trim(offset, length, fua).await };
        self.gate()?.pass(Operation::Trim, length, || self.volume.call(trim)).await
    }

    /// With `no_hole`, the zeros use space.
    pub async fn write_zeroes(
        &self,
        offset: u64,
        length: u64,
        fua: bool,
        no_hole: bool,
    ) -> Result<(), Error> {
        let gate = self.gate()?;
        match no_hole {
            true => gate.pass(Operation::Write, length, || self.fill(offset, length, fua)).await,
            false => gate.pass(Operation::Trim, length, || self.zero(offset, length, fua)).await,
        }
    }

    /// Which parts of a range are allocated. The others read as zeros.
    pub async fn allocation(&self, offset: u64, length: u64) -> Result<Vec<Run>, Error> {
        if let Some(hole) = large_hole(&[self], offset, length).await? {
            return Ok(vec![hole]);
        }
        let map = |volume: Arc<Volume>| async move { volume.mapped(offset, mapped(length)).await };
        let runs = self.volume.call(map).await?;
        Ok(runs.into_iter().map(|(length, is_set)| Run { length: length.into(), is_set }).collect())
    }

    /// Which parts of a range have changed since `base`, an older snapshot of the same volume.
    pub async fn changes_since(
        &self,
        base: &Self,
        offset: u64,
        length: u64,
    ) -> Result<Vec<Run>, Error> {
        if let Some(hole) = large_hole(&[self, base], offset, length).await? {
            return Ok(vec![hole]);
        }
        let skipped = offset % u64::from(PAGE);
        let whole = mapped(length).saturating_add(u32::try_from(skipped).unwrap_or(0));
        let base = &base.volume.volume().ok_or(Error::Closed)?;
        let compare = |volume: Arc<Volume>| async move {
            changes(base, &volume, offset - skipped, whole).await
        };
        let mut changes = self.volume.call(compare).await?;
        if let Some((length, _)) = changes.first_mut() {
            *length -= skipped;
        }
        let run =
            |(length, change): (u64, Option<Change>)| Run { length, is_set: change.is_some() };
        Ok(changes.into_iter().map(run).collect())
    }

    /// Ends this use; the last user closes the volume. Further calls do nothing.
    pub async fn release(&self) -> Result<(), Error> {
        if self.is_released.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        if let Some(meter) = &self.volume.gate.meter {
            meter.lock().connections -= u64::from(self.is_connection);
        }
        let mut held = self.slot.held.lock().await;
        held.users -= 1;
        if held.users > 0 {
            return Ok(());
        }
        let Some(volume) = held.volume.take() else { return Ok(()) };
        let closed = volume.close().await;
        tracing::info!(volume = self.name, "closed");
        closed
    }

    fn gate(&self) -> Result<&Gate, Error> {
        if self.reports_lost_writes && self.take_lost_writes() {
            self.outdate();
        }
        if self.is_outdated.load(Ordering::Relaxed) {
            Err(Error::Closed)
        } else {
            Ok(&self.volume.gate)
        }
    }

    /// Waits for the pages that a change covers only in part, if they are still to come from outside of the cluster. The
    /// volume would hold up all later writes while it waits for them.
    async fn await_partial_pages(&self, offset: u64, length: u64) -> Result<(), Error> {
        for edge in [offset, offset + length] {
            if !edge.is_multiple_of(PAGE.into()) && self.volume.gate.is_filling() {
                let read =
                    |volume: Arc<Volume>| async move { volume.read_sparse(edge - 1, 1).await };
                Box::pin(self.volume.call(read)).await?;
            }
        }
        Ok(())
    }

    /// Writes data, and waits for space if that is wanted.
    async fn store(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), Error> {
        self.await_partial_pages(offset, data.len() as u64).await?;
        let attempt = || self.volume.call(|volume| write(volume, offset, data.clone(), fua));
        match self.waits_when_full {
            true => self.slot.space.wait(&self.name, attempt).await,
            false => attempt().await,
        }
    }

    /// Writes data. Zeros at its ends use no space.
    async fn store_sparse(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), Error> {
        let (head, tail) = zero_ends(offset, &data);
        match data.len() - head - tail {
            0 => self.zero(offset, data.len() as u64, fua).await,
            length if length == data.len() => self.store(offset, data, fua).await,
            length => {
                let start = offset + head as u64;
                let end = offset + (head + length) as u64;
                // The volume gets all three before the next request of the client.
                let parts = try_join3(
                    self.zero(offset, head as u64, fua),
                    self.store(start, data.slice(head..head + length), fua),
                    self.zero(end, tail as u64, fua),
                );
                parts.await.map(|_| ())
            }
        }
    }

    /// Writes zeros that use space.
    async fn fill(&self, offset: u64, length: u64, fua: bool) -> Result<(), Error> {
        let end = offset + length;
        for at in (offset..end).step_by(ZEROES.len()) {
            let part =
                usize::try_from(end - at).map_or(ZEROES.len(), |left| left.min(ZEROES.len()));
            self.store(at, Bytes::from_static(&ZEROES[..part]), false).await?;
        }
        if fua { self.sync().await } else { Ok(()) }
    }

    async fn sync(&self) -> Result<(), Error> {
        self.volume.call(|volume| async move { volume.flush().await }).await
    }

    async fn zero(&self, offset: u64, length: u64, fua: bool) -> Result<(), Error> {
        self.await_partial_pages(offset, length).await?;
        let zero =
            |volume: Arc<Volume>| async move { volume.write_zeroes(offset, length, fua).await };
        self.volume.call(zero).await
    }
}

async fn write(volume: Arc<Volume>, offset: u64, data: Bytes, fua: bool) -> Result<(), Error> {
    let _room = match data.len() > LARGE {
        true => Some(volume.room_for(data.len()).await),
        false => None,
    };
    volume.write(offset, data, fua).await
}

/// How many of `length` bytes a map describes.
fn mapped(length: u64) -> u32 {
    u32::try_from(length).map_or(MAPPED_MAX, |length| length.min(MAPPED_MAX))
}

/// A hole at `offset` that all these devices have, if it is longer than a map.
async fn large_hole(
    devices: &[&Device],
    offset: u64,
    mut length: u64,
) -> Result<Option<Run>, Error> {
    let skip = |volume: Arc<Volume>| async move { volume.skip_holes(offset).await };
    for device in devices {
        if length > MAPPED_MAX.into() {
            length = length.min(device.volume.call(skip).await? - offset);
        }
    }
    Ok((length > MAPPED_MAX.into()).then_some(Run { length, is_set: false }))
}
