//! Streams the changes of a replica to a watch.
//!
//! A watch has no queue. It reads the history at its own pace, so it neither blocks the log nor
//! loses events. If it is too slow for the history, it gets an error.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio::time::MissedTickBehavior;

use crate::model::{Answer, EventKind, Revision};
use crate::replica::Replica;
use crate::rpc::{Failure, WatchItems};
use crate::service::{Filter, WatchItem};

/// How often an idle watch sends a progress mark.
const PROGRESS: Duration = Duration::from_secs(2);
/// Revisions that a watch copies at a time.
const BATCH: usize = 256;

/// The changes after `from`. Without `from`, lists of all objects and then the later changes.
/// Ends when `interrupted` resolves.
pub(crate) fn watch(
    replica: &Arc<Replica>,
    from: Option<Revision>,
    filter: Filter,
    interrupted: impl Future<Output = ()> + Send + 'static,
) -> WatchItems {
    watch_stream(Arc::clone(replica), from, filter, interrupted).boxed()
}

/// Lists the objects, at one revision.
fn list(replica: &Replica, filter: &Filter) -> (Vec<Answer>, Revision) {
    let state = &replica.read().state;
    let list = |kind: EventKind| match (kind, &filter.volumes) {
        (EventKind::Volume, Some(ids)) => {
            state.list(ids.iter().filter_map(|id| state.find_volume(*id)))
        }
        _ => state.answer(&kind.list()),
    };
    (filter.kinds().map(list).collect(), state.revision())
}

/// The next changes after `from`, which is moved past them. `None`: there are none.
fn advance(
    replica: &Replica,
    from: &mut Revision,
    filter: &Filter,
) -> Result<Option<Vec<WatchItem>>, Failure> {
    let history = &replica.read().history;
    let changes = history.after(*from).ok_or(Failure::Compacted(history.compacted()))?;
    let before = *from;
    let mut items = Vec::new();
    for (revision, events) in changes.take(BATCH) {
        let events: Vec<_> = events.iter().filter(|it| filter.matches(it)).cloned().collect();
        items.extend((!events.is_empty()).then_some(WatchItem::Events { revision, events }));
        *from = revision;
    }
    // Peers report how far they know the metadata, and `torusctl wait` waits for that.
    let is_behind =
        !matches!(items.last(), Some(WatchItem::Events { revision, .. }) if revision == from);
    if is_behind && filter.volumes.is_none() && filter.kinds.contains(&EventKind::Ring) {
        items.push(WatchItem::Progress(*from));
    }
    Ok((*from > before).then_some(items))
}

fn watch_stream(
    replica: Arc<Replica>,
    from: Option<Revision>,
    filter: Filter,
    interrupted: impl Future<Output = ()> + Send + 'static,
) -> impl Stream<Item = Result<WatchItem, Failure>> + Send {
    async_stream::try_stream! {
        let mut interrupted = Box::pin(interrupted);
        let mut progress = tokio::time::interval(PROGRESS);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut from = match from {
            Some(from) => from,
            None => {
                let (answers, revision) = list(&replica, &filter);
                for answer in answers {
                    yield WatchItem::Listed(answer);
                }
                revision
            }
        };
        loop {
            // Registered before reading, so that no change is missed.
            let changed = replica.changed();
            while let Some(items) = advance(&replica, &mut from, &filter)? {
                for item in items {
                    yield item;
                }
            }
            // Polled in a fixed order, which keeps simulated runs deterministic. The rarest event
            // comes first.
            let item = tokio::select! {
                biased;
                () = &mut interrupted => Err(Failure::Unavailable),
                // Everything up to `from` was sent, whatever has been applied since.
                _ = progress.tick() => Ok(WatchItem::Progress(from)),
                () = changed => continue,
            };
            yield item?;
        }
    }
}
