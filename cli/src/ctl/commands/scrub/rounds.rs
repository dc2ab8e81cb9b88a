//! When each peer has last verified all its copies.

use serde_json::{Value, json};
use torus_blockstore::PeerId;
use torus_client::Failure;
use torus_client::clock::{now_ms, span, utc};
use torus_client::cluster::Cluster;
use torus_client::metadata::{Daemon, Metadata};
use torus_host::output;
use torus_metadata::{Peer, Report as Reported, Scrub};

use crate::report::{Report, cell, table};

pub(super) async fn record_end(cluster: &Cluster, peer: PeerId) {
    let report = Reported::Scrub(peer, Scrub { left_ms: None, ended_ms: Some(now_ms()) });
    if let Err(error) = cluster.meta().renew(None, Some(report)).await {
        output::print_error(&format!("'scrub --status' will not show this scrub: {error}\n"));
    }
}

pub(crate) async fn status(cluster: &Cluster) -> Result<Report, Failure> {
    let (metadata, activity) = (Metadata::read(cluster).await?, cluster.activity().await?);
    let scrub = |peer: &Peer| {
        (Daemon::from(peer), activity.scrubs.get(&peer.id).copied().unwrap_or_default())
    };
    let mut peers: Vec<_> =
        metadata.peers.iter().filter(|it| it.stores_blocks()).map(scrub).collect();
    peers.sort_by_key(|(daemon, _)| daemon.id);
    let rows = peers.iter().map(|(daemon, it)| {
        vec![daemon.to_string(), cell(it.ended_ms.map(utc), "-"), cell(it.left_ms.map(span), "?")]
    });
    let json = peers.iter().map(
        |(daemon, it)| json!({ "id": daemon.id, "ended_ms": it.ended_ms, "left_ms": it.left_ms }),
    );
    Ok(Report::new(
        table(&["PEER", "LAST END", "NEXT END IN"], rows),
        json!({ "peers": json.collect::<Value>() }),
    ))
}
