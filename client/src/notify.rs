//! Notifications: who is told when a problem begins or ends. Daemons send them, and [`delivery`] decides what and when.

mod channel;
pub mod delivery;
mod format;
mod message;
mod news;
pub mod outbox;
mod pending;
mod webhook;

use std::time::Duration;

use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::Serialize;
use torus_backup::{Row, Value, insert};
use torus_metadata::{FeatureLevel, Table};

pub use self::channel::{Channel, ChannelOptions, Extras, NewChannel, Undelivered};
use self::delivery::{DeliveryState, News};
pub use self::message::Message;
use self::outbox::Setback;
use crate::cluster::{Cluster, wait_for};
use crate::declare::record;
use crate::metadata::Metadata;
use crate::name::shown;
use crate::peer_name::PeerName;
use crate::status::group::Group;
use crate::{Code, Failure, checks};

const RECEIVERS_MAX: usize = 16;
/// The messages that are remembered for each.
const SENT_MAX: usize = 10;
/// Another message may be on its way before a test message.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Who gets notifications. Its [`Channel`] is a secret.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub struct Receiver {
    /// The channel, without what is secret.
    #[n(0)]
    pub description: String,
    /// How long a problem must last, or be over, to count.
    #[n(1)]
    pub after_ms: u64,
    #[n(2)]
    pub ledger: DeliveryState,
    /// Why the last message was not delivered.
    #[n(3)]
    pub failure: Option<String>,
    #[n(4)]
    pub delivered_ms: Option<u64>,
    /// The address of the daemon that is to send a test message.
    #[n(5)]
    pub tester: Option<String>,
    /// After a restore of the metadata, as its backups have no secrets.
    #[n(6)]
    #[cbor(default)]
    pub lacks_secret: bool,
    #[n(7)]
    pub relay: Option<Relay>,
    /// The last messages, the oldest first.
    #[n(8)]
    #[cbor(default)]
    pub sent: Vec<Sent>,
}

/// A message that was delivered.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, JsonSchema)]
pub struct Sent {
    #[n(0)]
    pub at_ms: u64,
    #[n(1)]
    pub headline: String,
}

impl Receiver {
    /// A second call with the same messages changes nothing.
    pub fn remember(&mut self, sent: &[Sent]) {
        self.sent.retain(|it| !sent.contains(it));
        self.sent.extend_from_slice(sent);
        self.sent.drain(..self.sent.len().saturating_sub(SENT_MAX));
    }
}

/// A message that the leader could not deliver, and that another peer tries.
#[derive(Clone, Debug, Encode, Decode)]
pub enum Relay {
    #[n(0)]
    Asked {
        #[n(0)]
        peer: String,
        #[n(1)]
        news: News,
    },
    #[n(1)]
    Taken,
    #[n(2)]
    Done {
        #[n(0)]
        delivered_ms: Option<u64>,
        /// Older versions do not say it.
        #[n(1)]
        setback: Option<Setback>,
    },
}

impl Value for Receiver {
    const TABLE: Table = Table::Receivers;
}

record! {
    pub fn record(row: &Row<Receiver>) -> ReceiverRecord {
        name: String = row.key.clone(),
        channel: String = row.value.description.clone(),
        after_ms: u64 = row.value.after_ms,
        delivered_ms: Option<u64> = row.value.delivered_ms,
        error: Option<String> = row.value.failure.clone(),
        sent: Vec<Sent> = row.value.sent.clone(),
    }
}

pub async fn list(cluster: &Cluster) -> Result<Vec<Row<Receiver>>, Failure> {
    cluster.require(FeatureLevel::NOTIFICATIONS).await?;
    Ok(cluster.tables().await?.all().await?)
}

/// There are none in an old cluster, and clients see none.
pub(crate) async fn visible(cluster: &Cluster) -> Result<Vec<Row<Receiver>>, Failure> {
    match list(cluster).await {
        Err(failure) if matches!(failure.code(), Code::UpgradeNeeded | Code::Forbidden) => {
            Ok(Vec::new())
        }
        listed => listed,
    }
}

pub async fn add(
    cluster: &Cluster,
    name: &str,
    channel: &Channel,
    after: Duration,
) -> Result<(), Failure> {
    checks::volume_name(name).map_err(|_| {
        Failure::usage("the name of a receiver consists of letters, digits, '.', '_' and '-'")
    })?;
    if matches!(channel, Channel::Extended(..)) {
        cluster.require(FeatureLevel::ALERTING).await?;
    }
    if find(cluster, name).await.is_ok_and(|it| it.value.lacks_secret) {
        remove(cluster, name).await?;
    }
    let all = list(cluster).await?;
    if all.iter().any(|it| it.key == name) {
        return Err(Failure::new(Code::AlreadyExists, format!("receiver {name} already exists"))
            .with_hint("to change it, remove it and add it again"));
    }
    if all.len() >= RECEIVERS_MAX {
        return Err(Failure::usage(format!(
            "a cluster can have {RECEIVERS_MAX} receivers; one can have several addresses for mail"
        )));
    }
    let after_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
    let receiver = Receiver { description: channel.to_string(), after_ms, ..Receiver::default() };
    cluster
        .tables()
        .await?
        .commit(vec![insert(name, &receiver), insert(&Channel::key(name), channel)])
        .await?;
    Ok(())
}

/// Tests a receiver that was just added, and removes it if that fails.
pub async fn test_new(cluster: &Cluster, name: &str) -> Result<(), Failure> {
    let Err(failure) = test(cluster, name, None).await else { return Ok(()) };
    remove(cluster, name).await?;
    Err(failure.context("the receiver was not added").with_hint("correct that, or add --no-test"))
}

/// Its secret goes with it.
pub async fn remove(cluster: &Cluster, name: &str) -> Result<(), Failure> {
    let row = find(cluster, name).await?;
    cluster.tables().await?.commit(vec![row.delete()]).await?;
    Ok(())
}

/// Has a peer send a test message, by default the leader. Returns its address.
pub async fn test(
    cluster: &Cluster,
    name: &str,
    from: Option<&PeerName>,
) -> Result<String, Failure> {
    find(cluster, name).await?;
    let sender = match from {
        Some(peer) => Metadata::without_volumes(cluster).await?.find(peer)?.address,
        None => Group::read(cluster).await?.leader,
    };
    let silent =
        |what: String| Failure::new(Code::Unavailable, what).with_hint("see 'torusctl status'");
    let sender = sender.ok_or_else(|| silent("no host can send it now".to_owned()))?;
    cluster
        .tables()
        .await?
        .update(name, |it: &mut Receiver| it.tester = Some(sender.clone()))
        .await?;
    let tested =
        async || Ok(Some(find(cluster, name).await?.value).filter(|it| it.tester.is_none()));
    let receiver = wait_for(TEST_TIMEOUT, tested)
        .await?
        .ok_or_else(|| silent(format!("the daemon at {sender} does not answer")))?;
    receiver.failure.map_or(Ok(sender), |why| Err(Failure::failed(why)))
}

pub async fn find(cluster: &Cluster, name: &str) -> Result<Row<Receiver>, Failure> {
    list(cluster).await?.into_iter().find(|it| it.key == name).ok_or_else(|| {
        Failure::new(Code::NotFound, format!("there is no receiver {}", shown(name)))
            .with_hint("see 'torusctl notify list'")
    })
}

// Its name in earlier releases.
#[doc(hidden)]
pub use self::delivery as ledger;
