//! Who is told when a problem begins or ends.

use std::time::Duration;

use serde_json::{Value, json};
use torus_client::Failure;
use torus_client::notify::{self, NewChannel, ReceiverRecord};
use torus_metadata::Privilege::Viewer;

use crate::call::Call;
use crate::input::{Empty, Name, Peers, inputs};
use crate::operation::{Operation, Versioned, delete, get, post};
use crate::paging::{filters, lists};

/// As for `torusctl notify add`.
const AFTER_MS: u64 = 30_000;

pub(super) fn all() -> Vec<Operation> {
    vec![
        get("/receivers", "list_receivers", "List the receivers of notifications")
            .like("notify list")
            .needs(Viewer)
            .calls(list),
        post("/receivers", "add_receiver", "Add a receiver, if a test message reaches it")
            .like("notify add")
            .takes_secret()
            .calls(add),
        get("/receivers/{receiver}", "get_receiver", "Show a receiver").needs(Viewer).shows(show),
        delete("/receivers/{receiver}", "remove_receiver", "Remove a receiver")
            .like("notify remove")
            .calls(remove),
        post("/receivers/{receiver}/test", "test_receiver", "Send a test message")
            .like("notify test")
            .calls(test),
    ]
}

inputs! {
    struct OfReceiver {
        receiver: Name,
    }

    struct ReceiverCreation {
        name: Name,
        channel: NewChannel,
        /// How long a problem must last, or be over, before it is reported; by default, 30 s.
        after_ms: Option<u64>,
        /// Send no test message.
        #[serde(default)]
        no_test: bool,
    }

    struct TestMessage {
        /// The peer that sends it; by default, the leader.
        peer: Option<Peers>,
    }
}

filters! {
    struct Filter {}
}

lists! {
    Receivers { receivers: ReceiverRecord }
}

impl Versioned for ReceiverRecord {
    fn version(&self) -> Value {
        json!([self.name, self.channel, self.after_ms])
    }
}

async fn list(call: &Call, filter: Filter, _: Empty) -> Result<Receivers, Failure> {
    let rows = notify::list(&call.cluster).await?;
    Ok(filter.paging().cut(rows.iter().map(notify::record), |it| it.name.clone())?.into())
}

async fn show(call: &Call, path: OfReceiver, _: Empty) -> Result<ReceiverRecord, Failure> {
    Ok(notify::record(&notify::find(&call.cluster, &path.receiver.0).await?))
}

async fn add(call: &Call, _: Empty, body: ReceiverCreation) -> Result<ReceiverRecord, Failure> {
    let after = Duration::from_millis(body.after_ms.unwrap_or(AFTER_MS));
    notify::add(&call.cluster, &body.name.0, &body.channel.check()?, after).await?;
    if !body.no_test {
        notify::test_new(&call.cluster, &body.name.0).await?;
    }
    show(call, OfReceiver { receiver: body.name }, Empty {}).await
}

async fn remove(call: &Call, path: OfReceiver, _: Empty) -> Result<Empty, Failure> {
    notify::remove(&call.cluster, &path.receiver.0).await.map(|()| Empty {})
}

async fn test(call: &Call, path: OfReceiver, body: TestMessage) -> Result<ReceiverRecord, Failure> {
    let sender = body.peer.as_ref().map(Peers::name).transpose()?;
    notify::test(&call.cluster, &path.receiver.0, sender.as_ref()).await?;
    show(call, path, Empty {}).await
}
