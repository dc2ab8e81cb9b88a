//! The state machine of a member, shared between applying the log, queries and watches.
//!
//! A watch has no queue. It reads the history at its own pace, so it neither blocks the log nor
//! loses events. If it is too slow for the history, it gets an error.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::MissedTickBehavior;

use crate::machine::Machine;
use crate::model::{Answer, Event, EventKind, Query, Revision};
use crate::rpc::{Failure, WatchItems};
use crate::service::{Filter, WatchItem};

/// How often an idle watch sends a progress mark.
const PROGRESS: Duration = Duration::from_secs(2);
/// Revisions that a watch copies at a time.
const BATCH: usize = 256;

pub(crate) struct Replica {
    machine: RwLock<Machine>,
    /// Notified after each change. It wakes tasks in the order in which they started waiting, which
    /// keeps simulated runs deterministic; tokio's `watch` channel wakes them in random order.
    changed: Notify,
}

impl Replica {
    pub(crate) fn new() -> Self {
        Self { machine: RwLock::default(), changed: Notify::new() }
    }

    /// Runs `change` on the machine and notifies the watches.
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Machine) -> T) -> T {
        let mut machine = self.write();
        let before = machine.state.revision();
        let result = change(&mut machine);
        if machine.state.revision() != before {
            self.changed.notify_waiters();
        }
        result
    }

    pub(crate) fn answer(&self, query: &Query) -> Answer {
        self.read().state.answer(query)
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Machine> {
        // A panic while applying ends the process or the test, so the data is not used any more.
        self.machine.read()
    }

    /// Resolves when the revision changes after this call.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// The changes after `from`. Without `from`, lists of all objects and then the later changes.
    /// Ends when `interrupted` resolves.
    pub(crate) fn watch(
        self: &Arc<Self>,
        from: Option<Revision>,
        filter: Filter,
        interrupted: impl Future<Output = ()> + Send + 'static,
    ) -> WatchItems {
        watch_stream(Arc::clone(self), from, filter, interrupted).boxed()
    }

    /// Lists the objects, at one revision.
    fn list(&self, filter: &Filter) -> (Vec<Answer>, Revision) {
        let state = &self.read().state;
        let list = |kind: EventKind| match (kind, &filter.volumes) {
            (EventKind::Volume, Some(ids)) => {
                state.list(ids.iter().filter_map(|id| state.volumes.get(id)))
            }
            _ => state.answer(&kind.list()),
        };
        (filter.kinds().map(list).collect(), state.revision())
    }

    /// The next changes after `from`, which is moved past them. `None`: there are none.
    fn advance(
        &self,
        from: &mut Revision,
        filter: &Filter,
    ) -> Result<Option<Vec<WatchItem>>, Failure> {
        let history = &self.read().history;
        let changes = history.after(*from).ok_or(Failure::Compacted(history.compacted()))?;
        let (before, mut items) = (*from, Vec::new());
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

    fn write(&self) -> RwLockWriteGuard<'_, Machine> {
        self.machine.write()
    }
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
                let (answers, revision) = replica.list(&filter);
                for answer in answers {
                    yield WatchItem::Listed(answer);
                }
                revision
            }
        };
        loop {
            // Registered before reading, so that no change is missed.
            let changed = replica.changed();
            while let Some(items) = replica.advance(&mut from, &filter)? {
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

impl Event {
    /// The kind of this event.
    pub fn kind(&self) -> EventKind {
        match self {
            Self::Initialised(_) | Self::HealingChanged(_) => EventKind::Cluster,
            Self::PeerChanged(_) | Self::PeerRemoved(_) => EventKind::Peer,
            Self::RingChanged(_) => EventKind::Ring,
            Self::VolumeChanged(_) | Self::VolumeDeleted(_) => EventKind::Volume,
            Self::SessionOpened(_) | Self::SessionEnded(_) => EventKind::Session,
            Self::GroupChanged(_) => EventKind::Member,
        }
    }
}

impl EventKind {
    /// The query for all objects of this kind.
    fn list(self) -> Query {
        match self {
            Self::Cluster => Query::Cluster,
            Self::Peer => Query::Peers,
            Self::Ring => Query::Ring(None),
            Self::Volume => Query::Volumes,
            Self::Session => Query::Sessions,
            Self::Member => Query::Group,
        }
    }
}
