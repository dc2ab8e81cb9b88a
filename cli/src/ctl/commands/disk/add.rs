//! The daemon of a new disk.
//!
//! Its directory is prepared, the service is configured and started, and its peer is added. From the configuration file, a
//! repeated command knows that it only has to finish.

use std::path::{Path, PathBuf};
use std::time::Duration;

use torus_blockstore::DiskClass;
use torus_client::address::Address;
use torus_client::cluster::wait_for;
use torus_client::metadata::Metadata;
use torus_client::peers::probe::statuses;
use torus_client::size::StoreSize;
use torus_client::{Code, Failure};

use super::access::Session;
use super::config::Settings;
use super::directory::{self, Content, Mount};
use super::host::{Disk, Host, is_member};
use super::ports::{self, Ports};
use super::records::DiskChange;
use super::service::Service;
use super::tenant::{Identity, Roster};
use super::{devices, list};
use crate::ctl::arguments::NewDisk;
use crate::system::cannot;

const DEFAULT_SIZE: StoreSize = StoreSize::Percent(80);
/// Time for a new daemon to get the metadata and to create its store.
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);

/// What has to be done for a directory.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Create,
    /// An earlier command has created the daemon.
    Finish,
}

/// A data directory, as it is or as it will be once its disk is mounted.
pub(super) struct DataDir {
    pub(super) path: PathBuf,
    pub(super) content: Content,
    /// Of the peer whose data it has.
    pub(super) identity: Option<Identity>,
    /// `None`: it gets a file system of its own, which is not mounted yet.
    pub(super) mount: Option<Mount>,
}

/// The daemon of a new disk.
pub(super) struct NewDaemon<'a> {
    host: &'a Host,
    /// `None`: it is the first daemon of a new cluster.
    session: Option<&'a Session>,
    pub(super) dir: PathBuf,
    step: Step,
    pub(super) service: Service,
    pub(super) address: Address,
    ports: Ports,
    pub(super) size: StoreSize,
    class: Option<DiskClass>,
    keys: Option<String>,
}

impl<'a> NewDaemon<'a> {
    /// Checks everything, and changes nothing. The daemon takes over the service of `failed`.
    pub(super) async fn new(
        host: &'a Host,
        session: Option<&'a Session>,
        data_dir: &DataDir,
        new: &NewDisk,
        failed: Option<&Disk>,
    ) -> Result<Self, Failure> {
        let DataDir { path: dir, content, identity, mount } = data_dir;
        let is_other = |disk: &&Disk| failed.is_none_or(|failed| failed.service != disk.service);
        let (same, others): (Vec<&Disk>, Vec<&Disk>) =
            host.disks.iter().filter(is_other).partition(|disk| disk.dir == *dir);
        let existing = same.first().copied();
        let peer = existing.and_then(|disk| disk.peer.as_ref());
        let metadata = session.map(|session| &session.metadata);
        let has_peer = metadata.zip(peer).is_some_and(|(all, peer)| is_member(all, peer));
        let refuse = |reason| Failure::failed(format!("{} {reason}", dir.display()));
        if let Some(identity) = identity.filter(|_| !has_peer) {
            let tenant = Roster::of(host, metadata).tenant(identity, Some(dir));
            if !tenant.has_left() {
                let why = format!("{} has {tenant}", dir.display());
                let hint = tenant.advice("empty the directory");
                return Err(Failure::new(Code::Unsafe, why).with_hint(hint));
            }
        }
        let step = step(has_peer, content).map_err(refuse)?;
        let keys = match session {
            Some(session) => session.keys().await?,
            None => None,
        };
        if step == Step::Create {
            let root = Mount::of(Path::new("/"))?;
            check_place(dir, mount.as_ref(), &root, &others, new.shared).map_err(refuse)?;
            directory::check(dir, keys.as_deref())?;
        }
        if let Some(disk) = existing {
            check_existing(disk, &step, new, failed).map_err(refuse)?;
        }
        let (service, ports) = match existing.or(failed) {
            Some(disk) => (disk.service, disk.config.ports()),
            None => free_service(host, metadata)?,
        };
        let address = match existing.filter(|_| has_peer).and_then(Disk::address) {
            Some(address) => address,
            None => host.address_at(ports.peer)?,
        };
        let (dir, size, class) = (dir.clone(), new.size.unwrap_or(DEFAULT_SIZE), new.class.clone());
        Ok(Self { host, session, dir, step, service, address, ports, size, class, keys })
    }

    /// Whether its store is yet to be created.
    pub(super) fn is_new(&self) -> bool {
        self.step == Step::Create
    }

