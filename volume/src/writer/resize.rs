//! Resizes a volume while it is in use.

use tokio::sync::oneshot;
use torus_metadata_core::{Command, Revision};

use super::{Event, Writer};
use crate::Error;
use crate::record::PAGE;
use crate::request::Requester;

/// The resize in progress.
#[derive(Default)]
pub(super) struct Resizing {
    /// The size before it, in bytes.
    former: Option<u64>,
    /// The new size, while data beyond it is being searched for.
    pub(super) shrinking: Option<(u64, Requester<()>)>,
    /// Revision at which this writer last committed the size. Older metadata has an outdated size.
    changed_at: Revision,
}

impl Writer {
    /// The size without a resize in progress, which may still be refused.
    pub(super) fn committed_size(&self) -> u64 {
        self.tasks.resizing.former.unwrap_or(self.status.size())
    }

    /// Other clients can grow the volume. Metadata from before the last resize here is ignored.
    pub(super) fn follow_size(&self, revision: Revision, size: u64) {
        let Resizing { former, changed_at, .. } = self.tasks.resizing;
        let is_newer = changed_at < revision && former.is_none() && !self.are_writes_paused();
        if is_newer && size > self.status.size() {
            tracing::info!(volume = %self.cluster.identity.volume, size, "the volume grew");
            self.status.set_size(size);
        }
    }

    /// Starts a resize. When shrinking, requests beyond the new size are refused from now on.
    pub(super) fn begin_resize(&mut self, size: u64, discard: bool, requester: Requester<()>) {
        if self.tasks.resizing.former.is_some() {
            return self.answer(requester, Err(Error::Busy));
        }
        let former = self.status.size();
        self.tasks.resizing.former = Some(former);
        if size >= former {
            return self.commit_size(size, requester, None);
        }
        self.status.set_size(size);
        if !discard {
            self.tasks.resizing.shrinking = Some((size, requester));
            return;
        }
        // The size is committed when the zeroes are durable.
        let (mut page, end) = (size.div_ceil(PAGE.into()), former.div_ceil(PAGE.into()));
        self.stamp();
        while page < end {
            let count = (end - page).min(1 << 31) as u32;
            self.buffer.zero(page, count);
            page += u64::from(count);
        }
        let (reply, discarded) = oneshot::channel();
        self.buffer.flush(reply);
        self.commit_size(size, requester, Some(discarded));
    }

    /// Searches for data beyond the new size when the map is loaded far enough.
    pub(super) fn continue_shrink(&mut self) {
        let Some((size, _)) = self.tasks.resizing.shrinking else { return };
        let first = size.div_ceil(PAGE.into());
        let pending = self.buffer.writes.first_from(first);
        let Ok(mapped) = self.map.first_mapped(first) else { return };
        let Some((size, requester)) = self.tasks.resizing.shrinking.take() else { return };
        match pending.into_iter().chain(mapped).min() {
            None => self.commit_size(size, requester, None),
            Some(page) => {
                let error = Error::HoldsData { offset: page * u64::from(PAGE) };
                self.end_resize(requester, Err(error));
            }
        }
    }

    fn commit_size(
        &mut self,
        size: u64,
        requester: Requester<()>,
        discarded: Option<oneshot::Receiver<Result<(), Error>>>,
    ) {
        let (volume, epoch) = (self.cluster.identity.volume, Some(self.cluster.identity.epoch));
        let request = requester.in_metadata();
        let command = Command::ResizeVolume { volume, epoch, size, request };
        let (cluster, status) = (self.cluster.clone(), self.status.clone());
        let committed = async move {
            if let Some(discarded) = discarded {
                discarded.await.unwrap_or_else(|_| Err(status.unanswered()))?;
            }
            Ok((size, cluster.execute(command).await?.revision))
        };
        self.start(committed, |result| Event::Resized(requester, result));
    }

    pub(super) fn end_resize(
        &mut self,
        requester: Requester<()>,
        result: Result<(u64, Revision), Error>,
    ) {
        let former = self.tasks.resizing.former.take();
        match &result {
            Ok((size, revision)) => {
                self.status.set_size(*size);
                self.tasks.resizing.changed_at = *revision;
            }
            Err(_) => former.into_iter().for_each(|size| self.status.set_size(size)),
        }
        self.answer(requester, result.map(drop));
    }
}
