//! What usually goes wrong with a new host. Nothing here changes the host or the cluster.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use tokio::net::TcpListener;
use tokio::time::timeout;
use torus_client::address::Address;
use torus_client::clock::{contradiction, now_ms, utc};
use torus_client::{Code, Failure};
use torus_host::mounts;
use torus_metadata::AdminClient;

use super::super::access::Session;
use super::super::host::Host;
use super::super::ports;
use crate::system::{fstab, has_nbd_driver};

/// Time for the other hosts to connect. TCP repeats its first packet after 1 s and 3 s (RFC 6298).
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Fails if the folder belongs on a disk that is not mounted.
pub(super) fn mounted(dir: &Path) -> Result<(), Failure> {
    for point in mounts::listed_points(&fstab::read()?).filter(|point| dir.starts_with(point)) {
        if !fstab::is_mounted(&point)? {
            let why = format!("/etc/fstab lists {}, but it is not mounted", point.display());
            return Err(Failure::new(Code::WrongState, why).with_hint("mount it first"));
        }
    }
    Ok(())
}

/// Fails if there is a service without a cluster, unless an interrupted command has started it in `dir`. It may only lack its disk.
pub(super) fn no_stray_daemon(host: &Host, dir: &Path) -> Result<(), Failure> {
    let Some(disk) =
        host.disks.iter().find(|it| it.peer.is_none() && (it.dir != dir || it.identity.is_none()))
    else {
        return Ok(());
    };
    let (service, dir) = (disk.service, disk.dir.display());
    let why = format!("{service} is set up already, but {dir} has no data of this cluster");
    Err(Failure::new(Code::WrongState, why).with_hint(format!(
        "if its disk is missing, mount it; if it is not needed, run 'sudo systemctl disable --now {service}'"
    )))
}

pub(super) async fn clock(session: &Session) -> Result<(), Failure> {
    let asked = session.cluster.addresses.iter().map(|it| AdminClient::own_status(it.as_str()));
    let before = now_ms();
    let clocks = join_all(asked).await.into_iter().flatten().map(|status| status.clock_ms);
    let Some(usual) = contradiction(before, clocks.filter(|it| *it > 0).collect()) else {
        return Ok(());
    };
    let why =
        format!("the clock of this host says {}, and the cluster {}", utc(before), utc(usual));
    Err(Failure::new(Code::WrongState, why)
        .with_hint("correct the wrong one, for example with 'sudo timedatectl set-ntp true'"))
}

/// Fails unless the cluster can connect to the address of the new daemon. That tests its name, the route and the firewall.
pub(super) async fn port(session: &Session, address: &Address) -> Result<(), Failure> {
    let port = address.port();
    // The daemon of an interrupted command has it, and says by itself whether it can join.
    if ports::is_bound(port) {
        return Ok(());
    }
    let listener = match address.as_str().starts_with('[') {
        true => TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).await?,
        false => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?,
    };
    let members = session.cluster.addresses.iter();
    let calls = members.map(|it| AdminClient::status_through(it.as_str(), address.as_str()));
    // The calls fail in any case, as nobody answers them.
    let arrived = async {
        tokio::select! {
            biased;
            accepted = listener.accept() => accepted.is_ok(),
            _ = join_all(calls) => false,
        }
    };
    if timeout(CONNECT_TIMEOUT, arrived).await == Ok(true) {
        return Ok(());
    }
    let why = format!("the other hosts cannot connect to this one at {address}");
    Err(Failure::new(Code::Unavailable, why).with_hint(format!(
        "open TCP port {port} in its firewall, or name an address that they can reach with --address"
    )))
}

/// What to do if this host cannot use volumes. It can store them nevertheless.
pub(super) fn nbd_driver() -> Option<String> {
    (!has_nbd_driver()).then(|| "to mount volumes here, install the kernel's module nbd".to_owned())
}
