//! `torusctl host leave`. The services go last, because a repeated command finds the disks by them.

use std::path::Path;

use torus_client::cluster::Cluster;
use torus_client::local_daemons::OTHER_HOSTS;
use torus_client::metadata::Daemon;
use torus_client::text::some_names;
use torus_client::{Code, Failure};
use torus_frontend::attach::list::attached;

use super::super::access::{self, Session};
use super::super::host::Host;
use super::super::records::{HostLeft, tasks};
use super::super::service::Service;
use super::super::{enter, leave, list};
use super::credentials;
use crate::ctl::arguments::Loss;
use crate::ctl::dry_run::DryRun;
use crate::report::Report;
use crate::system::{self, fstab};

pub(super) async fn run(cluster: &Cluster, loss: Loss, dry_run: DryRun) -> Result<Report, Failure> {
    let mut host = Host::read().await?;
    if host.disks.len() == 1 && !Service::First.is_in_use()? {
        let text = "This host runs no daemon, so it has nothing to leave.\n";
        return Ok(Report::new(text, HostLeft::default()).with_changed(false));
    }
    let session = enter(&access::connect(cluster, &host, None).await?, &mut host).await?;
    check_unused(&session.cluster).await?;
    let is_alone = is_empty_cluster(&host, &session).await?;
    let check = async |it: &Cluster| match is_alone {
        true => Ok(()),
        false => leave::check(&session.with(it), &host.disks, loss).await,
    };
    if let Some(report) = dry_run.check(&session.cluster, check).await? {
        return Ok(report);
    }
    let (mut to_do, mut are_up) = (Vec::new(), vec![true; host.disks.len()]);
    let mut others = session.cluster.addresses.clone();
    if !is_alone {
        are_up = leave::remove_peers(&session, &host.disks, loss).await?;
        for (disk, is_up) in host.disks.iter().zip(&are_up) {
            to_do.extend(leave::check_forgotten(&session, disk, *is_up).await?);
        }
        others.retain(|it| host.disks.iter().all(|disk| disk.address().as_ref() != Some(it)));
    }
    credentials::revoke(&session.cluster.at(&others)).await?;
    for (disk, is_up) in host.disks.iter().zip(are_up) {
        to_do.extend(leave::unmount(disk, is_up)?);
        disk.service.remove()?;
    }
    system::delete(Path::new(OTHER_HOSTS))?;
    to_do.push(match is_alone {
        true => {
            "before you use its disk again, run 'sudo wipefs --all DEVICE', or empty the folder"
                .into()
        }
        false => {
            "erase its disks once the cluster is healthy: they still have the cluster's key".into()
        }
    });
    let text = format!("This host has left the cluster.\n{}", tasks(&to_do));
    let removed = host.disks.iter().map(list::record).collect();
    Ok(Report::new(text, HostLeft { removed, to_do }).with_changed(true))
}

/// Mounts and virtual machines reach the cluster through the daemons of this host, and with its credentials.
async fn check_unused(cluster: &Cluster) -> Result<(), Failure> {
    let mut names = credentials::open_volumes(cluster).await?;
    names.extend(attached()?.into_iter().map(|it| it.volume));
    names.extend(fstab::volumes(&fstab::read()?).into_iter().map(|(name, _)| name));
    names.sort();
    names.dedup();
    if names.is_empty() {
        return Ok(());
    }
    let why = format!("this host still uses {}", some_names(names.iter().map(String::as_str)));
    Err(Failure::new(Code::InUse, why).with_hint(
        "stop its virtual machines, and run 'sudo torusblk unmount VOLUME' for each mount",
    ))
}

/// Whether the cluster is just this host, and has no volume. That happens if `host init` is run in place of `host join`.
async fn is_empty_cluster(host: &Host, session: &Session) -> Result<bool, Failure> {
    let Session { cluster, metadata } = session;
    let is_own = |daemon: &Daemon| host.disks.iter().any(|disk| disk.peer.as_ref() == Some(daemon));
    Ok(metadata.daemons().iter().all(is_own)
        && cluster.volumes().await?.is_empty()
        && cluster.trash().await?.is_empty())
}
