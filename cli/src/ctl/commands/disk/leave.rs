//! `torusctl disk remove` and `replace`. A service is stopped only after its peer has left the cluster.

use std::path::Path;

use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::peers::leave::{self, Force};
use torus_client::peers::probe::statuses;
use torus_client::{Code, Failure};
use torus_metadata::NodeId;

use super::access::Session;
use super::add::NewDaemon;
use super::format::Target;
use super::host::{Disk, Host};
use super::records::DiskChange;
use super::service::Service;
use super::{fstab, list};
use crate::ctl::arguments::{Loss, NewDisk};
use crate::ctl::progress::Progress;
use crate::report::Report;

pub(super) async fn remove(
    host: &Host,
    session: &Session,
    disk: &Disk,
    loss: Loss,
) -> Result<Report, Failure> {
    let is_up = is_up(session, disk, loss).await?;
    remove_peer(session, disk, loss).await?;
    let mut to_do = check_forgotten(session, disk, is_up).await?;
    to_do.extend(unmount(disk, is_up)?);
    to_do.extend(remove_service(host, disk)?);
    Ok(report(disk, None, to_do, DiskChange::default()))
}

pub(super) async fn replace(
    host: &Host,
    session: &Session,
    old: &Disk,
    target: &Target,
    new: &NewDisk,
    loss: Loss,
) -> Result<Report, Failure> {
    let is_up = is_up(session, old, loss).await?;
    let replace = async |dir: &Path| match old.peer.as_ref().filter(|_| is_up) {
        Some(peer) => replace_working(host, session, (old, peer), dir, new, loss).await,
        None => replace_failed(host, session, old, dir, new, loss).await,
    };
    target.use_for(new, replace).await
}

async fn replace_working(
    host: &Host,
    session: &Session,
    (old, peer): (&Disk, &Daemon),
    dir: &Path,
    new: &NewDisk,
    loss: Loss,
) -> Result<Report, Failure> {
    if dir == old.dir {
        return Err(Failure::new(
            Code::WrongState,
            format!(
                "peer {peer} in {} works: name the new disk; if this is the new disk, 'torusctl \
             disk add' finishes an interrupted replacement",
                dir.display()
            ),
        ));
    }
    let plan = NewDaemon::new(host, session, dir, new, None).await?;
    plan.start().await?;
    let new = PeerName::Address(plan.address.clone());
    leave::replace(&session.cluster, &name_of(peer)?, &new, loss.into(), &Progress::idle()).await?;
    let mut to_do = check_forgotten(session, old, true).await?;
    to_do.extend(unmount(old, true)?);
    to_do.extend(remove_service(host, old)?);
    Ok(report(old, Some(dir), to_do, plan.report().await?))
}

/// The old peer leaves first, so that the new one can have its address: firewalls, clients and monitoring need
/// no change.
async fn replace_failed(
    host: &Host,
    session: &Session,
    old: &Disk,
    dir: &Path,
    new: &NewDisk,
    loss: Loss,
) -> Result<Report, Failure> {
    let plan = NewDaemon::new(host, session, dir, new, Some(old)).await?;
    remove_peer(session, old, loss).await?;
    let mut to_do = check_forgotten(session, old, false).await?;
    if dir != old.dir {
        to_do.extend(unmount(old, false)?);
    }
    // The new disk was added before, and has a service already.
    if plan.service != old.service {
        to_do.extend(remove_service(host, old)?);
    }
    let finish = async {
        plan.start().await?;
        plan.add_peer().await
    };
    finish.await.map_err(|failure| {
        failure.context("the old disk has left the cluster, so continue with 'torusctl disk add'")
    })?;
    Ok(report(old, Some(dir), to_do, plan.report().await?))
}

/// Whether the peer of the disk answers. Fails if it does not, unless the user has said that it has failed.
async fn is_up(session: &Session, disk: &Disk, loss: Loss) -> Result<bool, Failure> {
    let Some(peer) = &disk.peer else { return Ok(false) };
    let mut metadata = session.metadata.clone();
    metadata.peers.retain(|other| Some(other.id) == peer.peer());
    match statuses(&metadata).await.into_values().next() {
        Some(Err(_)) if !loss.force => Err(Failure::new(
            Code::Unavailable,
            format!(
                "peer {peer} in {} does not answer, so its blocks cannot be moved",
                disk.dir.display()
            ),
        )
        .with_hint(format!("start {}, or if the disk has failed, add --force", disk.service))),
        status => Ok(matches!(status, Some(Ok(_)))),
    }
}

