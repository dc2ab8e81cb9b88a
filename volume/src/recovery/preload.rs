//! Loads the map of a checkpoint while the lock is being taken. A checkpoint never changes, so that needs no lock.

use futures::TryFutureExt;
use futures::future::try_join_all;
use tokio::task::JoinSet;
use torus_metadata_core::{Error, Followed, Head, Refusal, Volume, WriterId};

use crate::OpenError;
use crate::checkpoint::{INodeStore, LoadError};
use crate::cluster::Services;
use crate::map::Map;

pub(crate) struct Preload {
    /// The volume's metadata when the preload started.
    pub(crate) volume: Volume,
    /// The pool finds only the blocks of volumes in the view.
    _followed: Followed,
    task: JoinSet<Result<Map, LoadError>>,
}

impl Preload {
    /// Reads the volume again, and begins to load its map if `writer` can get the lock.
    pub(crate) async fn start(
        services: &Services,
        found: &Volume,
        writer: Option<WriterId>,
    ) -> Result<Self, OpenError> {
        let followed = services.view.follow(found.id).await.map_err(|error| match error {
            Error::Refused(Refusal::NoSuchVolumeId { .. }) => {
                OpenError::NoSuchVolume { name: found.name.clone() }
            }
            error => error.into(),
        })?;
        let volume = followed.newest.borrow().1.clone();
        let mut task = JoinSet::new();
        let can_lock = volume.lock.is_none() || (writer.is_some() && volume.writer == writer);
        if let Some(head) = volume.head.clone().filter(|_| can_lock) {
            let inodes = INodeStore { pool: services.pool.clone() };
            let volume = volume.clone();
            task.spawn(async move { load_map(&inodes, &volume, &head).await });
        }
        Ok(Self { volume, _followed: followed, task })
    }

    /// The preloaded map. `None` if the head has moved meanwhile, or after an error.
    pub(super) async fn map_of(mut self, head: &Head) -> Option<Map> {
        self.volume.head.filter(|it| it == head)?;
        self.task.join_next().await?.ok()?.ok()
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
