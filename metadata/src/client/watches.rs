//! Watches of a member.

use std::pin::pin;
use std::time::Duration;

use async_stream::{stream, try_stream};
use futures::{Stream, StreamExt};
use tonic::Status;

use super::{Client, WATCH_TIMEOUT};
use crate::model::Revision;
use crate::rpc::{WatchReply, WatchRequest, call_failed, metadata_stub};
use crate::service::error::Error;
use crate::service::{Filter, WatchItem};

/// Watches the first member that answers, until that is interrupted. Then the next watch starts with another member.
///
/// How far back a member's history goes depends on when it was started. So `Compacted` is returned
/// only if no member that answers has the requested changes.
pub(super) fn watch(
    client: Client,
    from: Option<Revision>,
    filter: Filter,
) -> impl Stream<Item = Result<WatchItem, Error>> + Send {
    stream! {
        let order = client.contacts(|contacts| contacts.watch_order());
        let mut all_compacted: Option<Revision> = None;
        let mut failure = Error::Unavailable { tried: String::new(), source: None };
        for address in order {
            // There is already a result, so an unresponsive member should not delay it for long.
            let timeout = if all_compacted.is_some() { WATCH_TIMEOUT / 2 } else { WATCH_TIMEOUT };
            let mut items = pin!(watch_at(&client, address.clone(), from, filter.clone(), timeout));
            let mut has_started = false;
            while let Some(item) = items.next().await {
                client.contacts(|contacts| contacts.watched = item.is_ok().then(|| address.clone()));
                match item {
                    Ok(item) => {
                        has_started = true;
                        yield Ok(item);
                    }
                    Err(Error::Compacted { compacted }) if !has_started => {
                        let oldest = all_compacted.map_or(compacted, |it| it.min(compacted));
                        all_compacted = Some(oldest);
                    }
                    // An unreachable member might have the changes, but may never come back.
                    Err(_) if !has_started && all_compacted.is_some() => {}
                    Err(error @ Error::Unavailable { .. }) if !has_started => failure = error,
                    Err(error) => {
                        yield Err(error);
                        return;
                    }
                }
            }
        }
        yield Err(all_compacted.map_or(failure, |compacted| Error::Compacted { compacted }));
    }
}

/// Watches the member at `address`. `timeout` is for its first message. Ends with an error.
fn watch_at(
    client: &Client,
    address: String,
    from: Option<Revision>,
    filter: Filter,
    mut timeout: Duration,
) -> impl Stream<Item = Result<WatchItem, Error>> + Send {
    try_stream! {
        let mut replies = open(client, &address, from, filter, timeout).await?;
        loop {
            let WatchReply { item, members } = match tokio::time::timeout(timeout, replies.message()).await {
                Ok(Ok(Some(reply))) => reply,
                Ok(Err(status)) => Err(unavailable(address.clone(), status))?,
                Ok(Ok(None)) | Err(_) => {
                    Err(Error::Unavailable { tried: address.clone(), source: None })?
                }
            };
            client.contacts(|contacts| contacts.learn(members));
            timeout = WATCH_TIMEOUT;
            yield item.map_err(|failure| failure.at(&address))?;
        }
    }
}

async fn open(
    client: &Client,
    address: &str,
    from: Option<Revision>,
    filter: Filter,
    timeout: Duration,
) -> Result<tonic::Streaming<WatchReply>, Error> {
    let unknown = Error::Protocol { what: "the address of a member" };
    let channel = client.contacts(|contacts| contacts.channel(address)).map_err(|_| unknown)?;
    let mut member = metadata_stub(channel);
    let request = WatchRequest { from, kinds: filter.kinds, volumes: filter.volumes };
    match tokio::time::timeout(timeout, member.watch(request)).await {
        Ok(Ok(replies)) => Ok(replies.into_inner()),
        Ok(Err(status)) => Err(unavailable(address.to_owned(), status)),
        Err(_) => Err(Error::Unavailable { tried: address.to_owned(), source: None }),
    }
}

fn unavailable(tried: String, status: Status) -> Error {
    Error::Unavailable { tried, source: Some(call_failed(status)) }
}
