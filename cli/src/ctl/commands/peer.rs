//! `torusctl peer`: the daemons of the cluster, as stores of blocks and as members of the Raft group.

mod blocks;
pub(super) mod results;
mod workers;

use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::metadata::{Metadata, names};
use torus_client::peer_name::PeerName;
use torus_client::peers::leave::{self, Force};
use torus_client::peers::{add, faults, stop};
use torus_client::records::peers::PeerResult;
use torus_client::status::overview::Overview;
use torus_host::logging;
use torus_metadata::WorkerAction;

use crate::ctl::arguments::PeerCommand;
use crate::ctl::progress::Progress;
use crate::ctl::tables;
use crate::ctl::tables::peers::Columns;
use crate::report::Report;

pub(super) async fn run(cluster: &Cluster, command: &PeerCommand) -> Result<Report, Failure> {
    match command {
        PeerCommand::List => {
            let overview = Overview::read(cluster).await?;
            let store = overview.known()?;
            let text = format!(
                "{}\n{}\n",
                tables::peers::list(&store.peers, Columns::WithDisks),
                store.peers.summary()
            );
            Ok(Report::new(text, &store.peers))
        }
        PeerCommand::Add { all_peers, peers, .. } => {
            let warnings = torus_client::peers::network::warnings(cluster).await;
            let added =
                if *all_peers { add::all(cluster).await } else { add::named(cluster, peers).await };
            Ok(results::added(added?, warnings))
        }
        PeerCommand::Drain { peers, no_wait, dry_run } => {
            let drain = async |cluster: &Cluster| {
                let drained = leave::drain(cluster, peers, !no_wait, &Progress::idle()).await?;
                Ok(results::drained(drained, !no_wait))
            };
            dry_run.run(cluster, drain).await
        }
        PeerCommand::Remove { peers, force, lose_data, missing, dry_run } => {
            let peers = missing
                .narrow(peers, async |it| Metadata::without_volumes(cluster).await?.find_all(it))
                .await?;
            let remove = async |cluster: &Cluster| {
                let force = Force::of(*force, *lose_data);
                let removed = leave::remove(cluster, &peers, force, &Progress::idle()).await;
                missing.accept(removed.map(results::removed))
            };
            dry_run.run(cluster, remove).await
        }
        PeerCommand::Replace { old, new, force, lose_data, dry_run } => {
            let replace = async |cluster: &Cluster| {
                let force = Force::of(*force, *lose_data);
                leave::replace(cluster, old, new, force, &Progress::idle())
                    .await
                    .map(results::removed)
            };
            dry_run.run(cluster, replace).await
        }
        PeerCommand::ClearFaults { peer } => clear_faults(cluster, peer).await,
        PeerCommand::LogLevel { peer, filter } => set_log_filter(cluster, peer, filter).await,
        PeerCommand::OkToStop { peers } => stop::check(cluster, peers).await.map(results::verdict),
        PeerCommand::Promote { peer, instead_of, dry_run } => {
            dry_run.run(cluster, async |it| promote(it, peer, instead_of.as_ref()).await).await
        }
        PeerCommand::Workers { peer, pause, resume, run, timeout } => {
            let actions = [
                (WorkerAction::Pause, pause),
                (WorkerAction::Resume, resume),
                (WorkerAction::Run, run),
            ];
            match actions.into_iter().find_map(|(action, name)| Some((action, name.as_ref()?))) {
                Some((action, name)) => {
                    workers::act(cluster, peer.as_ref(), action, name, *timeout).await
                }
                None => workers::list(cluster, peer.as_ref()).await,
            }
        }
        PeerCommand::Blocks { peer, with_places } => blocks::run(cluster, peer, *with_places).await,
    }
}

async fn promote(
    cluster: &Cluster,
    peer: &PeerName,
    instead_of: Option<&PeerName>,
) -> Result<Report, Failure> {
    let metadata = Metadata::read(cluster).await?;
    let id = metadata.member(peer)?;
    let other = instead_of.map(|other| metadata.member(other)).transpose()?;
    add::promote(cluster, id, other).await?;
    let report = Report::new(format!("Disk {id} has a vote.\n"), PeerResult::Promoted { id: id.0 });
    Ok(match instead_of {
        Some(other) => report.with_undo(format!("peer promote {other} --instead-of {peer}")),
        None => report,
    })
}

/// Works without a majority, which is when logs are needed most.
async fn clear_faults(cluster: &Cluster, peer: &PeerName) -> Result<Report, Failure> {
    let cleared = faults::clear(cluster, peer).await?;
    let text = match cleared.is_empty() {
        true => format!("Disk {peer} has no faults.\n"),
        false => format!("Cleared the faults of disk {}.\n", names(cleared.clone())),
    };
    let result = PeerResult::Cleared { cleared: cleared.iter().filter_map(|it| it.uuid).collect() };
    Ok(Report::new(text, result).with_changed(!cleared.is_empty()))
}

async fn set_log_filter(
    cluster: &Cluster,
    peer: &PeerName,
    filter: &str,
) -> Result<Report, Failure> {
    let sent = match filter {
        "default" => String::new(),
        _ => logging::parse(filter).map_err(Failure::usage)?.to_string(),
    };
    let cluster = cluster.stale();
    cluster.check_monitoring().await?;
    let daemons = Metadata::read(&cluster).await?.find_all(std::slice::from_ref(peer))?;
    for daemon in &daemons {
        let set = cluster.admin.at(daemon.address.clone()).set_log_filter(sent.clone()).await;
        set.map_err(|error| {
            Failure::from(error).context(format!("disk {daemon} keeps its log filter"))
        })?;
    }
    let ids: Vec<_> = daemons.iter().map(|daemon| daemon.id).collect();
    Ok(Report::new(
        format!("Disk {} logs with the filter {filter}.\n", names(daemons)),
        PeerResult::LogFilter { id: ids.first().copied().flatten(), ids: &ids, filter },
    ))
}
