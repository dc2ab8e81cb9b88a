//! `torusctl host list`.

use serde::Serialize;
use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::size::Bytes;
use torus_client::status::overview::Overview;
use torus_client::status::peers::{Row, share};

use crate::report::{Report, Tone, cell, table};

#[derive(Serialize)]
struct HostList {
    hosts: Vec<HostRecord>,
}

#[derive(Serialize)]
struct HostRecord {
    host: Option<String>,
    /// What it calls itself, if `host` is a number.
    host_name: Option<String>,
    state: String,
    #[serde(skip)]
    tone: Tone,
    disks: usize,
    disks_up: usize,
    /// Of the disks that store blocks.
    size: u64,
    /// `None` if one of them does not answer.
    used: Option<u64>,
}

pub(super) async fn run(cluster: &Cluster) -> Result<Report, Failure> {
    let overview = Overview::read(cluster).await?;
    let hosts = Vec::from_iter(overview.known()?.peers.by_host().iter().map(|it| record(it)));
    let row = |it: &HostRecord| {
        let host = cell(it.host.as_ref(), "?");
        vec![
            it.host_name.as_ref().map_or_else(|| host.clone(), |name| format!("{name} ({host})")),
            it.tone.paint(&it.state),
            it.disks.to_string(),
            Bytes(it.size).to_string(),
            cell(it.used.map(|used| share(used, it.size)), "?"),
        ]
    };
    let text = table(&["HOST", "STATE", ">DISKS", ">SIZE", ">USED"], hosts.iter().map(row));
    Ok(Report::new(text, HostList { hosts }))
}

fn record(daemons: &[&Row]) -> HostRecord {
    let disks = || daemons.iter().filter(|it| it.stores_blocks());
    let up = daemons.iter().filter(|it| it.is_up()).count();
    let state = match daemons.iter().all(|it| it.state_text() == daemons[0].state_text()) {
        true => daemons[0].state_text(),
        false => format!("{up} of {} up", daemons.len()),
    };
    HostRecord {
        host: daemons[0].host.clone(),
        host_name: daemons[0].host_name.clone(),
        state,
        tone: daemons.iter().map(|it| Tone::from(&it.state)).max().unwrap_or(Tone::Bad),
        disks: disks().count(),
        disks_up: disks().filter(|it| it.is_up()).count(),
        size: disks().filter(|it| it.member).filter_map(|it| it.size).sum(),
        used: disks().filter(|it| it.member).map(|it| it.used).sum(),
    }
}
