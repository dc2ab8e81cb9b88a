//! Shows a staged volume to pods, grows it under them, and says how it is.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use nix::sys::statvfs::statvfs;
use tonic::Status;
use torus_client::Failure;
use torus_client::cluster::wait_for;
use torus_client::metadata::Metadata;
use torus_client::size::Bytes;
use torus_host::devices;

use super::file_systems::grow;
use super::notes::{Disk, Folder, Staged, remove};
use super::{Attach, Node, loops, mounts, rights};
use crate::condition::condition;
use crate::{Sharing, Sizes, Usage, required, signed, wire};

/// How long a device may take to follow the size of its volume.
const RESIZE_TIMEOUT: Duration = Duration::from_secs(30);

impl Node {
    /// This also stages the volume if its mount or its disk has gone. kubelet would not call for that again.
    pub(super) async fn publish(
        &self,
        request: wire::Publication,
    ) -> Result<wire::Nothing, Status> {
        let folder = self.folder(&request.volume)?;
        let path = PathBuf::from(required("target path", &request.path)?);
        let usage = Usage::of(request.capability.as_ref(), self.options.file_system)?;
        let staging = Path::new(required("staging path", &request.staging_path)?);
        let is_read_only = request.is_read_only
            || matches!(usage.sharing, Sharing::OneNodeReads | Sharing::ManyRead);
        mounts::check_shared(path.parent().unwrap_or(&path))?;
        let _guard = self.calls.lock(&folder).await;
        self.forget_lost(&folder).await?;
        rights::note(&folder, &request.volume, &request.context, &BTreeMap::new())?;
        let mut staged = self.ensure_staged(&folder, staging, usage).await?;
        match (staged.pods.insert(path.clone(), is_read_only), staged.usage.sharing) {
            (Some(was), _) if was != is_read_only => {
                return Err(Status::already_exists(format!(
                    "volume {folder} is published there with different options"
                )));
            }
            (None, Sharing::OnePod) if staged.pods.len() > 1 => {
                return Err(Status::failed_precondition(format!(
                    "volume {folder} allows only one pod, and another pod is using it"
                )));
            }
            _ => folder.write(&staged)?,
        }
        let source = match staged.usage.file_system {
            Some(_) => staged.path,
            None => device(&folder)?.0,
        };
        mounts::bind(&source, &path, is_read_only).await?;
        Ok(wire::Nothing {})
    }

    /// After a boot there is neither a note nor a mount, but kubelet waits until the path is gone.
    pub(super) async fn unpublish(&self, request: wire::Place) -> Result<wire::Nothing, Status> {
        let (folder, path) =
            (self.folder(&request.volume)?, required("target path", &request.path)?);
        let _guard = self.calls.lock(&folder).await;
        withdraw(&folder, path.as_ref()).await?;
        Ok(wire::Nothing {})
    }

    /// Removes what a former driver or kubelet has left: mounts of pods that are gone, and volumes without pods. One that was
    /// staged just now is staged again when it is published.
    pub(crate) async fn remove_orphans(&self) {
        let clean = async |folder: &Folder| {
            let _guard = self.calls.lock(folder).await;
            let pods = folder.read::<Staged>()?.map(|staged| staged.pods).unwrap_or_default();
            let mut left = pods.len();
            for path in pods.keys() {
                if !mounts::is_mounted(path)? || is_forgotten(path) {
                    tracing::warn!(volume = %folder, path = %path.display(), "removing a mount that belongs to no pod");
                    withdraw(folder, path).await?;
                    left -= 1;
                }
            }
            if left == 0 { self.tear_down(folder).await } else { Ok(()) }
        };
        // `look_after_disks` reports it if the notes cannot be read.
        let folders = Folder::all(&self.options.notes).unwrap_or_default();
        for (folder, result) in folders.iter().zip(join_all(folders.iter().map(clean)).await) {
            if let Err(status) = result {
                tracing::warn!(volume = %folder, error = status.message(), "cannot clean up");
            }
        }
    }

    pub(super) async fn expand(
        &self,
        request: wire::NodeExpansion,
    ) -> Result<wire::Expanded, Status> {
        let (folder, path) =
            (self.folder(&request.volume)?, required("volume path", &request.path)?);
        let _guard = self.calls.lock(&folder).await;
        let (staged, (device, disk)) = (staged_at(&folder, path)?, device(&folder)?);
        if staged.usage.sharing == Sharing::ManyRead {
            return Err(Status::failed_precondition("a volume that many nodes read cannot grow"));
        }
        let size = self.volume(&folder, &self.meta(&folder).await?).await?.size;
        if size < Sizes::of(request.size)?.least {
            return Err(Status::out_of_range(format!("the volume has only {}", Bytes(size))));
        }
        if disk.attach == Attach::Fuse {
            loops::resize(&device, size)?;
        }
        let has_grown = async || Ok((devices::size(&device)? / 512 >= size / 512).then_some(()));
        let late = || {
            Status::unavailable(format!(
                "{} does not have its new size yet; see 'torusctl status'",
                device.display()
            ))
        };
        wait_for(RESIZE_TIMEOUT, has_grown).await?.ok_or_else(late)?;
        if let Some((kind, _)) = staged.usage.file_system {
            grow(kind, &device, &staged.path).await?;
        }
        Ok(wire::Expanded { size: signed(size), needs_node: false })
    }

