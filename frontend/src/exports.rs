//! Volumes and snapshots as exports of the NBD server. All connections of a process share an open
//! volume, which no other process can open. Snapshots and seconds, named `VOLUME@SNAPSHOT` or `VOLUME@TIME`, are read-only, and any
//! number of processes can open them.

mod resume;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::time::Instant;
use torus_base::retry;
use torus_client::clock::{Second, utc};
use torus_client::name::{SnapshotName, Source};
use torus_client::size::Bytes;
use torus_client::volumes::history::second_named;
use torus_device::{Device, Devices};
use torus_metadata::{Queries, Snapshot, Volume};
use torus_nbd::{Errno, Export, ExportError, ExportInfo, Exports, Memo, OpenError};
use torus_volume::{OpenError as VolumeError, Options, Services, locate, size_at};

use crate::export::VolumeExport;
use crate::freeze::Freezer;
use crate::idle::{IdleClients, Remembered};
use crate::losses::{Losses, User};

/// The metadata contexts of QEMU that say what has changed since an older snapshot of the volume.
const DIRTY_BITMAP: &str = "qemu:dirty-bitmap:";

/// The pause between attempts to open a volume that is in use.
const RETRY: Duration = Duration::from_millis(250);

/// All volumes and snapshots of the cluster, or only the named ones.
pub struct VolumeExports {
    pub devices: Devices,
    /// `None`: all.
    named: Option<BTreeSet<String>>,
    /// What clients are told in place of the size. The volume checks their requests against its own.
    pub(crate) announced_size: Option<u64>,
    pub(crate) reconnects_on_grow: bool,
    pub(crate) idle: Option<IdleClients>,
    pub(crate) losses: Losses,
}

impl VolumeExports {
    pub fn new(services: Services, named: &[String], mut options: Options) -> Self {
        options.snapshot_hook.get_or_insert_with(|| Freezer::without_program(&services.view));
        let named = (!named.is_empty()).then(|| named.iter().cloned().collect());
        Self {
            devices: Devices::new(services, options),
            named,
            announced_size: None,
            reconnects_on_grow: false,
            idle: None,
            losses: Losses::default(),
        }
    }

    /// Opens a volume or snapshot for the clients of this server.
    pub(crate) async fn device(&self, name: &str) -> Result<Device, VolumeError> {
        self.devices.open(name).await.inspect(|device| self.losses.opened(device))
    }

    /// The export for a client that uses these metadata contexts. Their snapshots stay open as long.
    async fn export(
        &self,
        device: Device,
        contexts: &[String],
    ) -> Result<VolumeExport, VolumeError> {
        let name = device.name().to_owned();
        // A client keeps the size that it was told when it connected.
        let mut info = info_of(&device);
        info.size = self.announced_size.unwrap_or(info.size);
        let mut export = VolumeExport {
            reconnects_on_grow: self.reconnects_on_grow,
            remembered: self.idle.clone().map(Remembered::new),
            user: device.is_shared().then(|| User::new(self.losses.clone())),
            ..VolumeExport::new(device, info)
        };
        let volume = name.split('@').next().unwrap_or(&name);
        for context in contexts {
            let Some(snapshot) = context.strip_prefix(DIRTY_BITMAP) else { continue };
            match self.devices.open(&format!("{volume}@{snapshot}")).await {
                Ok(base) => _ = export.bases.insert(context.clone(), base),
                Err(error) => {
                    export.close().await;
                    return Err(error);
                }
            }
        }
        export.device.count_as_connection();
        Ok(export)
    }

    async fn describe_second(
        &self,
        volume: &Volume,
        name: &SnapshotName,
    ) -> Result<ExportInfo, OpenError> {
        let second = second_named(volume, &name.snapshot).ok_or(OpenError::Unknown)?;
        if self.is_moving(&name.snapshot) {
            return Err(OpenError::Unknown);
        }
        let (services, options) = (self.devices.services(), self.devices.options());
        let size = async {
            let (volume, moment) = locate(services, volume, second.0, options).await?;
            size_at(services, &volume, moment, options).await
        };
        let size = size.await.map_err(|error| OpenError::Failed(Box::new(error)))?;
        Ok(info(&name.to_string(), size, Some(second.ms())))
    }

    /// Whether a client asks for a time like `now`. Its connections could get different seconds, or that of another client.
    fn is_moving(&self, time: &str) -> bool {
        self.named.is_none() && Second::is_relative(time)
    }

    pub(crate) fn serves(&self, name: &str) -> bool {
        self.named.as_ref().is_none_or(|named| named.contains(name))
    }
}

fn describe(volume: &Volume, source: &Source) -> Option<ExportInfo> {
    // The snapshots are in the order in which they were taken.
    let (info, older) = match source {
        Source::Volume(name) => (info(name, volume.size, None), &volume.snapshots[..]),
        Source::Snapshot(name) => {
            let found = volume.listed_snapshots().find(|it| it.name == name.snapshot)?;
            let place = volume.snapshots.iter().position(|it| it.id == found.id).unwrap_or(0);
            (
                info(&name.to_string(), found.size, Some(found.created_ms)),
                &volume.snapshots[..place],
            )
        }
    };
    let contexts = older
        .iter()
        .filter(|it| it.point().is_none())
        .map(|snapshot| format!("{DIRTY_BITMAP}{}", snapshot.name));
    Some(ExportInfo { contexts: contexts.collect(), ..info })
}

