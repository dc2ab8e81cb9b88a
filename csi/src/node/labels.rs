//! What a node tells other nodes and the controller, by labels of a volume.
//!
//! | label | value | says |
//! |---|---|---|
//! | `kept-for` | `SECONDS/NODE` | The driver of this node is being replaced, so its pods have not ended. It holds until this time. |
//! | `lost-on` | `NODE` | The pods on this node can no longer use the volume. |

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use tonic::Status;
use torus_client::Failure;
use torus_client::clock::{now_ms, utc};
use torus_metadata::{Client, Command, MetadataService, Volume, VolumeSetting};

use super::Node;
use super::notes::{Disk, Folder, Labelled, Staged};
use crate::{Sharing, names};

/// How long a new driver may take to start. A node that fails meanwhile keeps its volumes for the rest of it.
const KEPT_SECONDS: u64 = 120;
/// A cluster that does not answer must not hold up the driver.
const LABEL_TIMEOUT: Duration = Duration::from_secs(3);

/// An empty value removes a label.
pub(super) async fn set(
    meta: &Client,
    volume: &Volume,
    labels: &[(&str, &str)],
) -> Result<(), Failure> {
    let settings =
        labels.iter().map(|&(key, value)| VolumeSetting::Label(key.into(), value.into()));
    let settings = settings.collect();
    Ok(meta.execute(Command::ChangeVolume { volume: volume.id, settings }).await.map(drop)?)
}

impl Node {
    fn kept_until(&self, seconds: &str) -> String {
        format!("{seconds}/{}", names::label(&self.options.name))
            .chars()
            .take(names::LABEL_MAX)
            .collect()
    }

    /// Removes the labels of this node. Fails if the volume is kept for another one.
    pub(super) async fn clear_labels(&self, meta: &Client, volume: &Volume) -> Result<(), Status> {
        let mut own = Vec::new();
        if volume.labels.get(Volume::LOST_ON) == Some(&names::label(&self.options.name)) {
            own.push((Volume::LOST_ON, ""));
        }
        if let Some(value) = volume.labels.get(Volume::KEPT_FOR) {
            let (seconds, node) = value.split_once('/').unwrap_or_default();
            let until_ms = seconds.parse().unwrap_or(0_u64).saturating_mul(1000);
            // One that is far ahead is from a wrong clock.
            if *value != self.kept_until(seconds)
                && (now_ms()..now_ms() + 2000 * KEPT_SECONDS).contains(&until_ms)
            {
                let (name, until) = (&volume.name, utc(until_ms));
                return Err(Status::failed_precondition(format!(
                    "volume {name} is in use by node {node}, whose driver is being replaced; it is kept until {until}"
                )));
            }
            own.push((Volume::KEPT_FOR, ""));
        }
        if !own.is_empty() {
            set(meta, volume, &own).await?;
        }
        Ok(())
    }

    /// A loss is reported once the controller has dealt with that of another node.
    async fn label(&self, folder: &Folder, key: &str, value: &str) -> Result<(), Status> {
        let meta = self.meta(folder).await?;
        let volume = self.volume(folder, &meta).await?;
        if key == Volume::KEPT_FOR || !volume.labels.contains_key(key) {
            folder.write(&Labelled { epoch: volume.epoch.0 })?;
            set(&meta, &volume, &[(key, value)]).await?;
        }
        Ok(())
    }

    /// Before the driver ends. The first process of a container takes the disks with it, and their locks.
    pub(crate) async fn leave(&self) {
        let value = self.kept_until(&(now_ms() / 1000 + KEPT_SECONDS).to_string());
        let keep = async |folder: Folder| {
            let writes_alone =
                |it: Staged| !matches!(it.usage.sharing, Sharing::ManyRead | Sharing::ManyWrite);
            if folder.read()?.is_some_and(writes_alone) && self.is_served(&folder) {
                // It is never released: the check of the disks would remove the label.
                std::mem::forget(self.disks.lock(&folder).await);
                self.label(&folder, Volume::KEPT_FOR, &value).await?;
            }
            Ok(())
        };
        if std::process::id() == 1 {
            join_all(
                Folder::all(&self.options.notes)
                    .unwrap_or_default()
                    .into_iter()
                    .map(|it| attempt(keep(it))),
            )
            .await;
        }
    }

    /// Reports a disk that is lost, and ends the reservation of one that is served again.
    pub(super) async fn update_labels(&self, folder: &Folder) {
        attempt(async {
            let (Some(disk), labelled) = (folder.read::<Disk>()?, folder.read::<Labelled>()?)
            else {
                return Ok(());
            };
            let has_pods = folder.read::<Staged>()?.is_some_and(|it| !it.pods.is_empty());
            match (disk.lost, labelled) {
                (Some(_), _) if has_pods => {
                    self.label(folder, Volume::LOST_ON, &names::label(&self.options.name)).await
                }
                // The lock of the former process may not have expired yet.
                (None, Some(former)) if self.is_served(folder) => {
                    self.unlabel(folder, |it| it.lock.is_some() && it.epoch.0 > former.epoch).await
                }
                _ => Ok(()),
            }
        })
        .await;
    }

    /// Removes the labels that this node has set, if it is time.
    pub(super) async fn unlabel(
        &self,
        folder: &Folder,
        is_time: impl Fn(&Volume) -> bool,
    ) -> Result<(), Status> {
        if folder.read::<Labelled>()?.is_some() {
            let meta = self.meta(folder).await?;
            let volume = self.volume(folder, &meta).await?;
            if is_time(&volume) {
                self.clear_labels(&meta, &volume).await?;
                folder.remove::<Labelled>()?;
            }
        }
        Ok(())
    }
}

/// Labels only help. Without them, the lock of the volume still keeps it safe.
pub(super) async fn attempt(change: impl Future<Output = Result<(), Status>>) {
    if let Err(status) = timeout(LABEL_TIMEOUT, change)
        .await
        .unwrap_or_else(|_| Err(Status::unavailable("the cluster does not answer")))
    {
        tracing::warn!(error = status.message(), "cannot change the labels of a volume");
    }
}
