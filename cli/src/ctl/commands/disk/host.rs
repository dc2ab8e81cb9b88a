//! The disks of this host according to its configuration, and their peers.

use std::net::{Ipv4Addr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::try_join_all;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use torus_blockstore::{OsDisk, PeerId, PeerIdentity};
use torus_client::address::Address;
use torus_client::local_daemons;
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::{Code, Failure};
use torus_dial::{is_own_socket, small_file};
use torus_host::output;

use super::config::Config;
use super::devices::{self, Device};
use super::directory::{self, Mount};
use super::records::Drive;
use super::service::Service;
use crate::system::cannot;

/// A failed disk may never answer.
pub(super) const DISK_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Host {
    /// That of `torusd.service`, which new disks inherit.
    pub(super) config: Config,
    pub(super) disks: Vec<Disk>,
    pub(super) devices: Vec<Device>,
}

pub(super) struct Disk {
    pub(super) service: Service,
    pub(super) config: Config,
    /// The data directory.
    pub(super) dir: PathBuf,
    /// `None` if the directory is missing or does not answer.
    pub(super) mount: Option<Mount>,
    /// Those that it is on, or was on when it was added.
    pub(super) drives: Vec<Drive>,
    /// The keys of the cluster in the directory.
    pub(super) keys: Option<String>,
    /// The peer that the directory names.
    pub(super) identity: Option<PeerId>,
    /// `None`: it is not in the cluster.
    pub(super) peer: Option<Daemon>,
    /// The peer that the configuration is for, if the directory has the data of another.
    pub(super) displaced: Option<Daemon>,
}

impl Host {
    pub(super) async fn read() -> Result<Self, Failure> {
        let added =
            local_daemons::ports().map_err(cannot("read", Path::new(local_daemons::CONFIG_DIR)))?;
        let services = [Service::First].into_iter().chain(added.into_iter().map(Service::Added));
        // A disk can be removed without them.
        let devices = devices::all().unwrap_or_else(|failure| {
            output::print_error(&format!("warning: the drives are unknown: {}\n", failure.line()));
            Vec::new()
        });
        let disks = try_join_all(services.map(Disk::read)).await?;
        Ok(Self { config: disks[0].config.clone(), disks, devices })
    }

    /// The daemons of this host, and those that they have joined.
    pub(super) fn addresses(&self) -> Result<Vec<Address>, Failure> {
        let mut addresses = Vec::new();
        for Disk { config, .. } in &self.disks {
            let local = Address::new(Ipv4Addr::LOCALHOST.into(), config.ports().peer);
            addresses.push(config.address().cloned().unwrap_or(local));
            addresses.extend(config.join()?);
        }
        Ok(addresses)
    }

    /// Finds the peer of each disk, and leaves out `torusd.service` if it is not in use.
    pub(super) fn find_peers(&mut self, metadata: &Metadata) -> Result<(), Failure> {
        for disk in &mut self.disks {
            disk.peer = peer_of(&disk.config, metadata, is_local).map_err(|reason| {
                Failure::failed(format!("{}: {reason}", disk.service.config_file().display()))
            })?;
        }
        follow_identities(&mut self.disks, metadata);
        self.disks.iter_mut().for_each(|disk| disk.find_drives(&self.devices));
        if !self.disks[0].peer.as_ref().is_some_and(|peer| is_member(metadata, peer)) {
            self.leave_out_unused()?;
        }
        Ok(())
    }

    /// Leaves out `torusd.service` if it is not in use. Its configuration file always exists.
    pub(super) fn leave_out_unused(&mut self) -> Result<(), Failure> {
        if !Service::First.is_in_use()? {
            self.disks.retain(|disk| disk.service != Service::First);
        }
        Ok(())
    }

    /// The keys of the cluster that a service of this host belongs to.
    pub(super) fn keys_in_use(&self) -> Result<Option<&str>, Failure> {
        for disk in &self.disks {
            if disk.keys.is_some() && disk.service.is_in_use()? {
                return Ok(disk.keys.as_deref());
            }
        }
        Ok(None)
    }

    /// Fails if a disk is in the place of another. A change would stop the wrong service, or reuse a port that is taken.
    pub(super) fn check_places(&self) -> Result<(), Failure> {
        for Disk { dir, service, peer, displaced, .. } in &self.disks {
            if let Some((peer, displaced)) = peer.as_ref().zip(displaced.as_ref()) {
                let dir = dir.display();
                return Err(Failure::new(
                    Code::WrongState,
                    format!(
                        "{dir} has the data of disk {peer}, but {service} is configured for disk \
                         {displaced}"
                    ),
                )
                .with_hint(
                    "stop the services, mount each disk in its own place, by LABEL or UUID, and \
                     start them again",
                ));
            }
        }
        Ok(())
    }

    /// The disk with this data directory or device, or whose peer has this name.
    pub(super) fn find(&self, name: &Path, metadata: &Metadata) -> Result<&Disk, Failure> {
        // The directory of a failed disk may not be accessible.
        let dir = directory::resolve(name).or_else(|_| std::path::absolute(name)).ok();
        let peer_name = name.to_str().and_then(|name| name.parse::<PeerName>().ok());
        let peer_name = peer_name.map(|name| metadata.by_address(&name));
        let has_name = |disk: &&Disk| {
            disk.peer.as_ref().zip(peer_name.as_ref()).is_some_and(|(peer, name)| peer.is(name))
                || dir.as_ref().is_some_and(|device| disk.is_on(device))
        };
        let by_dir = self.disks.iter().find(|disk| Some(&disk.dir) == dir.as_ref());
        let mut by_name = self.disks.iter().filter(has_name);
        let first = by_name.next();
        if by_dir.is_none() && by_name.next().is_some() {
            return Err(Failure::new(
                Code::Ambiguous,
                format!("{} has several disks", name.display()),
            )
            .with_hint("name one by its directory, which 'torusctl disk list' shows"));
        }
        by_dir.or(first).ok_or_else(|| {
            Failure::new(Code::NotFound, format!("{} is not a disk of this host", name.display()))
                .with_hint("'torusctl disk list' shows them")
        })
    }

    /// The address of a new daemon with this port. Its host is that of the other daemons, because the host in the
    /// address is the failure domain.
    pub(super) fn address_at(&self, port: u16) -> Result<Address, Failure> {
        let registered = self.disks.iter().find_map(Disk::address);
        let address = registered.or_else(|| self.config.address().cloned());
        address.map(|address| address.with_port(port)).ok_or_else(|| {
            Failure::failed(format!(
                "the address of this host is unknown; set peer-address in {}",
                Service::First.config_file().display()
            ))
        })
    }
}

impl Disk {
    async fn read(service: Service) -> Result<Self, Failure> {
        let file = service.config_file();
        let text = small_file::read_text(&file).map_err(cannot("read", &file))?;
        let config = Config::parse(&text)
            .map_err(|reason| Failure::usage(format!("{}: {reason}", file.display())))?;
        let dir = config.data_dir();
        let probe = spawn_blocking(move || {
            let dir = dir.canonicalize().ok()?;
            let identity = PeerIdentity::peer_in(&*OsDisk::shared(), &dir).ok();
            Some((Mount::of(&dir).ok(), directory::keys(&dir), identity, dir))
        });
        let found = timeout(DISK_TIMEOUT, probe).await.unwrap_or(Ok(None))?;
        let (mount, keys, identity, dir) =
            found.unwrap_or_else(|| (None, None, None, config.data_dir()));
        Ok(Self {
            service,
            config,
            dir,
            mount,
            drives: service.drives().unwrap_or_default(),
            keys,
            identity,
            peer: None,
            displaced: None,
        })
    }

    /// Prefers what the kernel says to the record, but only for the peer's own data: a successor may be mounted in its place.
    fn find_drives(&mut self, devices: &[Device]) {
        let is_present =
            self.identity.is_some() && self.identity == self.peer.as_ref().and_then(Daemon::peer);
        let mount = self.mount.as_ref().filter(|_| is_present);
        let drives = mount.map(|mount| devices::drives_of(devices, &mount.number));
        if let Some(drives) = drives.filter(|drives| !drives.is_empty()) {
            self.drives = drives;
        }
    }

    /// `None` if its file system is not mounted. The directory is then on another one, usually that of the operating system.
    pub(super) fn device(&self) -> Option<&str> {
        let mount = self.mount.as_ref()?;
        mount.device.as_deref().filter(|_| self.identity.is_some() || mount.point == self.dir)
    }

    fn is_on(&self, device: &Path) -> bool {
        self.device().is_some_and(|it| Path::new(it).canonicalize().is_ok_and(|it| it == device))
    }

    /// The address that the cluster knows, or else the configured one.
    pub(super) fn address(&self) -> Option<Address> {
        let registered = self.peer.as_ref().and_then(|peer| peer.address.as_ref()?.parse().ok());
        registered.or_else(|| self.config.address().cloned())
    }
}

/// Gives each disk the peer whose data it has. The address in its configuration counts only for one that has failed.
fn follow_identities(disks: &mut [Disk], metadata: &Metadata) {
    let daemons = metadata.daemons();
    let present: Vec<PeerId> = disks.iter().filter_map(|disk| disk.identity).collect();
    for disk in disks {
        let own = disk.identity.and_then(|id| daemons.iter().find(|it| it.peer() == Some(id)));
        match own {
            Some(own) => {
                let configured = disk.peer.replace(own.clone());
                disk.displaced = configured.filter(|configured| configured.address != own.address);
            }
            None => drop(disk.peer.take_if(|it| it.peer().is_some_and(|id| present.contains(&id)))),
        }
    }
}

/// Whether a daemon is in the ring or in the Raft group. One that was removed may be listed a while longer.
pub(super) fn is_member(metadata: &Metadata, daemon: &Daemon) -> bool {
    is_in_group(metadata, daemon) || daemon.peer().is_some_and(|id| metadata.is_in_ring(id))
}

fn is_in_group(metadata: &Metadata, daemon: &Daemon) -> bool {
    metadata.group.members.iter().any(|member| Some(member.node.0) == daemon.id)
}

/// The peer of the daemon with this configuration. Of several that had its address, it is the latest.
fn peer_of(
    config: &Config,
    metadata: &Metadata,
    is_local: impl Fn(&Address) -> bool,
) -> Result<Option<Daemon>, String> {
    let is_own = |address: Address| match config.address() {
        Some(own) => address == *own,
        None => address.port() == config.ports().peer && is_local(&address),
    };
    let mut found = metadata.daemons();
    found.retain(|it| it.address.as_ref().and_then(|it| it.parse().ok()).is_some_and(is_own));
    if found.iter().any(|daemon| daemon.address != found[0].address) {
        return Err(
            "several disks of the cluster could belong to this daemon; set peer-address".to_owned()
        );
    }
    let rank = |it: &Daemon| (is_in_group(metadata, it), is_member(metadata, it), it.id);
    Ok(found.into_iter().max_by_key(rank))
}

fn is_local(address: &Address) -> bool {
    address.as_str().to_socket_addrs().is_ok_and(|mut all| all.any(|it| is_own_socket(&it)))
}

#[cfg(test)]
mod tests {
    use torus_client::fixtures::{metadata, peer};

    use super::*;

    /// Peers 1 to 3 have these addresses, and only 3 is in the Raft group. The addresses 10.0.0.* are local.
    #[track_caller]
    fn check(addresses: [&str; 3], config: &str, expected: Result<Option<u64>, ()>) {
        let mut metadata = metadata(&[1, 2, 3]);
        metadata.group.members.drain(..2);
        for (peer, address) in metadata.peers.iter_mut().zip(addresses) {
            peer.address = address.to_owned();
        }
        let is_local = |address: &Address| address.as_str().starts_with("10.0.0.");
        let found = peer_of(&Config::parse(config).unwrap(), &metadata, is_local);
        assert_eq!(found.map(|peer| peer?.id).map_err(drop), expected);
    }

    /// Two disks are configured for peers 1 and 2, and have the data of these peers.
    fn host_with(identities: [Option<u16>; 2]) -> Host {
        let metadata = metadata(&[1, 2, 3]);
        let disk = |number: u16, identity: Option<u16>| {
            let config =
                Config::parse(&format!("peer-address = '{}'", peer(number).address)).unwrap();
            Disk {
                service: Service::Added(40000 + number),
                dir: format!("/srv/disk{number}").into(),
                mount: None,
                drives: Vec::new(),
                keys: None,
                identity: identity.map(|number| peer(number).id),
                peer: peer_of(&config, &metadata, |_| true).unwrap(),
                displaced: None,
                config,
            }
        };
        let mut disks = vec![disk(1, identities[0]), disk(2, identities[1])];
        follow_identities(&mut disks, &metadata);
        Host { config: disks[0].config.clone(), disks, devices: Vec::new() }
    }

    #[test]
    fn a_disk_is_the_peer_whose_data_it_has() {
        let check = |identities, peers: [Option<u64>; 2], may_change: bool| {
            let host = host_with(identities);
            let found = [0, 1].map(|at| host.disks[at].peer.as_ref().and_then(|peer| peer.id));
            assert_eq!((found, host.check_places().is_ok()), (peers, may_change), "{identities:?}");
        };
        check([Some(1), Some(2)], [Some(1), Some(2)], true);
        // A failed disk, and a new one that is in no cluster yet.
        check([None, Some(9)], [Some(1), Some(2)], true);
        check([Some(2), Some(1)], [Some(2), Some(1)], false);
        // The first disk has failed, and the second has got its device name.
        check([Some(2), None], [Some(2), None], false);
    }

    #[test]
    fn a_configured_address_names_the_peer() {
        let peers = ["a:40000", "b:40000", "b:40001"];
        check(peers, "peer-address = 'b'", Ok(Some(2)));
        check(peers, "listen-address = 'b:40001'", Ok(Some(3)));
        check(peers, "peer-address = 'c'", Ok(None));
        check(["a:40000", "b:40000", "a:40000"], "peer-address = 'a'", Ok(Some(3)));
    }

    #[test]
    fn without_one_the_peer_has_its_port_and_an_address_of_this_host() {
        check(["10.1.0.1:40000", "10.0.0.2:40000", "10.0.0.2:40001"], "", Ok(Some(2)));
        check(["10.1.0.1:40000", "10.1.0.2:40000", "10.0.0.2:40001"], "", Ok(None));
        check(["10.0.0.1:40000", "10.0.0.2:40000", "10.1.0.2:40000"], "", Err(()));
    }
}
