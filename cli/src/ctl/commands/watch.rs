//! `torusctl watch`: prints changes of the metadata as they happen, one line each, until it is interrupted.

mod view;

use futures::StreamExt;
use torus_base::chain;
use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_host::{interrupt, output};
use torus_metadata::{Error, EventKind, Revision, follow};
use view::View;

use crate::ctl::arguments::WatchArguments;

/// Prints until it is interrupted, or nobody reads any more.
pub(super) async fn run(
    cluster: &Cluster,
    arguments: &WatchArguments,
    json: bool,
) -> Result<(), Failure> {
    let stop = interrupt::token()?;
    cluster.reach().await?;
    let wanted: Vec<EventKind> = arguments.kinds.iter().map(|kind| view::events(*kind)).collect();
    let from = arguments.from.map(Revision);
    let mut updates = follow(cluster.meta(), from, wanted.into());
    let mut view = View::new(&arguments.kinds);
    while let Some(Some(update)) = stop.run_until_cancelled(updates.next()).await {
        if let Err(error) = &update
            && !matches!(error, Error::Compacted { .. })
        {
            // Standard output is for programs.
            output::print_error(&format!("{}; trying another peer\n", chain(error)));
        }
        let mut text = String::new();
        for line in view.take(update) {
            let line = if json { Some(line.json.to_string()) } else { line.text };
            text.extend(line.map(|line| line + "\n"));
        }
        if !output::print(&text)? {
            break;
        }
    }
    Ok(())
}
