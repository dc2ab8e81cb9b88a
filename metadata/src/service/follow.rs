//! Follows the metadata for the lifetime of a process: lists it, watches it, and starts again when
//! a watch is interrupted.

use std::sync::Arc;
use std::time::Duration;

use async_stream::stream;
use futures::StreamExt;

use crate::model::Revision;
use crate::service::error::Error;
use crate::service::{Filter, MetadataService, Watch, WatchItem};

/// The first pause after a failure; it doubles, up to the last.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
const PAUSE_LAST: Duration = Duration::from_secs(1);

/// Follows the changes after `from`, or begins with lists. The stream never ends. An error says that the service
/// does not answer and is tried again, or that changes were missed ([`Error::Compacted`]), so that lists follow.
pub fn follow(
    service: Arc<dyn MetadataService>,
    mut from: Option<Revision>,
    filter: Filter,
) -> Watch {
    stream! {
        let mut pause = PAUSE_FIRST;
        let wanted = filter.kinds().count();
        loop {
            let mut items = service.watch(from, filter.clone());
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
