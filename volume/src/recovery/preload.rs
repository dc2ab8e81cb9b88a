//! Loads the map of a checkpoint while the lock is being taken. A checkpoint never changes, so that needs no lock.

use futures::TryFutureExt;
use futures::future::try_join_all;
use tokio::task::JoinSet;
use torus_metadata::{Followed, Head, Volume, WriterId};

use crate::checkpoint::{INodeStore, LoadError};
use crate::cluster::Services;
use crate::map::Map;

pub(crate) struct Preload {
    head: Option<Head>,
    task: JoinSet<Option<(Map, Followed)>>,
}

impl Preload {
    pub(crate) fn start(services: &Services, volume: &Volume, writer: Option<WriterId>) -> Self {
        let (Services { pool, view, .. }, volume) = (services.clone(), volume.clone());
        let (head, mut task) = (volume.head.clone(), JoinSet::new());
        task.spawn(async move {
            let can_lock = volume.lock.is_none() || (writer.is_some() && volume.writer == writer);
            let head = volume.head.as_ref().filter(|_| can_lock)?;
            // The pool finds only the blocks of volumes in the view.
            let followed = view.follow(volume.id).await.ok()?;
            Some((load_map(&INodeStore { pool }, &volume, head).await.ok()?, followed))
        });
        Self { head, task }
    }

    /// `None` if the head has moved meanwhile, or after an error.
    pub(super) async fn map_of(mut self, head: &Head) -> Option<Map> {
        self.head.filter(|it| it == head)?;
        Some(self.task.join_next().await?.ok()??.0)
    }
}

/// The map of a head's checkpoint, with the parts loaded that new blocks need.
pub(super) async fn load_map(
    inodes: &INodeStore,
    volume: &Volume,
    head: &Head,
) -> Result<Map, LoadError> {
    let root = inodes.root(head).await?;
    let mut map = Map::stored(volume.id, volume.block_spec.clone(), head.volume, &root);
    let loads = map.take_loads().into_iter();
    let loads =
        loads.map(|(name, place)| inodes.object(place).map_ok(move |it| (name, place.inode, it)));
    for (name, inode, bytes) in try_join_all(loads).await? {
        map.finish_load(name, &bytes).ok_or(LoadError::Format { inode })?;
    }
    Ok(map)
}