/// The names of all volumes and snapshots.
fn names<'a>(volumes: impl IntoIterator<Item = &'a Volume>) -> impl Iterator<Item = String> {
    volumes.into_iter().flat_map(|volume| {
        let snapshot = |snapshot: &Snapshot| format!("{}@{}", volume.name, snapshot.name);
        std::iter::once(volume.name.clone()).chain(volume.listed_snapshots().map(snapshot))
    })
}

/// Describes a device as it is now.
pub fn info_of(device: &Device) -> ExportInfo {
    info(device.name(), device.size(), device.taken_ms())
}

/// Describes a volume, or a snapshot that was taken then.
fn info(name: &str, size: u64, taken_ms: Option<u64>) -> ExportInfo {
    let description = match taken_ms {
        None => format!("volume {name}, {}", Bytes(size)),
        Some(ms) => format!("snapshot {name}, {}, taken at {}", Bytes(size), utc(ms)),
    };
    // All connections use the same writer, so a flush on one covers the others.
    let (read_only, multi_conn) = (taken_ms.is_some(), true);
    ExportInfo { read_only, multi_conn, description, ..ExportInfo::new(size) }
}

#[async_trait]
impl Exports for VolumeExports {
    async fn list(&self) -> Result<Vec<String>, ExportError> {
        let list = self.devices.services().meta.live_volumes().await;
        let list = list.map_err(|error| ExportError::new(Errno::Io, error))?;
        Ok(names(list.iter()).filter(|name| self.serves(name)).collect())
    }

    async fn info(&self, name: &str) -> Result<ExportInfo, OpenError> {
        self.info_with(name, &mut None).await
    }

    /// Reads a volume once for all its snapshots, which do not change.
    async fn info_with(&self, name: &str, memo: &mut Memo) -> Result<ExportInfo, OpenError> {
        if !self.serves(name) {
            return Err(OpenError::Unknown);
        }
        let source: Source = name.parse().map_err(|_| OpenError::Unknown)?;
        if let Source::Snapshot(_) = source
            && let Some(last) = memo.as_ref().and_then(|it| it.downcast_ref::<Volume>())
            && last.name == source.volume()
            && let Some(info) = describe(last, &source)
        {
            return Ok(info);
        }
        let found = self.devices.services().meta.volume_by_name(source.volume()).await;
        let found = found.map_err(|error| OpenError::Failed(Box::new(error)))?;
        let volume = found.ok_or(OpenError::Unknown)?;
        let info = describe(&volume, &source);
        if let (None, Source::Snapshot(name)) = (&info, &source) {
            return self.describe_second(&volume, name).await;
        }
        *memo = Some(Box::new(volume));
        info.ok_or(OpenError::Unknown)
    }

    async fn open(&self, name: &str, contexts: &[String]) -> Result<Arc<dyn Export>, OpenError> {
        if !self.serves(name) {
            return Err(OpenError::Unknown);
        }
        if name.split_once('@').is_some_and(|(_, time)| self.is_moving(time)) {
            // A snapshot may have that name.
            self.info(name).await?;
        }
        // If another server had the volume open and has died, its session ends soon. Its clients may be
        // the ones that connect here.
        let deadline = Instant::now() + 2 * self.devices.options().session_ttl;
        let is_held = |error: &VolumeError| {
            matches!(error, VolumeError::InUse { .. }) && Instant::now() < deadline
        };
        let take = || async { self.export(self.device(name).await?, contexts).await };
        match retry(RETRY, take, is_held).await {
            Ok(export) => Ok(Arc::new(export)),
            Err(VolumeError::NoSuchVolume { .. } | VolumeError::NoSuchSnapshot { .. }) => {
                Err(OpenError::Unknown)
            }
            Err(VolumeError::InUse { owner, .. }) => Err(OpenError::InUse { by: owner }),
            Err(error) => Err(OpenError::Failed(Box::new(error))),
        }
    }

    async fn resume(
        &self,
        name: &str,
        contexts: &[String],
        token: &[u8],
    ) -> Result<Arc<dyn Export>, OpenError> {
        if !self.serves(name) {
            return Err(OpenError::Unknown);
        }
        self.resume_export(name, contexts, token).await
    }
}

#[cfg(test)]
mod tests {
    use torus_client::fixtures::{volume, with_snapshots};

    use super::*;

    #[test]
    fn volumes_are_listed_with_their_snapshots() {
        let volumes = [with_snapshots(1, "disk"), volume(2, "log", None)];
        assert_eq!(names(&volumes).collect::<Vec<_>>(), ["disk", "disk@mon", "disk@tue", "log"]);
    }

    #[test]
    fn snapshots_are_read_only_and_have_their_own_size() {
        let mut disk = with_snapshots(1, "disk");
        disk.size = 4096;
        let told = |name: &str| {
            let info = describe(&disk, &name.parse().unwrap())?;
            Some((info.size, info.read_only, info.description))
        };
        let line = "volume disk, 4.0 KiB".to_owned();
        assert_eq!(told("disk"), Some((4096, false, line)));
        let line = "snapshot disk@mon, 10.0 GiB, taken at 2023-11-14T22:13:20Z".to_owned();
        assert_eq!(told("disk@mon"), Some((10 << 30, true, line)));
        assert_eq!(told("disk@sun"), None);
    }

    #[test]
    fn changes_are_offered_since_each_older_snapshot() {
        let disk = with_snapshots(1, "disk");
        let told = |name: &str| describe(&disk, &name.parse().unwrap()).unwrap().contexts;
        assert_eq!(told("disk"), ["qemu:dirty-bitmap:mon", "qemu:dirty-bitmap:tue"]);
        assert_eq!(told("disk@tue"), ["qemu:dirty-bitmap:mon"]);
        assert!(told("disk@mon").is_empty());
    }
}
