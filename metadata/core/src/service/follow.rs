//! Follows the metadata for the lifetime of a process: lists it, watches it, and starts again when
//! a watch is interrupted.

use std::sync::Arc;
use std::time::Duration;

use async_stream::stream;
use futures::StreamExt;
use torus_base::Backoff;

use crate::model::Revision;
use crate::service::error::Error;
use crate::service::{Filter, MetadataService, Watch, WatchItem};

/// The pauses after a failure. Without jitter: the client adds it to its attempts, and a simulation must be deterministic.
const RETRY: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// Follows the changes after `from`, or begins with lists. The stream never ends. An error says that the service
/// does not answer and is tried again, or that changes were missed ([`Error::Compacted`]), so that lists follow.
pub fn follow(
    service: Arc<dyn MetadataService>,
    mut from: Option<Revision>,
    filter: Filter,
) -> Watch {
    stream! {
        let mut backoff = RETRY;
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
                        backoff.reset();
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
            tokio::time::sleep(backoff.pause()).await;
        }
    }
    .boxed()
}
