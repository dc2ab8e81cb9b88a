//! `torusctl host`: whole hosts join and leave. It builds on `torusctl disk`.

mod address;
mod checks;
mod credentials;
mod departure;
mod list;
mod setup;
mod ticket;

use torus_client::Failure;
use torus_client::cluster::Cluster;

use super::{lock, service};
use crate::ctl::arguments::{HostCommand, Loss};
use crate::report::Report;

pub(crate) async fn run(cluster: &Cluster, command: &HostCommand) -> Result<Report, Failure> {
    let lock = || service::check_installed("host").and_then(|()| lock());
    match command {
        HostCommand::Init(new) => {
            let _lock = lock()?;
            setup::init(new).await
        }
        HostCommand::Join { ticket, host } => {
            let _lock = lock()?;
            setup::join(ticket, host).await
        }
        HostCommand::Ticket { ttl } => ticket::run(cluster, *ttl).await,
        HostCommand::List => list::run(cluster).await,
        HostCommand::Leave { force, dry_run } => {
            let _lock = lock()?;
            departure::run(cluster, Loss { force: *force, lose_data: false }, *dry_run).await
        }
    }
}
