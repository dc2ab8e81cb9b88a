//! `torusctl disk remove`, and the old disk of `replace`. A service is stopped only after its peer has left the cluster.

use std::path::Path;
use std::slice;

use futures::future::try_join_all;
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::peers::leave::{self, Force, Successor};
use torus_client::peers::probe::statuses;
use torus_client::{Code, Failure};
use torus_metadata::NodeId;

use super::access::Session;
use super::add::NewDaemon;
use super::host::{Disk, Host};
use super::records::DiskChange;
use super::service::Service;
use super::{fstab, list};
use crate::ctl::arguments::Loss;
use crate::ctl::progress::Progress;
use crate::report::Report;

pub(super) async fn remove(
    host: &Host,
    session: &Session,
    disk: &Disk,
    loss: Loss,
) -> Result<Report, Failure> {
    let is_up = remove_peers(session, slice::from_ref(disk), loss).await?[0];
    let mut to_do = check_forgotten(session, disk, is_up).await?;
    to_do.extend(unmount(disk, is_up)?);
    to_do.extend(remove_service(host, disk)?);
    Ok(report(disk, None, to_do, DiskChange::default()))
}

/// Removes the peers of these disks together, so that their blocks move only once. Returns for each whether it was up.
pub(super) async fn remove_peers(
    session: &Session,
    disks: &[Disk],
    loss: Loss,
) -> Result<Vec<bool>, Failure> {
    let (names, are_up) = probe(session, disks, loss).await?;
    if !names.is_empty() {
        leave::remove(&session.cluster, &names, loss.into(), &Progress::idle()).await?;
    }
    Ok(are_up)
}

/// Fails if [`remove_peers`] would be refused now. It changes nothing.
pub(super) async fn check(session: &Session, disks: &[Disk], loss: Loss) -> Result<(), Failure> {
    match probe(session, disks, loss).await? {
        (names, _) if names.is_empty() => Ok(()),
        (names, _) => leave::check_removal(&session.cluster, &names, loss.into()).await,
    }
}

/// The peers of these disks, and for each disk whether it is up.
async fn probe(
    session: &Session,
    disks: &[Disk],
    loss: Loss,
) -> Result<(Vec<PeerName>, Vec<bool>), Failure> {
    let names = disks.iter().filter_map(|disk| disk.peer.as_ref()).map(name_of);
    let are_up = try_join_all(disks.iter().map(|disk| is_up(session, disk, loss))).await?;
    Ok((names.collect::<Result<_, _>>()?, are_up))
}

/// The disk that a new one replaces.
#[derive(Clone, Copy)]
pub(super) struct OldDisk<'a> {
    host: &'a Host,
    session: &'a Session,
    pub(super) disk: &'a Disk,
    /// Its peer, if that answers.
    working: Option<&'a Daemon>,
    loss: Loss,
}

impl<'a> OldDisk<'a> {
    pub(super) async fn probe(
        host: &'a Host,
        session: &'a Session,
        disk: &'a Disk,
        loss: Loss,
    ) -> Result<Self, Failure> {
        let is_up = is_up(session, disk, loss).await?;
        Ok(Self { host, session, disk, working: disk.peer.as_ref().filter(|_| is_up), loss })
    }

    pub(super) fn has_failed(&self) -> bool {
        self.working.is_none()
    }

    /// Fails if it works, and is itself the disk in `dir`.
    pub(super) fn check_other(&self, dir: &Path) -> Result<(), Failure> {
        let Some(peer) = self.working.filter(|_| dir == self.disk.dir) else { return Ok(()) };
        Err(Failure::new(
            Code::WrongState,
            format!(
                "disk {peer} in {} works: name the new disk; if this is the new disk, 'torusctl \
                 disk add' finishes an interrupted replacement",
                dir.display()
            ),
        ))
    }

    /// Fails if the cluster would not let its peer go. `successor` is `None` if the new daemon exists already.
    pub(super) async fn check(&self, successor: Option<&Successor>) -> Result<(), Failure> {
        let Some(peer) = &self.disk.peer else { return Ok(()) };
        let (cluster, name, force) = (&self.session.cluster, name_of(peer)?, self.loss.into());
        match successor {
            _ if self.has_failed() => leave::check_removal(cluster, &[name], force).await,
            Some(new) => leave::check_replacement(cluster, &name, new, force).await,
            None => Ok(()),
        }
    }

