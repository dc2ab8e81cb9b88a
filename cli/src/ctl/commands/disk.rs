//! `torusctl disk`: the disks of this host. Each has a daemon, which is a systemd service and a peer.
//!
//! These commands manage the services, and leave the peers to `torusctl peer`.

mod access;
mod add;
mod config;
mod devices;
mod directory;
mod fstab;
mod host;
pub(super) mod hosts;
mod leave;
mod list;
mod plan;
mod ports;
mod records;
mod service;
mod survey;
mod tenant;

use std::fs::{File, TryLockError};
use std::path::Path;

use nix::unistd::geteuid;
use torus_client::cluster::Cluster;
use torus_client::{Code, Failure};

use self::access::Session;
pub(super) use self::access::use_keys_in;
use self::host::Host;
use self::plan::{Draft, Target};
use crate::ctl::arguments::DiskCommand;
use crate::report::Report;
use crate::system::cannot;

/// The directory that is locked while the disks are changed.
const LOCKED_DIR: &str = "/etc/torus";

pub(super) async fn run(cluster: &Cluster, command: &DiskCommand) -> Result<Report, Failure> {
    service::check_installed("disk")?;
    match command {
        DiskCommand::List => list::run(cluster).await,
        DiskCommand::Add { dir, new } => {
            let _lock = lock()?;
            let target = Target::of(dir, new)?;
            let (host, session) = open(cluster, new.token_file.as_deref()).await?;
            let draft = Draft::check(&host, Some(&session), target, new, None).await?;
            draft.confirm(new)?.carry_out(&session).await
        }
        DiskCommand::Replace { old, dir, new, loss, dry_run } => {
            let _lock = lock()?;
            let target = dir.as_deref().map(|dir| Target::of(dir, new)).transpose()?;
            let (host, session) = open(cluster, new.token_file.as_deref()).await?;
            let old = host.find(old, &session.metadata).map_err(|failure| match dir {
                None => failure.with_hint("name the old disk first, and then the new one"),
                Some(_) => failure,
            })?;
            let target = target.unwrap_or_else(|| Target::Directory(old.dir.clone()));
            let replaced = Some((old, *loss));
            let check = async |it: &Cluster| {
                let session = session.with(it);
                Draft::check(&host, Some(&session), target.clone(), new, replaced).await.map(drop)
            };
            match dry_run.check(&session.cluster, check).await? {
                Some(report) => Ok(report),
                None => {
                    let draft = Draft::check(&host, Some(&session), target, new, replaced).await?;
                    draft.confirm(new)?.carry_out(&session).await
                }
            }
        }
        DiskCommand::Remove { disk, loss, dry_run } => {
            let _lock = lock()?;
            let (host, session) = open(cluster, None).await?;
            let disk = host.find(disk, &session.metadata)?;
            let disks = std::slice::from_ref(disk);
            let check = async |it: &Cluster| leave::check(&session.with(it), disks, *loss).await;
            match dry_run.check(&session.cluster, check).await? {
                Some(report) => Ok(report),
                None => leave::remove(&host, &session, disk, *loss).await,
            }
        }
    }
}

/// Reads the disks of this host, connects to their cluster, and finds their peers.
async fn open(cluster: &Cluster, token_file: Option<&Path>) -> Result<(Host, Session), Failure> {
    let mut host = Host::read().await?;
    let cluster = access::connect(cluster, &host, token_file).await?;
    let session = enter(&cluster, &mut host).await?;
    Ok((host, session))
}

/// Finds the peers of the disks in a cluster that this process has access to.
async fn enter(cluster: &Cluster, host: &mut Host) -> Result<Session, Failure> {
    let session = Session::open(cluster).await?;
    host.find_peers(&session.metadata)?;
    host.check_places()?;
    Ok(session)
}

/// Keeps two commands from choosing the same port or directory.
fn lock() -> Result<File, Failure> {
    if !geteuid().is_root() {
        return Err(Failure::new(Code::Forbidden, "only root can change the disks of this host")
            .with_hint("use sudo"));
    }
    let dir = File::open(LOCKED_DIR).map_err(cannot("open", Path::new(LOCKED_DIR)))?;
    match dir.try_lock() {
        Ok(()) => Ok(dir),
        Err(TryLockError::WouldBlock) => {
            Err(Failure::new(Code::InUse, "another 'torusctl disk' or 'torusctl host' is running")
                .with_hint("wait until it has finished"))
        }
        Err(TryLockError::Error(error)) => Err(cannot("lock", Path::new(LOCKED_DIR))(error)),
    }
}
