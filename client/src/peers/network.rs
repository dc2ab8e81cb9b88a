//! The paths between the hosts, as the daemons have probed them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use torus_health::bad_paths;
use torus_metadata::{
    FeatureLevel, HealthReports, LinkState, Peer, Presence, Queries, is_loopback,
};

use super::reach::ask_voters;
use crate::Failure;
use crate::cluster::{Cluster, wait_for};
use crate::status::group::Group;
use crate::status::problems::of_paths;

/// Long enough for a new daemon to find the size of the packets that pass.
const FIRST_PROBES: Duration = Duration::from_secs(8);

/// The path from one host to another. One that is down has no figures.
#[derive(Debug, Serialize, JsonSchema)]
pub struct HostPath {
    pub from: String,
    pub to: String,
    pub state: &'static str,
    pub round_trip_micros: Option<u32>,
    pub loss_percent: Option<f64>,
    pub packet_bytes: Option<u32>,
}

/// Without a majority, only the paths from the voters are known, and they have no figures.
pub async fn paths(cluster: &Cluster) -> Result<Vec<HostPath>, Failure> {
    let group = Group::read(cluster).await?;
    if !group.has_quorum() {
        let peers = cluster.stale().query(Queries::peers).await?;
        return Ok(paths_of(&peers, &ask_voters(&peers, &group, |_| true).await));
    }
    probed(cluster).await
}

async fn probed(cluster: &Cluster) -> Result<Vec<HostPath>, Failure> {
    let (peers, symptoms) = tokio::try_join!(cluster.query(Queries::peers), cluster.symptoms())?;
    Ok(paths_of(&peers, &symptoms))
}

pub fn paths_of(peers: &[Peer], symptoms: &HealthReports) -> Vec<HostPath> {
    let hosts: BTreeMap<_, _> = peers.iter().map(|it| (it.id, it.host())).collect();
    let by_hosts = symptoms
        .paths
        .iter()
        .filter_map(|(from, path)| Some(((*hosts.get(from)?, *hosts.get(&path.to)?), path)));
    let rows = BTreeMap::from_iter(by_hosts).into_iter().map(|((from, to), path)| {
        let passing = Some(path).filter(|it| it.packet_bytes > 0);
        let measured = passing.filter(|it| it.passage != LinkState::Narrow);
        HostPath {
            from: from.to_owned(),
            to: to.to_owned(),
            state: match path.passage {
                LinkState::Clear if path.loss_permille >= 20 => "congested",
                LinkState::Clear => "ok",
                LinkState::Lossy => "lossy",
                LinkState::Narrow => "mtu-mismatch",
                LinkState::Flapping => "flapping",
                LinkState::Down => "down",
            },
            round_trip_micros: measured.map(|it| it.round_trip_micros),
            loss_percent: measured.map(|it| f64::from(it.loss_permille) / 10.0),
            packet_bytes: passing.map(|it| it.packet_bytes),
        }
    });
    rows.collect()
}

/// What is wrong with the paths between the running hosts. It waits for their first probes.
pub async fn warnings(cluster: &Cluster) -> Vec<String> {
    let unchecked = |it: Failure| vec![format!("the network was not checked: {}", it.line())];
    check(cluster).await.unwrap_or_else(unchecked)
}

async fn check(cluster: &Cluster) -> Result<Vec<String>, Failure> {
    let mut peers = cluster.query(Queries::peers).await?;
    peers.retain(|it| {
        it.stores_blocks()
            && !is_loopback(&it.address)
            && !matches!(it.presence, Presence::Absent { ms: 1.. })
    });
    let hosts: BTreeSet<_> = peers.iter().map(|it| it.host()).collect();
    if hosts.len() < 2 || cluster.check_level(FeatureLevel::SYMPTOMS).await?.is_err() {
        return Ok(Vec::new());
    }
    let all_probed = async || {
        let mut paths = probed(cluster).await?;
        paths.retain(|it| hosts.contains(&*it.from) && hosts.contains(&*it.to));
        Ok((paths.len() == hosts.len() * (hosts.len() - 1)).then_some(()))
    };
    let is_complete = wait_for(FIRST_PROBES, all_probed).await?.is_some();
    let found = bad_paths(peers.iter(), &cluster.symptoms().await?, 0);
    let unknown =
        (!is_complete).then(|| "not all paths are probed yet: see 'torusctl network'".to_owned());
    Ok(found.iter().filter_map(of_paths).map(|it| it.message).chain(unknown).collect())
}
