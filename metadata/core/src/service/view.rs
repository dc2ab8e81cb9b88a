//! The live view of the cluster that a process has: the ring, the peers, and the volumes that it uses. One watch
//! keeps it current. It is a little behind, so what must not miss a change makes a [query](Queries).

mod known;
mod share;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;
use torus_blockstore::VolumeId;

pub use self::known::{Known, PeerMap, Scope};
pub use self::share::Share;
use crate::model::{EventKind, Query, Refusal, Revision, Volume};
use crate::service::error::Error;
use crate::service::follow::follow;
use crate::service::queries::Queries;
use crate::service::{MetadataService, WatchItem};

/// The pause of a view of all volumes after some have changed. Busy writers cause hundreds of changes per second,
/// and batches save CPU time.
const VOLUMES_DELAY: Duration = Duration::from_millis(20);
/// The least time between two watches. Volumes that are opened together share a new one.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
/// The most changes that are applied at once.
const BATCH: usize = 1024;

/// The view. Clones share it, and its watch ends with the last one.
#[derive(Clone)]
pub struct View {
    shared: Arc<Shared>,
    task: Arc<OnceLock<AbortOnDropHandle<()>>>,
}

struct Shared {
    service: Arc<dyn MetadataService>,
    known: RwLock<Known>,
    /// Unlike a `watch` channel, this wakes tasks in a fixed order, which simulations need.
    changed: Notify,
    /// Wakes the task of the watch when a volume was added.
    added: Notify,
}

/// Keeps a volume and its parents in the view.
pub struct Followed {
    /// The volume's newest metadata. Versions in between may be skipped.
    pub newest: watch::Receiver<(Revision, Volume)>,
    _parents: Vec<watch::Receiver<(Revision, Volume)>>,
    _view: View,
}

impl View {
    /// An empty view. It [starts](Self::start) when it is first awaited.
    pub fn new(service: Arc<dyn MetadataService>, scope: Scope) -> Self {
        let known = RwLock::new(Known::new(scope));
        let shared = Shared { service, known, changed: Notify::new(), added: Notify::new() };
        Self { shared: Arc::new(shared), task: Arc::default() }
    }

    /// Starts the watch on the current runtime, unless it runs.
    pub fn start(&self) {
        self.task
            .get_or_init(|| AbortOnDropHandle::new(tokio::spawn(Arc::clone(&self.shared).run())));
    }

    /// The service that it watches.
    pub fn service(&self) -> &Arc<dyn MetadataService> {
        &self.shared.service
    }

    /// What is known now. Changes wait for the result, so keep it for a moment only.
    pub fn read(&self) -> RwLockReadGuard<'_, Known> {
        self.shared.known.read()
    }

    /// Waits until `find` finds something.
    pub async fn wait_for<T>(&self, find: impl Fn(&Known) -> Option<T>) -> T {
        self.start();
        loop {
            // Registered before reading, so that no change is missed.
            let changed = self.shared.changed.notified();
            if let Some(found) = find(&self.read()) {
                return found;
            }
            changed.await;
        }
    }

    /// Waits until a view of [all volumes](Scope::All) has the changes that were committed before this call.
    pub async fn catch_up(&self) -> Result<(), Error> {
        let now = self.service().query(Query::Cluster).await?.revision();
        self.wait_for(|known| known.revision().filter(|known| *known >= now)).await;
        Ok(())
    }

    /// The peers that store blocks, now and after each change.
    pub fn peers(&self) -> impl Stream<Item = PeerMap> + Send + use<> {
        stream::unfold((self.clone(), None), async |(view, last)| {
            let now = view.wait_for(|it| it.peers.clone().filter(|_| it.peers != last)).await;
            Some((Arc::clone(&now), (view, Some(now))))
        })
    }

    /// Reads a volume and its parents linearizably, and follows them until the result is dropped.
    ///
    /// # Errors
    /// [`Refusal::NoSuchVolumeId`], or the service does not answer.
    pub async fn follow(&self, id: VolumeId) -> Result<Followed, Error> {
        let found = self.service().volume_by_id(id).await?;
        let volume = found.ok_or(Refusal::NoSuchVolumeId { id })?;
        let mut parents = Vec::new();
        // A parent may be gone, if its clone was flattened just now.
        while let Some(parent) = parents.last().unwrap_or(&volume).1.parent
            && let Some(found) = self.service().volume_by_id(parent.volume).await?
        {
            parents.push(found);
        }
        self.start();
        let mut known = self.shared.write();
        let _parents = parents.into_iter().map(|parent| known.follow(parent)).collect();
        let newest = known.follow(volume);
        self.shared.added.notify_one();
        Ok(Followed { newest, _parents, _view: self.clone() })
    }
}

impl Shared {
    fn write(&self) -> RwLockWriteGuard<'_, Known> {
        self.known.write()
    }

    async fn run(self: Arc<Self>) {
        loop {
            let (from, filter) = self.write().begin_watch();
            let next_watch = tokio::time::sleep(WATCH_INTERVAL);
            let has_all = filter.volumes.is_none();
            let mut items = follow(Arc::clone(&self.service), from, filter).ready_chunks(BATCH);
            while !self.write().needs_new_watch() {
                let batch = tokio::select! {
                    biased;
                    () = self.added.notified() => continue,
                    Some(batch) = items.next() => batch,
                };
                let can_wait = has_all && batch.iter().flatten().all(is_about_volumes);
                let known = self.known.read().revision();
                let is_old =
                    |it: &WatchItem| matches!(it, WatchItem::Progress(at) if Some(*at) == known);
                let has_news = !batch.iter().flatten().all(is_old);
                for item in batch {
                    match item {
                        Ok(item) => self.write().apply(item),
                        Err(error) => tracing::debug!(%error, "the watch ended; retrying"),
                    }
                }
                // Some of those who wait look at all volumes.
                if has_news {
                    self.changed.notify_waiters();
                }
                if can_wait {
                    tokio::time::sleep(VOLUMES_DELAY).await;
                }
            }
            next_watch.await;
        }
    }
}

fn is_about_volumes(item: &WatchItem) -> bool {
    let WatchItem::Events { events, .. } = item else { return false };
    events.iter().all(|event| event.kind() == EventKind::Volume)
}
