//! `torusctl volume resize`, for one volume.

use std::path::Path;
use std::time::Duration;

use torus_client::cluster::{Cluster, wait_for};
use torus_client::records::volumes::VolumeResult;
use torus_client::size::{self, Bytes, Rounding};
use torus_client::volumes::operations::{self, Shrinking};
use torus_client::{Code, Failure};
use torus_host::devices;
use torus_metadata::Volume;

use crate::ctl::progress::Progress;
use crate::report::Report;
use crate::system::fstab;

/// An attached disk follows its volume within two seconds, unless its I/O is blocked.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn resize(
    cluster: &Cluster,
    volume: &Volume,
    size: Bytes,
    rounding: Rounding,
    discard: bool,
    limit: Duration,
) -> Result<Report, Failure> {
    let (name, former) = (&volume.name, volume.size);
    let shrinking = if discard { Shrinking::Discard } else { Shrinking::IfUnused };
    let progress = Progress::idle();
    let resizing = operations::resize(cluster, volume, size, rounding, shrinking, limit, &progress);
    let resized = resizing.await.map_err(|failure| {
        // A program that has the volume open reports data beyond the new size without its code.
        if discard || size.0 >= former || !matches!(failure.code(), Code::Unsafe | Code::Failed) {
            return failure;
        }
        failure.with_hint(format!(
            "this would shrink {name} from {}; to grow it by {size} instead, write a + before the size",
            Bytes(former)
        ))
    })?;
    let size = resized.value.size;
    let device = Path::new(fstab::VOLUMES).join(name);
    // The next command is usually resize2fs, which would find nothing to do before the disk has followed.
    let has_followed = async || Ok((devices::size(&device).ok() != Some(former)).then_some(()));
    if size > former {
        wait_for(DEVICE_TIMEOUT, has_followed).await?;
    }
    let clients = match volume.user().is_some() && devices::size(&device).ok() != Some(size) {
        true => " A mounted disk follows within seconds; other clients must reconnect.",
        false => "",
    };
    let [from, to] = [former, size].map(size::of_volume);
    let text = format!("Resized volume {name} from {from} to {to}.{clients}\n");
    let mut report = Report::new(text, VolumeResult::Resized { name, size, former_size: former });
    if size > former {
        let step = format!("grow its file system, as with 'sudo resize2fs {}'", device.display());
        report = report.with_next_step(step);
    }
    Ok(report.with_changed(size != former).with_warnings(resized.warnings))
}
