//! The gRPC service for commands, queries and watches: its messages. `build.rs` lists the methods.

pub(crate) mod admin;
pub(crate) mod channel;
pub(crate) mod files;
pub(crate) mod link;
pub(crate) mod orders;
pub(crate) mod workers;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;
use torus_dial::Caller;

use self::link::Link;
use crate::model::{
    Activity, Answer, AuditEntry, Command, DryRun, EventKind, Force, HealthReports, Objection,
    Query, Refusal, Report, RequestId, Response, Revision, SessionId,
};
use crate::service::error::Error;
use crate::service::{Filter, WatchItem};

#[expect(
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    unreachable_pub,
    reason = "generated code"
)]
pub(crate) mod generated {
    include!(concat!(env!("OUT_DIR"), "/torus.Metadata.rs"));
    include!(concat!(env!("OUT_DIR"), "/torus.Admin.rs"));
    include!(concat!(env!("OUT_DIR"), "/torus.Orders.rs"));
}

pub(crate) use generated::metadata_client::MetadataClient as MetadataStub;
pub(crate) use generated::metadata_server::{Metadata, MetadataServer};

/// The largest message that is accepted. The list of all volumes is the largest one.
pub(crate) const MESSAGE_MAX: usize = 256 << 20;

/// The client of a member's metadata service.
pub(crate) fn metadata_stub(link: Link) -> MetadataStub<Link> {
    MetadataStub::new(link).max_decoding_message_size(MESSAGE_MAX)
}