    /// Starts the daemon. If there is a cluster, waits until it is a peer with an open store.
    pub(super) async fn start(&self) -> Result<(), Failure> {
        if self.step == Step::Create {
            self.create()?;
        }
        if let Err(failure) = self.service.start() {
            // A daemon that has not joined leaves nothing behind.
            if self.step == Step::Create && directory::content(&self.dir)? == Content::Unused {
                self.service.remove()?;
                directory::forget_secrets(&self.dir).map_err(cannot("clean", &self.dir))?;
            }
            return Err(failure);
        }
        let Some(session) = self.session else { return Ok(()) };
        let joined = wait_for(JOIN_TIMEOUT, async || {
            let mut metadata = Metadata::without_volumes(&session.cluster).await?;
            metadata.peers.retain(|peer| peer.address == self.address.as_str());
            Ok(statuses(&metadata).await.into_values().find_map(Result::ok))
        });
        joined.await?.map(drop).ok_or_else(|| {
            Failure::new(
                Code::TimedOut,
                format!(
                    "the daemon at {} has not joined the cluster yet: see 'journalctl -u {}', \
             check that the firewall lets the other hosts connect to TCP port {}, and \
             repeat the command",
                    self.address, self.service, self.ports.peer
                ),
            )
        })
    }

    fn create(&self) -> Result<(), Failure> {
        let Self { ref dir, size, ports, ref address, .. } = *self;
        let mut join = self.session.map(|it| it.cluster.addresses.clone()).unwrap_or_default();
        join.retain(|member| member != address);
        let settings =
            Settings { dir, size, class: self.class.as_ref(), address, ports, join: &join };
        let config = match self.service {
            Service::First => self.host.config.for_first(&settings),
            Service::Added(_) => self.host.config.for_added(&settings),
        };
        // The service of a failed disk keeps restarting, and may have found the new one.
        self.service.unit().stop()?;
        directory::prepare(dir, self.keys.as_deref())?;
        let mount = Mount::of(dir)?;
        let drives = devices::drives_of(&self.host.devices, &mount.number);
        self.service.configure(&config, &mount.point, &drives)
    }

    /// Describes the new disk, and what is left to do for the administrator.
    pub(super) async fn report(&self, session: &Session) -> Result<DiskChange, Failure> {
        let Self { service, address, ports, .. } = self;
        let mount = Mount::of(&self.dir)?;
        let mut host = Host::read().await?;
        host.find_peers(&Metadata::without_volumes(&session.cluster).await?)?;
        let disk = host.find(&self.dir, &session.metadata)?;
        let peer = disk.peer.as_ref().map_or_else(|| address.to_string(), ToString::to_string);
        let mut text =
            format!("{} is disk {peer} of the cluster, run by {service}.\n", self.dir.display());
        if !address.is_loopback() {
            text.push_str(&format!("Firewall: other hosts connect to TCP port {}.\n", ports.peer));
        }
        if let Some(http) = list::http_address(disk) {
            text.push_str(&format!("Metrics: http://{http}/metrics\n"));
        }
        let mut to_do = Vec::new();
        if mount.point != Path::new("/") && !mount.is_in_fstab()? {
            let point = mount.point.display();
            to_do.push(format!("have {point} mounted at boot: /etc/fstab does not list it"));
        }
        if ports::is_unreserved(ports.peer) {
            to_do
                .push(format!("add {} to the sysctl net.ipv4.ip_local_reserved_ports", ports.peer));
        }
        Ok(DiskChange { text, added: Some(list::record(disk)), removed: None, to_do })
    }
}

/// `has_peer`: a service of this host has the directory, and its peer is in the cluster.
fn step(has_peer: bool, content: &Content) -> Result<Step, String> {
    match (has_peer, content) {
        (false, Content::Unused) => Ok(Step::Create),
        (true, Content::Peer) => Ok(Step::Finish),
        (true, _) => Err(
            "belongs to a disk of the cluster, but lacks its data: mount that disk, or if that has failed, run \
                          'torusctl disk replace --force' for it"
                .to_owned(),
        ),
        (false, Content::Peer) => {
            Err("has the data of a removed disk; if the cluster no longer needs it, empty \
                                       the directory"
                .to_owned())
        }
        (false, Content::Foreign(name)) => {
            Err(format!("is not empty, it contains {name:?}; name an empty or a new directory"))
        }
    }
}

/// Refuses a place that is probably a mistake.
fn check_place(
    dir: &Path,
    mount: Option<&Mount>,
    root: &Mount,
    others: &[&Disk],
    is_shared: bool,
) -> Result<(), String> {
    let overlaps = |disk: &&&Disk| dir.starts_with(&disk.dir) || disk.dir.starts_with(dir);
    if let Some(disk) = others.iter().find(overlaps) {
        return Err(format!("overlaps the data directory {}; name another", disk.dir.display()));
    }
    let Some(mount) = mount else { return Ok(()) };
    let is_neighbour = |disk: &&&Disk| {
        let is_same = disk.mount.as_ref().is_some_and(|other| other.number == mount.number);
        is_same && !disk.config.is_set("no-storage")
    };
    let place = match others.iter().find(is_neighbour) {
        _ if is_shared => return Ok(()),
        _ if mount.number == root.number => "the root file system".to_owned(),
        _ if mount.kind.ends_with("tmpfs") => "a file system in memory".to_owned(),
        Some(disk) => format!("the same file system as {}", disk.dir.display()),
        None => return Ok(()),
    };
    Err(format!("is on {place}: mount the new disk there, or insist with --shared and --size"))
}

