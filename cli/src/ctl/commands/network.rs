//! `torusctl network`.

use serde::Serialize;
use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::peers::network::{HostPath, paths};

use crate::report::{Report, cell, table};

#[derive(Serialize)]
struct Network {
    paths: Vec<HostPath>,
}

pub(super) async fn run(cluster: &Cluster) -> Result<Report, Failure> {
    let paths = paths(cluster).await?;
    let row = |it: &HostPath| {
        let round_trip = it.round_trip_micros.map(|it| format!("{:.2} ms", f64::from(it) / 1000.0));
        vec![
            it.from.clone(),
            it.to.clone(),
            it.state.to_owned(),
            cell(round_trip, "-"),
            cell(it.loss_percent.map(|it| format!("{it:.1}%")), "-"),
            cell(it.packet_bytes, "-"),
        ]
    };
    let text = match paths.is_empty() {
        true => "No paths are known: there is only one host, or the daemons have just started.\n"
            .to_owned(),
        false => {
            table(&["FROM", "TO", "STATE", "ROUND TRIP", "LOSS", "MTU"], paths.iter().map(row))
        }
    };
    Ok(Report::new(text, Network { paths }))
}
