//! Resizes a volume while it is in use.

use tokio::sync::oneshot;
use torus_metadata_core::{Command, Revision};

use super::context::Context;
use super::event::Event;
use super::flush::Buffer;
use crate::Error;
use crate::overlay::Overlay;
use crate::record::PAGE;
use crate::request::Requester;

/// The resize in progress.
#[derive(Default)]
pub(super) struct Resizing {
    /// The size before it, in bytes.
    former: Option<u64>,
    /// The new size, while data beyond it is being searched for.
    shrinking: Option<(u64, Requester<()>)>,
    /// Revision at which this writer last committed the size. Older metadata has an outdated size.
    changed_at: Revision,
}

impl Resizing {
    pub(super) fn is_shrinking(&self) -> bool {
        self.shrinking.is_some()
    }

    pub(super) fn stop(&mut self) {
        self.shrinking = None;
    }

    /// The size without a resize in progress, which may still be refused.
    pub(super) fn committed_size(&self, cx: &Context) -> u64 {
        self.former.unwrap_or(cx.status.size())
    }

    /// Other clients can grow the volume. Metadata from before the last resize here is ignored.
    pub(super) fn follow_size(&self, cx: &Context, revision: Revision, size: u64) {
        let is_newer = self.changed_at < revision && self.former.is_none();
        if is_newer && size > cx.status.size() {
            tracing::info!(volume = %cx.volume(), size, "the volume grew");
            cx.status.set_size(size);
        }
    }

    /// Starts a resize. When shrinking, requests beyond the new size are refused from now on.
    pub(super) fn begin(
        &mut self,
        cx: &Context,
        buffer: &mut Buffer,
        size: u64,
        discard: bool,
        requester: Requester<()>,
    ) {
        if self.former.is_some() {
            return cx.answer(requester, Err(Error::Busy));
        }
        let former = cx.status.size();
        self.former = Some(former);
        if size >= former {
            return commit_size(cx, size, requester, None);
        }
        cx.status.set_size(size);
        if !discard {
            self.shrinking = Some((size, requester));
            return;
        }
        // The size is committed when the zeroes are durable.
        let mut page = size.div_ceil(PAGE.into());
        let end = former.div_ceil(PAGE.into());
        buffer.stamp(cx, former);
        while page < end {
            let count = (end - page).min(1 << 31) as u32;
            buffer.zero(page, count);
            page += u64::from(count);
        }
        let (reply, discarded) = oneshot::channel();
        buffer.flush(reply);
        commit_size(cx, size, requester, Some(discarded));
    }

    /// Searches for data beyond the new size when the map is loaded far enough.
    pub(super) fn continue_shrink(&mut self, cx: &mut Context, writes: &Overlay) {
        let Some((size, _)) = self.shrinking else { return };
        let first = size.div_ceil(PAGE.into());
        let pending = writes.first_from(first);
        let Ok(mapped) = cx.map.first_mapped(first) else { return };
        let Some((size, requester)) = self.shrinking.take() else { return };
        match pending.into_iter().chain(mapped).min() {
            None => commit_size(cx, size, requester, None),
            Some(page) => {
                let error = Error::HoldsData { offset: page * u64::from(PAGE) };
                self.end(cx, requester, Err(error));
            }
        }
    }

    pub(super) fn end(
        &mut self,
        cx: &Context,
        requester: Requester<()>,
        result: Result<(u64, Revision), Error>,
    ) {
        let former = self.former.take();
        match &result {
            Ok((size, revision)) => {
                cx.status.set_size(*size);
                self.changed_at = *revision;
            }
            Err(_) => former.into_iter().for_each(|size| cx.status.set_size(size)),
        }
        cx.answer(requester, result.map(drop));
    }
}

fn commit_size(
    cx: &Context,
    size: u64,
    requester: Requester<()>,
    discarded: Option<oneshot::Receiver<Result<(), Error>>>,
) {
    let request = requester.in_metadata();
    let command =
        Command::ResizeVolume { volume: cx.volume(), epoch: Some(cx.epoch()), size, request };
    let cluster = cx.cluster.clone();
    let status = cx.status.clone();
    let committed = async move {
        if let Some(discarded) = discarded {
            discarded.await.unwrap_or_else(|_| Err(status.unanswered()))?;
        }
        Ok((size, cluster.execute(command).await?.revision))
    };
    cx.operations.start(committed, |result| Event::Resized(requester, result));
}
