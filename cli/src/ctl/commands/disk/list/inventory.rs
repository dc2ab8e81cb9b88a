//! The devices that `torusctl disk list` shows beside the disks: the unused ones, and why the others are not offered.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use torus_client::Failure;
use torus_client::size::Bytes;

use crate::ctl::commands::disk::devices::Device;
use crate::ctl::commands::disk::host::{DISK_TIMEOUT, Host};
use crate::ctl::commands::disk::records::{Drive, OtherDevice, UnusedDevice};
use crate::ctl::commands::disk::survey::{Obstacle, Survey, Usability, unfitness};
use crate::report::{cell, table};

#[derive(Default)]
pub(super) struct Inventory {
    pub(super) unused: Vec<UnusedDevice>,
    pub(super) others: Vec<OtherDevice>,
}

impl Inventory {
    pub(super) async fn take(host: &Host, survey: Survey) -> Self {
        let (survey, mut this) = (Arc::new(survey), Self::default());
        let present = host.disks.iter().filter(|disk| disk.identity.is_some());
        let own: Vec<&str> =
            present.flat_map(|disk| &disk.mount).map(|it| it.number.trim()).collect();
        let has_own = |device: &&Device| device.tree().iter().any(|it| own.contains(&&*it.number));
        let drives = survey.devices.iter().filter(|drive| drive.size > 0 && !drive.is_virtual());
        let (mut active, drives): (Vec<&Device>, Vec<&Device>) = drives.partition(has_own);
        for (drive, verdict) in examine(&survey, drives).await {
            match verdict {
                Usability::Unused { content } => {
                    let (device, size) = (drive.path.display().to_string(), drive.size);
                    this.unused.push(UnusedDevice {
                        device,
                        size,
                        drive: drive.drive.clone(),
                        content,
                    });
                }
                Usability::Refused(obstacle) => {
                    if matches!(obstacle, Obstacle::Mounted { .. } | Obstacle::Below { .. }) {
                        active.push(drive);
                    }
                    // Nobody looks for the others, such as the images of snaps.
                    if unfitness(drive).is_none() || obstacle.tenant().is_some() {
                        this.others.push(record(drive, &obstacle));
                    }
                }
            }
        }
        // A drive in use may have a peer on a partition or a logical volume that is not. A RAID is on several drives.
        let inner = active.into_iter().flat_map(|drive| drive.tree().into_iter().skip(1));
        let inner =
            inner.filter(|device| device.children.is_empty() && device.mountpoint.is_none());
        let inner: BTreeMap<_, _> = inner.map(|device| (&device.path, device)).collect();
        for (device, verdict) in examine(&survey, inner.into_values().collect()).await {
            if let Usability::Refused(obstacle @ Obstacle::Peer { .. }) = verdict {
                this.others.push(record(device, &obstacle));
            }
        }
        this
    }

    /// The unused devices come last, next to the prompt.
    pub(super) fn tables(&self) -> String {
        let row = |device: &str, size: u64, drive: &Drive, last: &str| {
            let [model, serial] = [&drive.model, &drive.serial].map(|it| cell(it.as_ref(), "?"));
            vec![device.to_owned(), Bytes(size).to_string(), model, serial, last.to_owned()]
        };
        let mut text = String::new();
        if !self.others.is_empty() {
            let rows = self.others.iter().map(|it| row(&it.device, it.size, &it.drive, &it.reason));
            text += "\n";
            text += &table(
                &["OTHER DEVICE", ">SIZE", "?MODEL", "?SERIAL", "NOT OFFERED BECAUSE"],
                rows,
            );
        }
        if !self.unused.is_empty() {
            let rows = self.unused.iter().map(|UnusedDevice { device, size, drive, content }| {
                let content =
                    if content.is_empty() { "blank".to_owned() } else { content.join(", ") };
                row(device, *size, drive, &content)
            });
            text += "\n";
            text += &table(&["UNUSED DEVICE", ">SIZE", "MODEL", "SERIAL", "CONTENT"], rows);
        }
        text
    }
}

/// The devices must not overlap, or each would find the other in use.
async fn examine<'a>(
    survey: &Arc<Survey>,
    devices: Vec<&'a Device>,
) -> Vec<(&'a Device, Usability)> {
    let examine = async |device: &'a Device| {
        let (survey, examined) = (Arc::clone(survey), device.clone());
        let failure =
            match timeout(DISK_TIMEOUT, spawn_blocking(move || survey.examine(&examined))).await {
                Ok(Ok(verdict)) => return (device, verdict),
                Ok(Err(panic)) => panic.into(),
                Err(_) => Failure::failed("it does not answer in time"),
            };
        (device, Usability::Refused(Obstacle::Unknown(failure)))
    };
    join_all(devices.into_iter().map(examine)).await
}

fn record(device: &Device, obstacle: &Obstacle) -> OtherDevice {
    let identity = obstacle.tenant().map(|tenant| tenant.identity).unwrap_or_default();
    OtherDevice {
        device: device.path.display().to_string(),
        size: device.size,
        drive: device.drive.clone(),
        reason: obstacle.to_string(),
        hint: obstacle.advice(),
        peer: identity.peer.map(|peer| peer.0),
        cluster: identity.cluster,
    }
}
