//! Stages a volume that many nodes read. They attach a snapshot, which the first of them takes after each change of the volume.

use tonic::Status;
use torus_client::Failure;
use torus_client::clock::now_ms;
use torus_metadata::{Client, Command, MetadataService, Snapshot, Volume};

use super::notes::{Disk, Folder, Staged};
use super::{Node, file_systems, mounts};
use crate::names;

/// The snapshot for readers that has the present content of the volume. There is none while that is open.
fn current(volume: &Volume) -> Option<&Snapshot> {
    let head = volume.closed_head()?;
    volume
        .snapshots
        .iter()
        .rfind(|it| it.is_for_readers() && it.size == volume.size && head.has_inode_of(&it.head))
}

impl Node {
    pub(super) async fn open_for_readers(
        &self,
        folder: &Folder,
        meta: &Client,
        volume: Volume,
        staged: &Staged,
    ) -> Result<(), Status> {
        let Staged { path, usage, .. } = staged;
        let source = |snapshot: &str| format!("{}@{snapshot}", volume.name);
        let source = match (folder.read::<Disk>()?, current(&volume)) {
            (Some(disk), _) if disk.source.contains('@') => disk.source,
            (None, Some(snapshot)) => source(&snapshot.name),
            _ => source(&self.freeze(folder, meta, volume.clone(), staged).await?),
        };
        let device = self.attach(folder, source, volume.size, false).await?;
        if let Some((kind, flags)) = &usage.file_system
            && !mounts::is_mounted(path)?
        {
            file_systems::mount(*kind, &device, path, &[flags, &["ro".to_owned()][..]].concat())
                .await?;
        }
        Ok(())
    }

    /// Takes the snapshot, and returns its name. The file system is mounted once before, as it may have to replay its log, which
    /// readers cannot. Another node may be doing the same; then Kubernetes repeats the call.
    async fn freeze(
        &self,
        folder: &Folder,
        meta: &Client,
        volume: Volume,
        staged: &Staged,
    ) -> Result<String, Status> {
        self.open(folder, meta, volume, staged).await?;
        mounts::unmount_everywhere(&staged.path).await?;
        self.detach(folder).await?;
        let volume = self.volume(folder, meta).await?;
        let head =
            volume.head.clone().ok_or_else(|| Status::internal("the volume has no checkpoint"))?;
        let name = names::for_readers(&volume);
        let take = Command::SnapshotClosed {
            volume: volume.id,
            head,
            name: name.clone(),
            created_ms: now_ms(),
        };
        meta.execute(take).await.map_err(Failure::from)?;
        // Those that are still read go the next time.
        for former in
            volume.snapshots.iter().filter(|it| it.is_for_readers() && it.readers.is_empty())
        {
            if let Err(error) = meta
                .execute(Command::RetireSnapshot { volume: volume.id, snapshot: former.id })
                .await
            {
                tracing::warn!(
                    volume = volume.name,
                    snapshot = former.name,
                    %error,
                    "cannot delete a former snapshot for readers"
                );
            }
        }
        Ok(name)
    }
}