async fn remove_peer(session: &Session, disk: &Disk, loss: Loss) -> Result<(), Failure> {
    let Some(peer) = &disk.peer else { return Ok(()) };
    leave::remove(&session.cluster, &[name_of(peer)?], loss.into(), &Progress::idle())
        .await
        .map(drop)
}

impl From<Loss> for Force {
    fn from(loss: Loss) -> Self {
        Self::of(loss.force, loss.lose_data)
    }
}

/// Not its address, which other peers may have had.
fn name_of(peer: &Daemon) -> Result<PeerName, Failure> {
    let name = peer.peer().map(PeerName::Uuid).or(peer.id.map(|id| PeerName::Id(NodeId(id))));
    name.ok_or_else(|| Failure::failed(format!("peer {peer} has no ID")))
}

/// A removed peer stays listed while the log of a volume may end on it. If it works, it must keep running until
/// then. Returns what is left to do for a failed one.
async fn check_forgotten(
    session: &Session,
    disk: &Disk,
    is_up: bool,
) -> Result<Vec<String>, Failure> {
    let metadata = Metadata::without_volumes(&session.cluster).await?;
    let is_listed = |peer: &&Daemon| metadata.peers.iter().any(|it| Some(it.id) == peer.peer());
    let when = "when all volumes that were open have been written or closed";
    match disk.peer.as_ref().filter(is_listed) {
        None => Ok(Vec::new()),
        Some(peer) if is_up => Err(Failure::new(
            Code::WrongState,
            format!("peer {peer} stores no blocks any more, but must keep running"),
        )
        .with_hint(format!("run 'torusctl disk remove {}' {when}", peer.handle()))),
        Some(peer) => {
            Ok(vec![format!("run 'torusctl peer remove {} --force' {when}", peer.handle())])
        }
    }
}

/// Releases a disk that `disk add` has mounted, and returns what is left to do. Its service is removed later, because a
/// repeated command finds the disk by that.
fn unmount(disk: &Disk, is_up: bool) -> Result<Option<String>, Failure> {
    if !fstab::is_own(&disk.dir) {
        return Ok(None);
    }
    disk.service.stop()?;
    let failure = fstab::release(&disk.dir, !is_up).err();
    Ok(failure.map(|failure| format!("unmount {} ({})", disk.dir.display(), failure.line())))
}

/// Returns what is left to do if the host no longer has the ports of `torusd.service`.
fn remove_service(host: &Host, disk: &Disk) -> Result<Option<String>, Failure> {
    disk.service.remove()?;
    let nbd = host.config.value("nbd-address").map(|nbd| format!(", or NBD at {nbd}"));
    Ok(disk.address().filter(|_| disk.service == Service::First).map(|address| format!(
        "give another address to clients on other hosts that use {address}{}; the next disk that is added here \
         gets it again",
        nbd.unwrap_or_default()
    )))
}

/// Adds the removal of a disk to the report about the one in `successor`.
fn report(
    old: &Disk,
    successor: Option<&Path>,
    mut to_do: Vec<String>,
    added: DiskChange,
) -> Report {
    let dir = old.dir.display();
    if successor != Some(&old.dir) {
        let place = if fstab::is_own(&old.dir) { "on it".to_owned() } else { format!("in {dir}") };
        to_do.push(format!(
            "keep the disk until the peer has left 'torusctl peer list' and the cluster is \
             healthy; then erase what is left {place}, such as the key of the cluster"
        ));
    }
    let peer = old.peer.as_ref().map(|peer| format!(", which was peer {peer}"));
    let serials = old.drives.iter().filter_map(|drive| drive.serial.as_ref());
    let serials: String = serials.map(|it| format!(" Its serial number is {it}.")).collect();
    let text =
        format!("Removed the disk in {dir}{}.{serials}\n{}", peer.unwrap_or_default(), added.text);
    let to_do = [added.to_do, to_do].concat();
    DiskChange { text, added: added.added, removed: Some(list::record(old)), to_do }.into()
}
