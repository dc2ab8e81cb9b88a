//! `torusctl disk list`: the disks and the unused devices of this host, also while the cluster does not answer.

use futures::future::join_all;
use nix::unistd::geteuid;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use torus_client::address::Address;
use torus_client::cluster::Cluster;
use torus_client::size::Bytes;
use torus_client::status::overview::Overview;
use torus_client::status::peers::{Peers, share};
use torus_client::{Code, Failure};

use super::access;
use super::devices::Device;
use super::host::{DISK_TIMEOUT, Disk, Host};
use super::records::{DiskList, DiskRecord, Drive, Listed, UnusedDevice};
use crate::report::{Report, cell, table};

const HEADING: [&str; 12] = [
    "DIRECTORY",
    "DEVICE",
    "SERVICE",
    "SYSTEMD",
    ">PEER",
    "ADDRESS",
    "STATE",
    ">SIZE",
    ">USED",
    "HTTP",
    "MODEL",
    "SERIAL",
];

pub(super) async fn run(cluster: &Cluster) -> Result<Report, Failure> {
    let mut host = Host::read().await?;
    let peers = read_peers(cluster, &mut host).await;
    let (mut rows, mut disks) = (Vec::new(), Vec::new());
    for disk in &host.disks {
        let mut all = peers.iter().flat_map(|peers| &peers.peers);
        let row = all.find(|row| Some(&row.daemon) == disk.peer.as_ref());
        let state = peers
            .is_ok()
            .then(|| row.map_or("not in the cluster".to_owned(), |row| row.state_text()));
        let (size, used) = row.map_or((None, None), |row| (row.size, row.used));
        let service_state = disk.service.state()?;
        rows.push(vec![
            disk.dir.display().to_string(),
            cell(device(disk), "?"),
            disk.service.to_string(),
            service_state.clone(),
            cell(row.and_then(|row| row.daemon.id), "-"),
            cell(disk.address(), "?"),
            cell(state.as_ref(), "?"),
            cell(size.map(Bytes), "?"),
            cell(used.zip(size).map(|(used, size)| share(used, size)), "?"),
            cell(http_address(disk), "-"),
            labels(&disk.drives, |drive| &drive.model),
            labels(&disk.drives, |drive| &drive.serial),
        ]);
        disks.push(Listed { disk: record(disk), service_state, state, size, used });
    }
    let mut text = match rows.is_empty() {
        true => "This host has no disks. Add one with 'torusctl disk add DEVICE'.\n".to_owned(),
        false => table(&HEADING, rows),
    };
    let unused_devices = if geteuid().is_root() { Some(unused(host.devices).await) } else { None };
    if let Some(devices @ [_, ..]) = unused_devices.as_deref() {
        let row = |UnusedDevice { device, size, drive, content }: &UnusedDevice| {
            let [model, serial] = [&drive.model, &drive.serial].map(|it| cell(it.as_ref(), "?"));
            let content = if content.is_empty() { "blank".to_owned() } else { content.join(", ") };
            vec![device.clone(), Bytes(*size).to_string(), model, serial, content]
        };
        text += "\n";
        text += &table(
            &["UNUSED DEVICE", ">SIZE", "MODEL", "SERIAL", "CONTENT"],
            devices.iter().map(row),
        );
    }
    Ok(Report { failure: peers.err(), ..Report::new(text, DiskList { disks, unused_devices }) })
}

/// A device that hangs or cannot be read is of no use either, so it is left out.
async fn unused(devices: Vec<Device>) -> Vec<UnusedDevice> {
    let probe = async |device: Device| {
        let probing = spawn_blocking(move || {
            let content = device.is_unused().ok()?.then(|| device.content().ok())??;
            let Device { path, size, drive, .. } = device;
            Some(UnusedDevice { device: path.display().to_string(), size, drive, content })
        });
        timeout(DISK_TIMEOUT, probing).await.ok()?.ok()?
    };
    join_all(devices.into_iter().map(probe)).await.into_iter().flatten().collect()
}

fn labels(drives: &[Drive], label: fn(&Drive) -> &Option<String>) -> String {
    let known = drives.iter().filter_map(|drive| label(drive).clone());
    cell(known.reduce(|all, next| format!("{all}, {next}")), "?")
}

async fn read_peers(cluster: &Cluster, host: &mut Host) -> Result<Peers, Failure> {
    let overview = Overview::read(&access::connect(cluster, host, None).await?).await?;
    let silent = || {
        Failure::new(Code::Unavailable, "the metadata does not answer")
            .with_hint("see 'torusctl status'")
    };
    let store = overview.store.ok_or_else(silent)?;
    host.find_peers(&store.metadata)?;
    Ok(store.peers)
}

pub(super) fn record(disk: &Disk) -> DiskRecord {
    let peer = disk.peer.as_ref();
    DiskRecord {
        data_dir: disk.dir.display().to_string(),
        device: device(disk).map(str::to_owned),
        service: disk.service.to_string(),
        config: disk.service.config_file().display().to_string(),
        id: peer.and_then(|peer| peer.id),
        uuid: peer.and_then(|peer| peer.uuid),
        address: disk.address().map(|address| address.to_string()),
        http_address: http_address(disk).map(|address| address.to_string()),
        drives: disk.drives.clone(),
    }
}

pub(super) fn http_address(disk: &Disk) -> Option<Address> {
    disk.config.ports().http.map(|port| disk.config.http_address_at(port))
}

fn device(disk: &Disk) -> Option<&str> {
    disk.mount.as_ref()?.device.as_deref()
}