    /// This takes no lock, so it also answers while another call waits for the disk.
    pub(super) async fn statistics(
        &self,
        request: wire::Place,
    ) -> Result<wire::Statistics, Status> {
        let (folder, path) =
            (self.folder(&request.volume)?, required("volume path", &request.path)?);
        // For a raw disk, kubelet names a path of its own (Kubernetes, `pkg/volume/csi/csi_plugin.go`, `NewBlockVolumeMapper`).
        let is_raw = |it: &Staged| {
            it.usage.file_system.is_none()
                && Path::new(path).ancestors().any(|it| it.ends_with("volumeDevices"))
        };
        let staged = folder.read()?.filter(is_raw).map_or_else(|| staged_at(&folder, path), Ok)?;
        let disk: Disk = folder.read()?.ok_or_else(|| not_there(&folder, path))?;
        let problem = match &disk.lost {
            Some(why) => Some(why.clone()),
            None if !self.is_served(&folder) => {
                Some("the disk has no process, so I/O waits".to_owned())
            }
            None => None,
        };
        let usage = match (&problem, &disk.device) {
            (Some(_), _) | (_, None) => Vec::new(),
            (None, Some(_)) if staged.usage.file_system.is_some() => usage_of(path.into()).await?,
            (None, Some(device)) => vec![usage(wire::Unit::Bytes, devices::size(device)?, 0, 0)],
        };
        let condition = match problem {
            Some(message) => wire::Condition { is_abnormal: true, message },
            None => self.condition(&folder).await,
        };
        Ok(wire::Statistics { usage, condition: Some(condition) })
    }

    async fn condition(&self, folder: &Folder) -> wire::Condition {
        const CONDITION_TIMEOUT: Duration = Duration::from_secs(3);
        let read = async {
            let volume = self.volume(folder, &self.meta_as_is(folder)?).await?;
            let metadata = Metadata::without_volumes(&self.cluster).await?;
            let metadata = metadata.with(&self.cluster, vec![volume.clone()]).await?;
            Ok::<_, Status>(condition(&volume, &metadata.verdict(&volume), &metadata))
        };
        let late = |_| Err(Status::unavailable("the metadata does not answer"));
        tokio::time::timeout(CONDITION_TIMEOUT, read).await.unwrap_or_else(late).unwrap_or_else(
            |error| wire::Condition {
                is_abnormal: error.code() == tonic::Code::Unavailable,
                message: format!("unknown ({})", error.message()),
            },
        )
    }
}

async fn withdraw(folder: &Folder, path: &Path) -> Result<(), Failure> {
    mounts::unmount(path).await?;
    remove(path)?;
    if let Some(mut staged) = folder.read::<Staged>()? {
        staged.pods.remove(path);
        folder.write(&staged)?;
    }
    Ok(())
}

/// kubelet has `vol_data.json` beside the mount of a pod, and never unmounts one without it (Kubernetes,
/// `pkg/volume/csi/csi_plugin.go`, `NewUnmounter`).
fn is_forgotten(path: &Path) -> bool {
    let is_of_kubelet = path.ancestors().nth(2).is_some_and(|it| it.ends_with("kubernetes.io~csi"));
    is_of_kubelet && !path.with_file_name("vol_data.json").exists()
}

fn staged_at(folder: &Folder, path: &str) -> Result<Staged, Status> {
    let is_there =
        |it: &Staged| it.path == Path::new(path) || it.pods.contains_key(Path::new(path));
    folder.read()?.filter(is_there).ok_or_else(|| not_there(folder, path))
}

fn not_there(folder: &Folder, path: &str) -> Status {
    Status::not_found(format!("volume {folder} is not at {path}"))
}

fn device(folder: &Folder) -> Result<(PathBuf, Disk), Status> {
    let disk = folder.read::<Disk>()?.filter(|disk| disk.lost.is_none());
    let found = disk.and_then(|disk| Some((disk.device.clone()?, disk)));
    found.ok_or_else(|| {
        Status::failed_precondition(format!("volume {folder} has no disk on this node"))
    })
}

async fn usage_of(path: PathBuf) -> Result<Vec<wire::Usage>, Failure> {
    let found = tokio::task::spawn_blocking(move || statvfs(&path)).await??;
    let bytes = |blocks: u64| blocks * found.fragment_size();
    let used = found.blocks() - found.blocks_free();
    Ok(vec![
        usage(
            wire::Unit::Bytes,
            bytes(found.blocks()),
            bytes(used),
            bytes(found.blocks_available()),
        ),
        usage(
            wire::Unit::Inodes,
            found.files(),
            found.files() - found.files_free(),
            found.files_available(),
        ),
    ])
}

fn usage(unit: wire::Unit, total: u64, used: u64, free: u64) -> wire::Usage {
    wire::Usage { free: signed(free), total: signed(total), used: signed(used), unit: unit.into() }
}