/// Refuses what cannot be done with a directory that a service has already.
fn check_existing(
    disk: &Disk,
    step: &Step,
    new: &NewDisk,
    failed: Option<&Disk>,
) -> Result<(), String> {
    let size = disk.config.value("size").and_then(|size| size.parse().ok());
    let class = disk.config.value("class").and_then(|class| class.parse().ok());
    if *step == Step::Create && failed.is_some() {
        Err(format!("belongs to {}; run 'torusctl disk remove' for it first", disk.service))
    } else if *step == Step::Finish && disk.config.is_set("no-storage") {
        Err(format!("belongs to {}, which only votes; name another directory", disk.service))
    } else if *step == Step::Finish && new.size.is_some_and(|wanted| Some(wanted) != size) {
        Err(format!(
            "is in use with another size; to grow it, change the size in {} and restart {}",
            disk.service.config_file().display(),
            disk.service
        ))
    } else if *step == Step::Finish && new.class.is_some() && new.class != class {
        Err(format!(
            "is in use; to give it another class, set the class in {} and restart {}",
            disk.service.config_file().display(),
            disk.service
        ))
    } else {
        Ok(())
    }
}

/// Prefers `torusd.service`, as clients and other hosts look for its port.
fn free_service(host: &Host, metadata: Option<&Metadata>) -> Result<(Service, Ports), Failure> {
    let mut taken: Vec<u16> =
        host.disks.iter().flat_map(|disk| disk.config.ports().all()).collect();
    // A peer that was started by hand may be down.
    let members = |all| Metadata::daemons(all).into_iter().filter(move |it| is_member(all, it));
    for daemon in metadata.into_iter().flat_map(members) {
        if let Some(Ok(address)) = daemon.address.as_deref().map(str::parse::<Address>)
            && address == host.address_at(address.port())?
        {
            taken.push(address.port());
        }
    }
    let is_taken = |port| taken.contains(&port) || ports::is_bound(port);
    let first = host.config.ports();
    if !first.all().any(is_taken) {
        return Ok((Service::First, first));
    }
    let ports = ports::choose(first, is_taken).ok_or_else(|| {
        let (low, high) = ports::ADDED.into_inner();
        Failure::failed(format!("no port from {low} to {high} is free together with its HTTP port"))
    })?;
    Ok((Service::Added(ports.peer), ports))
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;
    use crate::ctl::commands::disk::config::Config;

    #[test]
    fn data_is_never_taken_over() {
        let foreign = Content::Foreign("photos".to_owned());
        assert_eq!(step(false, &Content::Unused), Ok(Step::Create));
        assert_eq!(step(true, &Content::Peer), Ok(Step::Finish));
        assert!(step(false, &Content::Peer).unwrap_err().contains("removed disk"));
        assert!(step(false, &foreign).unwrap_err().contains("\"photos\""));
        for content in [Content::Unused, foreign] {
            assert!(step(true, &content).unwrap_err().contains("disk replace"));
        }
    }

    /// The root file system is device 1, device 0 is in memory, and a peer has /srv/a on device 2.
    #[track_caller]
    fn check(dir: &str, device: u8, is_shared: bool, expected: Expect) {
        let mount = |device| Mount {
            point: "/".into(),
            device: None,
            number: format!("8:{device}"),
            kind: if device == 0 { "tmpfs" } else { "ext4" }.to_owned(),
        };
        let other = Disk {
            service: Service::First,
            config: Config::parse("").unwrap(),
            dir: "/srv/a".into(),
            mount: Some(mount(2)),
            drives: Vec::new(),
            keys: None,
            identity: None,
            peer: None,
            displaced: None,
        };
        let found =
            check_place(Path::new(dir), Some(&mount(device)), &mount(1), &[&other], is_shared);
        expected.assert_eq(&found.err().unwrap_or_else(|| "accepted".to_owned()));
    }

    #[test]
    fn a_disk_has_a_file_system_of_its_own() {
        check("/srv/ab", 3, false, expect!["accepted"]);
        check("/srv/b", 1, true, expect!["accepted"]);
        check(
            "/srv/b",
            1,
            false,
            expect![
                "is on the root file system: mount the new disk there, or insist with --shared and --size"
            ],
        );
        check(
            "/srv/b",
            2,
            false,
            expect![
                "is on the same file system as /srv/a: mount the new disk there, or insist with --shared and --size"
            ],
        );
        check(
            "/run/b",
            0,
            false,
            expect![
                "is on a file system in memory: mount the new disk there, or insist with --shared and --size"
            ],
        );
        check("/srv/a/b", 3, true, expect!["overlaps the data directory /srv/a; name another"]);
    }
}