    /// Moves the blocks of a working disk to a daemon that runs, and removes the disk. Returns what is left to do.
    pub(super) async fn hand_over(&self, new: &NewDaemon<'_>) -> Result<Vec<String>, Failure> {
        let Self { host, session, disk, working, loss } = *self;
        let old = working.ok_or_else(|| Failure::failed("the old disk has no working daemon"))?;
        let (old, new) = (name_of(old)?, PeerName::Address(new.address.clone()));
        leave::replace(&session.cluster, &old, &new, loss.into(), &Progress::idle()).await?;
        let mut to_do = check_forgotten(session, disk, true).await?;
        to_do.extend(unmount(disk, true)?);
        to_do.extend(remove_service(host, disk)?);
        Ok(to_do)
    }

    /// Removes a failed disk before its successor starts. Returns what is left to do.
    pub(super) async fn give_up(&self, new: &NewDaemon<'_>) -> Result<Vec<String>, Failure> {
        let Self { host, session, disk, loss, .. } = *self;
        if let Some(peer) = &disk.peer {
            let (names, progress) = ([name_of(peer)?], Progress::idle());
            leave::remove(&session.cluster, &names, loss.into(), &progress).await?;
        }
        let mut to_do = check_forgotten(session, disk, false).await?;
        if new.dir != disk.dir {
            to_do.extend(unmount(disk, false)?);
        }
        // The new disk was added before, and has a service already.
        if new.service != disk.service {
            to_do.extend(remove_service(host, disk)?);
        }
        Ok(to_do)
    }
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
                "disk {peer} in {} does not answer, so its blocks cannot be moved",
                disk.dir.display()
            ),
        )
        .with_hint(format!("start {}, or if the disk has failed, add --force", disk.service))),
        status => Ok(matches!(status, Some(Ok(_)))),
    }
}

impl From<Loss> for Force {
    fn from(loss: Loss) -> Self {
        Self::of(loss.force, loss.lose_data)
    }
}

/// Not its address, which other peers may have had.
fn name_of(peer: &Daemon) -> Result<PeerName, Failure> {
    let name = peer.peer().map(PeerName::Uuid).or(peer.id.map(|id| PeerName::Id(NodeId(id))));
    name.ok_or_else(|| Failure::failed(format!("disk {peer} has no ID")))
}

/// A removed peer stays listed while the log of a volume may end on it. If it works, it must keep running until
/// then. Returns what is left to do for a failed one.
pub(super) async fn check_forgotten(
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
            format!("disk {peer} stores no blocks any more, but must keep running"),
        )
        .with_hint(format!("run 'torusctl disk remove {}' {when}", peer.handle()))),
        Some(peer) => {
            Ok(vec![format!("run 'torusctl peer remove {} --force' {when}", peer.handle())])
        }
    }
}

/// Releases a disk that `disk add` has mounted, and returns what is left to do. Its service is removed later, because a
/// repeated command finds the disk by that.
pub(super) fn unmount(disk: &Disk, is_up: bool) -> Result<Option<String>, Failure> {
    if !fstab::is_own(&disk.dir) {
        return Ok(None);
    }
    disk.service.unit().stop()?;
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
pub(super) fn report(
    old: &Disk,
    successor: Option<&Path>,
    mut to_do: Vec<String>,
    added: DiskChange,
) -> Report {
    let dir = old.dir.display();
    if successor != Some(&old.dir) {
        let place = if fstab::is_own(&old.dir) { "on it".to_owned() } else { format!("in {dir}") };
        to_do.push(format!(
            "keep the old disk until 'torusctl status' says that the cluster is healthy; \
             before you give it away, erase what is left {place}, which includes the key of the cluster"
        ));
    }
    let peer = old.peer.as_ref().map(|peer| format!(", which was disk {peer}"));
    let serials = old.drives.iter().filter_map(|drive| drive.serial.as_ref());
    let serials: String = serials.map(|it| format!(" Its serial number is {it}.")).collect();
    let text =
        format!("Removed the disk in {dir}{}.{serials}\n{}", peer.unwrap_or_default(), added.text);
    let to_do = [added.to_do, to_do].concat();
    DiskChange { text, added: added.added, removed: Some(list::record(old)), to_do }.into()
}
