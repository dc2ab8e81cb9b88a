//! Makes a volume ready for the pods of a node, and takes it away again.
//!
//! Only a volume that the cluster has no data of is formatted.
//! The label `formatting` is there meanwhile, so that an interrupted `mkfs` is repeated. The label `formatted` takes its
//! place before the first mount, and outweighs it: a node that has lost the volume may set the first one late.

use std::path::Path;

use tonic::Status;
use torus_client::Failure;
use torus_client::credentials::secret_file;
use torus_client::volumes::blank::is_blank;
use torus_metadata::{Client, Volume};

use super::notes::{Disk, Folder, Rights, Staged};
use super::{Node, file_systems, labels, mounts, rights};
use crate::{FileSystem, KEY, Sharing, Usage, required, wire};

impl Node {
    pub(super) async fn stage(&self, request: wire::Staging) -> Result<wire::Nothing, Status> {
        let wire::Staging { volume, staging_path, capability, secrets, context } = &request;
        let (folder, path) = (self.folder(volume)?, required("staging path", staging_path)?);
        let usage = Usage::of(capability.as_ref(), self.options.file_system)?;
        mounts::check_shared(path.as_ref())?;
        let _guard = self.calls.lock(&folder).await;
        self.forget_lost(&folder).await?;
        rights::note(&folder, volume, context, secrets)?;
        let staged = self.ensure_staged(&folder, path.as_ref(), usage).await;
        if folder.read::<Staged>()?.is_none() {
            folder.forget()?;
        }
        staged.map(|_| wire::Nothing {})
    }

    pub(super) async fn unstage(&self, request: wire::Place) -> Result<wire::Nothing, Status> {
        let (folder, path) =
            (self.folder(&request.volume)?, Path::new(required("staging path", &request.path)?));
        let _guard = self.calls.lock(&folder).await;
        match folder.read::<Staged>()? {
            Some(staged) if staged.path != path => {}
            _ => {
                self.tear_down(&folder).await?;
                folder.forget()?;
            }
        }
        Ok(wire::Nothing {})
    }

    pub(super) fn folder(&self, handle: &str) -> Result<Folder, Status> {
        Ok(Folder::of(&self.options.notes, required("volume ID", handle)?))
    }

    /// A disk that was lost makes room for a new one when its pods are gone.
    pub(super) async fn forget_lost(&self, folder: &Folder) -> Result<(), Status> {
        let is_lost = folder.read::<Disk>()?.is_some_and(|disk| disk.lost.is_some());
        if is_lost && folder.read::<Staged>()?.is_none_or(|staged| staged.pods.is_empty()) {
            self.tear_down(folder).await?;
        }
        Ok(())
    }

    /// After a failure, the volume is free for other nodes, unless pods have it here.
    pub(super) async fn ensure_staged(
        &self,
        folder: &Folder,
        path: &Path,
        usage: Usage,
    ) -> Result<Staged, Status> {
        let staged = match folder.read::<Staged>()? {
            Some(staged) if staged.path == path && staged.usage.includes(&usage) => staged,
            Some(_) => {
                return Err(Status::already_exists(format!(
                    "volume {folder} is staged with different options or at a different path"
                )));
            }
            None => Staged { path: path.to_owned(), usage, pods: [].into() },
        };
        folder.write(&staged)?;
        let result = self.set_up(folder, &staged).await;
        if let Err(first) = &result
            && staged.pods.is_empty()
            && let Err(status) = self.tear_down(folder).await
        {
            tracing::warn!(volume = %folder, error = status.message(), "cannot undo the staging");
            // After a final status, kubelet would not unstage what is left.
            return Err(Status::unavailable(first.message()));
        }
        result.map(|()| staged)
    }

