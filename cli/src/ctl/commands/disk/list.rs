//! `torusctl disk list`: the disks and the other devices of this host, also while the cluster does not answer.

mod inventory;

use nix::unistd::geteuid;
use torus_client::address::Address;
use torus_client::cluster::Cluster;
use torus_client::metadata::Metadata;
use torus_client::size::Bytes;
use torus_client::status::overview::Overview;
use torus_client::status::peers::{DiskFaults, Peers, share};
use torus_client::{Code, Failure};

use self::inventory::Inventory;
use super::access;
use super::host::{Disk, Host};
use super::records::{DiskList, DiskRecord, Drive, Listed};
use super::survey::Survey;
use super::tenant::Roster;
use crate::report::{Report, Tone, cell, table};

const HEADING: [&str; 13] = [
    "DIRECTORY",
    "DEVICE",
    "?SERVICE",
    "?SYSTEMD",
    "?>ID",
    "?ADDRESS",
    "STATE",
    ">SIZE",
    ">USED",
    "?HTTP",
    "?MODEL",
    "?SERIAL",
    "FAULTS",
];

pub(super) async fn run(cluster: &Cluster) -> Result<Report, Failure> {
    let mut host = Host::read().await?;
    let peers = read_peers(cluster, &mut host).await;
    let (mut rows, mut disks) = (Vec::new(), Vec::new());
    for disk in &host.disks {
        let mut all = peers.iter().flat_map(|(peers, _)| &peers.peers);
        let row = all.find(|row| Some(&row.daemon) == disk.peer.as_ref());
        let state = peers
            .is_ok()
            .then(|| row.map_or("not in the cluster".to_owned(), |row| row.state_text()));
        let (size, used) = row.map_or((None, None), |row| (row.size, row.used));
        let tone = row.map_or(Tone::Doubtful, |row| Tone::from(&row.state));
        let faults = row.map(|row| row.faults);
        let service_state = disk.service.unit().state()?;
        rows.push(vec![
            disk.dir.display().to_string(),
            cell(disk.device(), "missing"),
            disk.service.to_string(),
            service_state.clone(),
            cell(row.and_then(|row| row.daemon.id), "-"),
            cell(disk.address(), "?"),
            cell(state.as_ref().map(|it| tone.paint(it)), "?"),
            cell(size.map(Bytes), "?"),
            cell(used.zip(size).map(|(used, size)| share(used, size)), "?"),
            cell(http_address(disk), "-"),
            labels(&disk.drives, |drive| &drive.model),
            labels(&disk.drives, |drive| &drive.serial),
            cell(faults.map(faults_text), "?"),
        ]);
        disks.push(Listed { disk: record(disk), service_state, state, size, used, faults });
    }
    let mut text = match rows.is_empty() {
        true => "This host has no disks. Add one with 'torusctl disk add DEVICE'.\n".to_owned(),
        false => table(&HEADING, rows),
    };
    let mut list = DiskList { disks, unused_devices: None, other_devices: None };
    let roster = Roster::of(&host, peers.as_ref().ok().map(|(_, metadata)| metadata));
    let mut failure = peers.err();
    if geteuid().is_root() {
        match Survey::take(roster) {
            Ok(survey) => {
                let found = Inventory::take(&host, survey).await;
                text += &found.tables();
                (list.unused_devices, list.other_devices) =
                    (Some(found.unused), Some(found.others));
            }
            Err(error) => failure = failure.or(Some(error.context("cannot list the devices"))),
        }
    }
    Ok(Report { failure, ..Report::new(text, list) })
}

fn faults_text(faults: DiskFaults) -> String {
    match (faults.is_failing, faults.line()) {
        (true, line) => format!("failing{}", line.map(|it| format!(": {it}")).unwrap_or_default()),
        (false, line) => cell(line, "-"),
    }
}

fn labels(drives: &[Drive], label: fn(&Drive) -> &Option<String>) -> String {
    let known = drives.iter().filter_map(|drive| label(drive).clone());
    cell(known.reduce(|all, next| format!("{all}, {next}")), "?")
}

async fn read_peers(cluster: &Cluster, host: &mut Host) -> Result<(Peers, Metadata), Failure> {
    let overview = Overview::read(&access::connect(cluster, host, None).await?).await?;
    let silent = || {
        Failure::new(Code::Unavailable, "the metadata does not answer")
            .with_hint("see 'torusctl status'")
    };
    let store = overview.store.ok_or_else(silent)?;
    host.find_peers(&store.metadata)?;
    Ok((store.peers, store.metadata))
}

pub(super) fn record(disk: &Disk) -> DiskRecord {
    let peer = disk.peer.as_ref();
    DiskRecord {
        data_dir: disk.dir.display().to_string(),
        device: disk.device().map(str::to_owned),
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
