//! Opens a volume that becomes a device, or that is one already whose process is gone.

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::sleep;
use torus_client::Failure;
use torus_client::connection::Connection;
use torus_client::name::Source;
use torus_device::Devices;
use torus_metadata::{Error as MetadataError, Queries};
use torus_nbd::kernel::{self, Device, KernelError};
use torus_volume::OpenError;

use super::Options;
use super::choice::{existing, renamed};
use super::claim::{self, Claim, Identity};
use super::disk::{Disk, Outdated};
use crate::freeze::Freezer;
use crate::memory::Memory;

/// The pause between attempts to open the volume.
const RETRY: Duration = Duration::from_millis(250);
/// How long a process that was killed may take to end.
const ENDING: Duration = Duration::from_secs(2);

/// The device waits, but its volume has another name now, and another volume has this one.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} belongs to {now}, which was {name} when it was attached: run 'torusblk attach {now}' to reattach it",
    .device.display()
)]
struct Renamed {
    name: String,
    now: String,
    device: PathBuf,
}

/// An open volume.
pub(super) struct Opened {
    pub(super) disk: Disk,
    /// Its device, if it has one already.
    pub(super) waiting: Option<Device>,
    pub(super) _claim: Claim,
    pub(super) _connection: Connection,
}

/// Opens the volume. With `--wait`, or if its device waits, tries again as long as the cluster does not answer
/// or another client has the volume open.
pub(super) async fn open(
    addresses: &[String],
    options: Options,
    index: Option<u32>,
    memory: Memory,
) -> Result<Opened, Failure> {
    let mut last = String::new();
    loop {
        let mut attachment = Attachment::find(&options.volume, index).await?;
        let failure = match try_open(addresses, &options, index, &memory, &mut attachment).await {
            Ok((disk, connection)) => {
                let Attachment { device: waiting, claim: _claim, .. } = attachment;
                return Ok(Opened { disk, waiting, _claim, _connection: connection });
            }
            Err(failure) => failure,
        };
        let is_waiting = attachment.device.is_some();
        if let Some(device) = &attachment.device
            && let Some(if_mounted) = attachment.why_outdated(device, &failure)
        {
            detach_outdated(device, if_mounted).await?;
            continue;
        }
        if !(options.wait || is_waiting) || !is_temporary(&failure) {
            return Err(failure);
        }
        let error = failure.line();
        if error != last {
            tracing::warn!(error, "cannot open {} yet", options.volume);
            last = error;
        }
        sleep(RETRY).await;
    }
}

/// Writing what a file system has cached of an older state of the volume would damage it. `if_mounted` says so.
async fn detach_outdated(device: &Device, if_mounted: Failure) -> Result<(), Failure> {
    match kernel::detach(device, false).await {
        Err(KernelError::InUse { .. }) => Err(if_mounted),
        detached => {
            detached?;
            Ok(kernel::wait_until_detached(device).await?)
        }
    }
}

/// The right to serve a volume or a snapshot on this host, and its device if one waits.
struct Attachment {
    claim: Claim,
    device: Option<Device>,
    /// The name that the kernel knows: that of the time when it was attached.
    attached_as: Source,
}

impl Attachment {
    /// Looks for a device with this name.
    async fn find(name: &Source, index: Option<u32>) -> Result<Self, Failure> {
        let claim = Claim::take(name, ENDING).await?;
        let device = existing(&Device::attached()?, name, index)?;
        Ok(Self { claim, device, attached_as: name.clone() })
    }

    /// Finds out what to open: its present name and its ID. Volumes can be renamed while they are attached, so the
    /// ID decides which device belongs to which.
    async fn resolve(
        &mut self,
        connection: &Connection,
        name: &Source,
        index: Option<u32>,
    ) -> Result<(Source, Identity), Failure> {
        let volume = connection.services.meta.volume_by_name(name.volume()).await?;
        let wanted = volume.as_ref().and_then(|volume| Identity::of(volume, name));
        // A time like `now` is another second when it is read again.
        let exact =
            wanted.filter(|it| it.second.is_some()).and_then(|it| it.name(volume.as_ref()?));
        let exact = exact.unwrap_or_else(|| name.clone());
        let Some(device) = &self.device else {
            if let Some(wanted) = wanted {
                let is_its = |former: &Source| claim::source(former).is_ok_and(|it| it == wanted);
                if let Some((device, former)) = renamed(&Device::attached()?, name, index, is_its)?
                {
                    self.claim = Claim::take(&former, ENDING).await?;
                    (self.device, self.attached_as) = (Some(device), former);
                }
            }
            // Opening reports that it does not exist.
            return Ok((exact, wanted.unwrap_or_default()));
        };
        let held = self.claim.source();
        if wanted == Some(held) {
            return Ok((exact, held));
        }
        let holder = match held.volume() {
            Some(id) => connection.services.meta.volume_by_id(id).await?.map(|(_, it)| it),
            None => None,
        };
        let name = name.to_string();
        match holder.and_then(|volume| held.name(&volume)) {
            None => Err(OpenError::Outdated { name }.into()),
            Some(now) if wanted.is_none_or(|it| it.second.is_some() && held.second.is_some()) => {
                Ok((now, held))
            }
            Some(now) => {
                let (now, device) = (now.to_string(), device.path.clone());
                Err(Renamed { name, now, device }.into())
            }
        }
    }

    /// If the device cannot be continued, the error to report if it is mounted.
    fn why_outdated(&self, device: &Device, failure: &Failure) -> Option<Failure> {
        if let Some(Renamed { name, now, device }) = failure.cause() {
            let (name, now, device) = (name.clone(), now.clone(), device.clone());
            return Some(Renamed { name, now, device }.into());
        }
        let is_outdated = matches!(failure.cause(), Some(OpenError::Outdated { .. }));
        let name = self.attached_as.to_string();
        is_outdated.then(|| Outdated { name, device: device.path.clone() }.into())
    }
}

async fn try_open(
    addresses: &[String],
    options: &Options,
    index: Option<u32>,
    memory: &Memory,
    attachment: &mut Attachment,
) -> Result<(Disk, Connection), Failure> {
    let connection = Connection::open(addresses.to_vec()).await?;
    let (source, found) = attachment.resolve(&connection, &options.volume, index).await?;
    let mut volume_options = memory.disk_options(connection.global.cluster)?;
    if let Some(device) = &attachment.device {
        // The writes of --scratch were in the memory of the former process.
        if matches!(source, Source::Snapshot(_))
            && (options.scratch || device.attribute("ro")?.trim() == "0")
        {
            return Err(OpenError::Outdated { name: source.to_string() }.into());
        }
        (volume_options.holder, volume_options.must_continue) = (attachment.claim.holder(), true);
    }
    volume_options.snapshot_hook = Some(Freezer::without_program(&connection.services.view));
    crate::journal::remove_deleted(&connection.services, &volume_options, None);
    let holder = volume_options.holder;
    let devices = Devices::new(connection.services.clone(), volume_options);
    let volume = devices.open(&source.to_string()).await?;
    attachment.claim.record(found, holder)?;
    let options = Options { volume: source, ..options.clone() };
    Ok((Disk::new(options, &attachment.attached_as, volume), connection))
}

/// Whether a device that is in use can never be continued.
pub fn is_outdated(failure: &Failure) -> bool {
    failure.cause::<Outdated>().is_some()
}

fn is_temporary(failure: &Failure) -> bool {
    failure.cause::<MetadataError>().is_some()
        || matches!(
            failure.cause(),
            Some(OpenError::InUse { .. } | OpenError::TimedOut | OpenError::Metadata(_))
        )
}