    async fn set_up(&self, folder: &Folder, staged: &Staged) -> Result<(), Status> {
        let meta = self.meta(folder).await?;
        let volume = self.volume(folder, &meta).await?;
        if volume.key.is_some() && !folder.key().exists() {
            return Err(Status::failed_precondition(format!(
                "volume {} is encrypted, so its PersistentVolume needs a nodeStageSecretRef with the entry {KEY:?}",
                volume.name
            )));
        }
        if folder.read::<Disk>()?.is_none() {
            self.clear_labels(&meta, &volume).await?;
        }
        match staged.usage.sharing {
            Sharing::ManyRead => self.open_for_readers(folder, &meta, volume, staged).await,
            _ => self.open(folder, &meta, volume, staged).await,
        }
    }

    /// Attaches the volume for writing. Its file system is made, mounted and grown as needed.
    pub(super) async fn open(
        &self,
        folder: &Folder,
        meta: &Client,
        volume: Volume,
        Staged { path, usage, .. }: &Staged,
    ) -> Result<(), Status> {
        let device = self
            .attach(folder, volume.name, volume.size, usage.sharing == Sharing::ManyWrite)
            .await?;
        // Now the volume is locked, and its head has all that a former writer has left.
        let volume = self.volume(folder, meta).await?;
        let has = |label| volume.labels.contains_key(label);
        let (is_formatted, is_interrupted) = (has(Volume::FORMATTED), has(Volume::FORMATTING));
        let Some((kind, flags)) = &usage.file_system else {
            // What the pod writes must not look like an interrupted `mkfs`.
            if is_interrupted {
                labels::set(meta, &volume, &[(Volume::FORMATTING, "")]).await?;
            }
            return Ok(());
        };
        let is_writable = !usage.is_mounted_read_only();
        if !mounts::is_mounted(path)? {
            if !is_formatted && (is_interrupted || is_blank(meta, &volume).await?) {
                format(meta, &volume, *kind, &device).await?;
            } else if is_writable {
                file_systems::check(*kind, &device).await.map_err(|failure| {
                    let (name, why) = (&volume.name, failure.line());
                    Status::failed_precondition(format!(
                        "volume {name}: {why}; take a snapshot, attach it with torusblk, and run \
                         e2fsck"
                    ))
                })?;
            }
            file_systems::mount(*kind, &device, path, flags).await.map_err(|failure| {
                let (name, kind) = (&volume.name, kind.name());
                Status::failed_precondition(format!(
                    "volume {name} has data, which does not mount as {kind}: {}",
                    failure.line()
                ))
            })?;
        }
        // A clone may be larger than its source, and a volume may have grown while nobody used it.
        if is_writable {
            file_systems::grow(*kind, &device, path).await?;
        }
        Ok(())
    }

    /// Credentials and keys from a secret stay: kubelet sends that only to stage, and may go on with publishing.
    pub(super) async fn tear_down(&self, folder: &Folder) -> Result<(), Status> {
        if let Some(Staged { path, pods, .. }) = folder.read()? {
            for pod in pods.keys() {
                if mounts::is_mounted(pod)? {
                    return Err(Status::failed_precondition(format!(
                        "volume {folder} is still published at {}",
                        pod.display()
                    )));
                }
            }
            mounts::unmount_everywhere(&path).await?;
        }
        self.detach(folder).await?;
        labels::attempt(self.unlabel(folder, |_| true)).await;
        self.give_back(folder).await?;
        if folder.credentials().exists()
            && folder.read::<Rights>()?.is_some_and(|it| it.issued.is_none())
        {
            return Ok(folder.remove::<Staged>()?);
        }
        // As it is: a byte order mark may be a part of the key.
        let key = std::fs::read_to_string(folder.key());
        folder.forget()?;
        Ok(key
            .map_or(Ok(()), |key| secret_file::write(&folder.key(), &key))
            .map_err(Failure::from)?)
    }
}

async fn format(
    meta: &Client,
    volume: &Volume,
    kind: FileSystem,
    device: &Path,
) -> Result<(), Failure> {
    labels::set(meta, volume, &[(Volume::FORMATTING, kind.name())]).await?;
    // Both programs sync the device before they end.
    file_systems::make(kind, device).await?;
    tracing::info!(volume = volume.name, file_system = kind.name(), "formatted");
    labels::set(meta, volume, &[(Volume::FORMATTED, kind.name()), (Volume::FORMATTING, "")]).await
}
