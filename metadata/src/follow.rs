//! Follows the metadata for the lifetime of a process: lists it, watches it, and starts again when
//! a watch is interrupted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_stream::stream;
use futures::StreamExt;
use futures::stream::BoxStream;

use crate::{Error, EventKind, MetadataService, Revision, WatchItem};

/// The first pause after a failure; it doubles, up to the last.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
const PAUSE_LAST: Duration = Duration::from_secs(1);

/// Follows objects of these kinds (all kinds if empty). The stream never ends, and begins with lists of
/// all objects. An error says that the service does not answer and is tried again, or that changes were
/// missed ([`Error::Compacted`]), so that lists follow.
pub fn follow(
    service: Arc<dyn MetadataService>,
    kinds: Vec<EventKind>,
) -> BoxStream<'static, Result<WatchItem, Error>> {
    follow_from(service, kinds, None)
}

/// As [`follow`], but starts with the changes after `from`, without lists.
pub fn follow_from(
    service: Arc<dyn MetadataService>,
    kinds: Vec<EventKind>,
    mut from: Option<Revision>,
) -> BoxStream<'static, Result<WatchItem, Error>> {
    stream! {
        let mut pause = PAUSE_FIRST;
        let distinct = kinds.iter().collect::<BTreeSet<_>>().len();
        let wanted = if distinct == 0 { EventKind::ALL.len() } else { distinct };
        loop {
            let mut items = match from {
                Some(from) => service.watch(from, kinds.clone()),
                None => service.list_and_watch(kinds.clone()),
            };
            let mut listed = 0;
            while let Some(mut item) = items.next().await {
                match &mut item {
                    Ok(WatchItem::Listed(answer)) => {
                        listed += 1;
                        if listed == wanted {
                            from = Some(answer.revision());
                        }
                    }
                    Ok(WatchItem::Events { revision, .. } | WatchItem::Progress(revision)) => {
                        // This member may be behind the one that was watched before.
                        *revision = from.map_or(*revision, |from| from.max(*revision));
                        from = Some(*revision);
                        pause = PAUSE_FIRST;
                    }
                    Err(Error::Compacted { .. }) => from = None,
                    Err(_) => {}
                }
                let has_failed = item.is_err();
                yield item;
                if has_failed {
                    break;
                }
            }
            wait(&mut pause).await;
        }
    }
    .boxed()
}

/// Without jitter: the client adds it to its attempts, and a simulation must be deterministic.
async fn wait(pause: &mut Duration) {
    tokio::time::sleep(*pause).await;
    *pause = (*pause * 2).min(PAUSE_LAST);
}