/// A call to one member.
#[derive(Clone, Debug, Encode, Decode)]
#[expect(clippy::large_enum_variant, reason = "moved once a call")]
pub(crate) enum Call {
    /// Executes a command through the log. Only the leader can. Members add the entry for the audit trail, and the force
    /// that an older program has left out.
    #[n(0)]
    Execute(#[n(0)] RequestId, #[n(1)] Command, #[n(2)] Option<AuditEntry>, #[n(3)] Option<Force>),
    #[n(1)]
    Query(#[n(0)] Query, #[n(1)] Freshness),
    /// Keeps sessions open. Only the leader answers.
    #[n(2)]
    KeepAlive(
        #[n(0)] Vec<SessionId>,
        #[n(1)]
        #[cbor(default)]
        Vec<Report>,
    ),
    /// Only the leader answers, from feature level 6 on.
    #[n(3)]
    Activity,
    /// Only the leader answers, from feature level 10 on.
    #[n(4)]
    HealthReports,
    /// Asks for the objections to a change. With a force, the caller must have the right to make it. Only the leader
    /// answers, from feature level 11 on.
    #[n(5)]
    DryRun(#[n(0)] RequestId, #[n(1)] Box<DryRun>, #[n(2)] Option<Force>),
}

/// The result of a call.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Reply {
    #[n(0)]
    Response(#[n(0)] Response),
    #[n(1)]
    Answer(#[n(0)] Answer),
    /// Those of the sessions that have ended.
    #[n(2)]
    KeptAlive(#[n(0)] Vec<SessionId>),
    #[n(3)]
    Activity(#[n(0)] Activity),
    #[n(4)]
    HealthReports(#[n(0)] HealthReports),
    /// The admission check is still running, and goes on as long as the call is repeated.
    #[n(5)]
    Pending,
    /// Also those that a force would overrule.
    #[n(6)]
    Objections(#[n(0)] Result<Vec<Objection>, Refusal>),
}

/// Programs up to version 0.3.0 cannot decode an objection, but they show the message of this status.
pub(crate) fn for_older_program(refusal: &Refusal) -> Result<(), tonic::Status> {
    match refusal {
        Refusal::NotAdmitted(objection) => {
            Err(tonic::Status::permission_denied(objection.to_string()))
        }
        _ => Ok(()),
    }
}

/// How up to date a result must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub(crate) enum Freshness {
    /// It includes every command that was answered before the query.
    #[n(0)]
    Linearizable,
    /// The local state of the member, however old it is.
    #[n(1)]
    Stale,
}

/// The header with which a daemon says that it is [unavailable](Failure::Unavailable) because its metadata is damaged.
/// Older clients could not decode a new failure.
pub(crate) const DAMAGED: &str = "torus-damaged";

/// Why a member did not execute a call. Another member or another attempt may succeed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Failure {
    #[n(0)]
    NotLeader {
        #[n(0)]
        leader: Option<String>,
    },
    /// The member does not belong to a cluster.
    #[n(1)]
    NotInitialised,
    #[n(2)]
    Unavailable,
    /// The leader's disk is too full for commands.
    #[n(3)]
    NoSpace,
    /// Of a watch: changes up to this revision are no longer available.
    #[n(4)]
    Compacted(#[n(0)] Revision),
}

impl Failure {
    /// The error for a client of the member at `address`.
    pub(crate) fn at(self, address: &str) -> Error {
        match self {
            Self::NotInitialised => Error::NotInitialised { address: address.to_owned() },
            Self::Compacted(compacted) => Error::Compacted { compacted },
            Self::NotLeader { .. } | Self::Unavailable | Self::NoSpace => {
                Error::Unavailable { tried: address.to_owned(), source: None }
            }
        }
    }
}

#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct CallRequest {
    #[n(0)]
    pub(crate) call: Call,
    /// The client cannot reach the leader: another member passes the call on to it.
    #[n(1)]
    pub(crate) relay: bool,
}

#[derive(Debug, Encode, Decode)]
pub(crate) struct CallReply {
    #[n(0)]
    pub(crate) result: Result<Reply, Failure>,
    /// Addresses of the group's members.
    #[n(1)]
    pub(crate) members: Vec<String>,
    /// The time of the cluster, in microseconds since 1970. Older members do not say it.
    #[n(2)]
    pub(crate) time_micros: Option<u64>,
}

#[derive(Debug, Encode, Decode)]
pub(crate) struct WatchRequest {
    /// `None`: begin with lists of all objects of the kinds.
    #[n(0)]
    pub(crate) from: Option<Revision>,
    #[n(1)]
    pub(crate) kinds: Vec<EventKind>,
    #[n(2)]
    pub(crate) volumes: Option<BTreeSet<VolumeId>>,
}

#[derive(Debug, Encode, Decode)]
pub(crate) struct WatchReply {
    #[n(0)]
    pub(crate) item: Result<WatchItem, Failure>,
    /// Addresses of the group's members; only with lists and progress marks.
    #[n(1)]
    pub(crate) members: Vec<String>,
}

/// The items of a watch.
pub(crate) type WatchItems = BoxStream<'static, Result<WatchItem, Failure>>;

/// A single member, which makes one attempt per call. After a [`Failure`] another attempt or
/// another member may succeed.
pub(crate) trait Backend: Send + Sync + 'static {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Reply, Failure>>;

    /// The changes after `from`. Without `from`, lists of all objects and then the later changes.
    /// Ends with a failure.
    fn watch(&self, from: Option<Revision>, filter: Filter) -> WatchItems;
}

/// Who has made a call; `None` for a daemon.
pub(crate) fn caller<T>(request: &tonic::Request<T>) -> Option<Caller> {
    request.extensions().get::<Option<Caller>>().cloned().flatten()
}

/// A failed call. Displays only the innermost cause, because gRPC wraps it several times.
#[derive(Debug)]
struct CallFailed(tonic::Status);

impl std::error::Error for CallFailed {}

impl std::fmt::Display for CallFailed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match torus_base::causes(&self.0).skip(1).last() {
            Some(cause) => write!(f, "{cause}"),
            None => f.write_str(self.0.message()),
        }
    }
}

/// The source of an [`Error::Unavailable`].
pub(crate) fn call_failed(status: tonic::Status) -> Arc<dyn std::error::Error + Send + Sync> {
    Arc::new(CallFailed(status))
}
