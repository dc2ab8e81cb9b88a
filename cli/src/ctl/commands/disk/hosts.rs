//! `torusctl host`: whole hosts join and leave. It builds on `torusctl disk`.

mod address;
mod checks;
mod credentials;
mod list;
mod setup;
mod ticket;

use torus_client::cluster::Cluster;
use torus_client::text::some_names;
use torus_client::{Code, Failure};
use torus_frontend::attach::list::attached;

use super::host::Host;
use super::records::HostLeft;
use super::{leave, lock, open, service};
use crate::ctl::arguments::{HostCommand, Loss};
use crate::ctl::dry_run::DryRun;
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
            leave(cluster, Loss { force: *force, lose_data: false }, *dry_run).await
        }
    }
}

async fn leave(cluster: &Cluster, loss: Loss, dry_run: DryRun) -> Result<Report, Failure> {
    let mut host = Host::read().await?;
    host.leave_out_unused()?;
    if host.disks.is_empty() {
        let report = Report::new(
            "This host runs no daemon, so it has nothing to leave.\n",
            HostLeft::default(),
        );
        return Ok(report.with_changed(false));
    }
    // They reach the cluster through the daemons of this host, and with its credentials.
    let volumes = attached()?;
    if !volumes.is_empty() {
        let names = some_names(volumes.iter().map(|it| &*it.volume));
        return Err(Failure::new(Code::InUse, format!("this host still uses {names}"))
            .with_hint("run 'sudo torusblk unmount VOLUME' for each"));
    }
    let (host, session) = open(cluster, None).await?;
    let check = async |it: &Cluster| leave::check_all(&host, &session.with(it), loss).await;
    if let Some(report) = dry_run.check(&session.cluster, check).await? {
        return Ok(report);
    }
    let mut to_do = leave::remove_all(&host, &session, loss).await?;
    // The members that are left. Those of this host have just been stopped.
    let mut others = session.cluster.addresses.clone();
    others.retain(|it| host.disks.iter().all(|disk| disk.address().as_ref() != Some(it)));
    to_do.extend(credentials::revoke(&session.cluster.at(&others)).await.err().map(|failure| {
        format!("revoke the credentials of this host with 'torusctl client' ({})", failure.line())
    }));
    to_do.push(
        "erase its disks once the cluster is healthy: they still have the cluster's key".into(),
    );
    let removed = host.disks.iter().map(super::list::record).collect();
    let text = format!("This host has left the cluster.\n{}", super::records::tasks(&to_do));
    Ok(Report::new(text, HostLeft { removed, to_do }).with_changed(true))
}
