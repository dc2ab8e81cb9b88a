//! The interface of the metadata service, a consistent store and lock server.

pub mod error;
pub mod follow;
pub mod queries;
pub(crate) mod view;

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use minicbor::{Decode, Encode};
use torus_blockstore::VolumeId;

use self::error::Error;
use crate::model::{
    Answer, Applied, Command, Event, EventKind, Query, Report, Revision, SessionId,
};

/// One item of a watch.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(clippy::large_enum_variant, reason = "moved once a list")]
pub enum WatchItem {
    /// All changes of one revision, of the requested kinds.
    #[n(0)]
    Events {
        #[n(0)]
        revision: Revision,
        #[n(1)]
        events: Vec<Event>,
    },
    /// All changes up to this revision were sent. Comes periodically while there are no changes.
    #[n(1)]
    Progress(#[n(0)] Revision),
    /// All objects of one kind, for a watch that starts with lists. The lists of all kinds come
    /// first, read at one revision; the events are of later changes.
    #[n(2)]
    Listed(#[n(0)] Answer),
}

/// What a watch is for. The default is everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Empty: all kinds.
    pub kinds: Vec<EventKind>,
    /// `None`: all volumes. Members of the first release always send all.
    pub volumes: Option<BTreeSet<VolumeId>>,
}

impl From<Vec<EventKind>> for Filter {
    fn from(kinds: Vec<EventKind>) -> Self {
        Self { kinds, volumes: None }
    }
}

impl Filter {
    /// Whether a watch gets this event.
    pub fn matches(&self, event: &Event) -> bool {
        let is_watched = |id| self.volumes.as_ref().is_none_or(|ids| ids.contains(id));
        self.kinds().any(|kind| kind == event.kind())
            && match event {
                Event::VolumeChanged(volume) => is_watched(&volume.id),
                Event::VolumeDeleted(id) => is_watched(id),
                _ => true,
            }
    }

    /// The kinds, in the order in which they are listed.
    pub fn kinds(&self) -> impl Iterator<Item = EventKind> {
        EventKind::ALL.into_iter().filter(|kind| self.kinds.is_empty() || self.kinds.contains(kind))
    }
}

/// The items of a watch.
pub type Watch = BoxStream<'static, Result<WatchItem, Error>>;

/// The metadata service, embedded (`temp`, `raft`) or over the network (`client`).
pub trait MetadataService: Send + Sync + 'static {
    /// Executes a command through the log. [`Error::Refused`] is the response of the state machine.
    /// After other errors the command may or may not be applied, now or later, unless their
    /// documentation says otherwise. The service retries with a request ID, so a command is applied
    /// only once.
    fn execute(&self, command: Command) -> BoxFuture<'_, Result<Applied, Error>>;

    /// As [`execute`](Self::execute), but retries with the same request ID until there is an
    /// answer. After that, no late copy of the command can take effect, so the caller's next steps
    /// cannot be overtaken by it.
    fn execute_until_answered(&self, command: Command) -> BoxFuture<'_, Result<Applied, Error>>;

    /// Reads the state linearizably: the result includes all commands that were answered before the
    /// call.
    fn query(&self, query: Query) -> BoxFuture<'_, Result<Answer, Error>>;

    /// All changes after revision `from`, in order and without gaps. Without `from`, lists of the objects come
    /// first, read linearizably at one revision.
    ///
    /// The stream ends with an error when the service is interrupted: watch again from the last revision that
    /// was received. After [`Error::Compacted`] these changes are gone: begin with lists again.
    fn watch(&self, from: Option<Revision>, filter: Filter) -> Watch;

    /// Keeps a session alive. [`Error::Refused`] with
    /// [`Refusal::NoSuchSession`](crate::Refusal::NoSuchSession) means that it has ended.
    fn keep_alive(&self, session: SessionId) -> BoxFuture<'_, Result<(), Error>> {
        self.renew(Some(session), None)
    }

    /// [Keeps a session alive](Self::keep_alive), and delivers a report in the same call.
    fn renew(
        &self,
        session: Option<SessionId>,
        report: Option<Report>,
    ) -> BoxFuture<'_, Result<(), Error>>;

    /// The address of the member that has last answered as the leader. It is only a hint.
    fn last_leader(&self) -> Option<String> {
        None
    }
}
