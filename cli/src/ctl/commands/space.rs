//! `torusctl space`.

use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::size::Bytes;
use torus_client::status::space::Space;
use torus_client::text::count;

use crate::ctl::arguments::SpaceArguments;
use crate::report::{Report, cell, table};

pub(super) async fn run(cluster: &Cluster, arguments: &SpaceArguments) -> Result<Report, Failure> {
    let space = Space::read(cluster, arguments.class.clone(), arguments.replication).await?;
    let mut row = vec![space.replication.to_string(), cell(space.class.as_ref(), "any")];
    row.extend([space.usable, space.used, space.free].map(|bytes| Bytes(bytes).to_string()));
    let mut text = table(&[">COPIES", "CLASS", ">USABLE", ">USED", ">FREE"], [row]);
    if space.silent_peers > 0 {
        let peers = count(space.silent_peers, "disk");
        text += &format!("{peers} did not answer at once, so the figures are estimates.\n");
    }
    Ok(Report::new(text, space))
}
