//! Whose data a directory or a device has, and whether a cluster may still need it.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use torus_blockstore::{OsDisk, PeerId, PeerIdentity};
use torus_client::Failure;
use torus_client::metadata::{Daemon, Metadata};
use uuid::Uuid;

use super::host::Host;

/// The files of an identity are much smaller than this, in bytes.
pub(super) const FILE_MAX: u64 = 512;

/// What the files `peer` and `cluster` of a data directory say. Either may be missing or damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) peer: Option<PeerId>,
    pub(super) cluster: Option<Uuid>,
}

/// The peers of this host's cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Roster {
    /// `None`: the cluster does not answer.
    cluster: Option<Uuid>,
    /// Also those that were removed and are still listed: the log of a volume may end on them.
    daemons: Vec<Daemon>,
    /// The data directories of this host's services.
    present: Vec<(PeerId, PathBuf)>,
}

/// The peer whose data was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tenant {
    pub(super) identity: Identity,
    affiliation: Affiliation,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Affiliation {
    Member(Daemon),
    /// A service of this host has the same peer in this directory.
    Copy(PathBuf),
    /// It has left this cluster.
    Former,
    /// Only that cluster knows whether it is still a member.
    Foreign(Uuid),
    Unknown,
}

impl Identity {
    pub(super) fn in_dir(dir: &Path) -> Result<Self, Failure> {
        Self::decode(|name| {
            let path = dir.join(name);
            if !path.is_file() {
                return Ok(None);
            }
            let mut bytes = Vec::new();
            File::open(path)?.take(FILE_MAX).read_to_end(&mut bytes)?;
            Ok(Some(bytes))
        })
    }

    /// `read` returns a file of the data directory. The block store decodes copies of them, because it mends what it reads.
    pub(super) fn decode(
        read: impl Fn(&str) -> Result<Option<Vec<u8>>, Failure>,
    ) -> Result<Self, Failure> {
        let copy = |name: &str, bytes: Vec<u8>| -> io::Result<_> {
            let dir = tempfile::tempdir()?;
            fs::write(dir.path().join(name), bytes)?;
            Ok(dir)
        };
        let mut identity = Self::default();
        if let Some(bytes) = read("peer")? {
            let dir = copy("peer", bytes)?;
            identity.peer = PeerIdentity::peer_in(&*OsDisk::shared(), dir.path()).ok();
        }
        if let Some(bytes) = read("cluster")? {
            let dir = copy("cluster", bytes)?;
            let opened = PeerIdentity::open(OsDisk::shared(), dir.path(), PeerId::random())?;
            identity.cluster = opened.cluster().ok().flatten();
        }
        Ok(identity)
    }
}

impl Roster {
    pub(super) fn of(host: &Host, metadata: Option<&Metadata>) -> Self {
        let present = host.disks.iter().filter_map(|disk| Some((disk.identity?, disk.dir.clone())));
        Self {
            cluster: metadata.map(|metadata| metadata.global.cluster),
            daemons: metadata.map(Metadata::daemons).unwrap_or_default(),
            present: present.collect(),
        }
    }

    /// As it will be when this peer has left.
    pub(super) fn without(mut self, leaving: Option<PeerId>) -> Self {
        self.daemons.retain(|daemon| leaving.is_none() || daemon.peer() != leaving);
        self
    }

    /// `dir` is where the data was found, if its disk is mounted.
    pub(super) fn tenant(&self, identity: Identity, dir: Option<&Path>) -> Tenant {
        let Identity { peer, cluster } = identity;
        let member = self.daemons.iter().find(|daemon| peer.is_some() && daemon.peer() == peer);
        let mut present = self.present.iter();
        let original = present.find(|(id, place)| Some(*id) == peer && Some(&**place) != dir);
        let affiliation = match (member, original, cluster.zip(self.cluster)) {
            (Some(_), Some((_, place)), _) => Affiliation::Copy(place.clone()),
            (Some(daemon), None, _) => Affiliation::Member(daemon.clone()),
            (None, _, Some((found, own))) if found != own => Affiliation::Foreign(found),
            (None, _, Some(_)) if peer.is_some() => Affiliation::Former,
            (None, _, _) => Affiliation::Unknown,
        };
        Tenant { identity, affiliation }
    }
}

impl Tenant {
    /// Whether it is certain that no cluster needs the data.
    pub(super) fn has_left(&self) -> bool {
        self.affiliation == Affiliation::Former
    }

    /// What to do with the data. `erase` says how to erase it.
    pub(super) fn advice(&self, erase: &str) -> String {
        match &self.affiliation {
            Affiliation::Member(peer) => format!(
                "mount the disk in its place and start its service, or give it up with \
                 'torusctl peer remove {} --force' first",
                peer.handle()
            ),
            Affiliation::Copy(_) => format!("if this is the copy and nobody needs it, {erase}"),
            Affiliation::Former | Affiliation::Foreign(_) | Affiliation::Unknown => {
                format!("if its cluster no longer needs it, {erase}")
            }
        }
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peer = self.identity.peer.map_or("a disk".to_owned(), |id| format!("disk {}", id.0));
        match &self.affiliation {
            Affiliation::Member(daemon) => write!(f, "the data of disk {daemon} of this cluster"),
            Affiliation::Copy(dir) => write!(f, "a copy of the disk in {}", dir.display()),
            Affiliation::Former => write!(f, "the old data of {peer} of this cluster"),
            Affiliation::Foreign(cluster) => {
                write!(f, "the data of {peer} of another Torus cluster, {cluster}")
            }
            Affiliation::Unknown => write!(f, "the data of {peer} of a Torus cluster"),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use expect_test::{Expect, expect};
    use torus_client::fixtures::{metadata, peer};

    use super::*;

    /// Cluster 7 has the peers 1 to 3. This host runs peer 1.
    pub(crate) fn roster() -> Roster {
        Roster {
            cluster: Some(Uuid::from_u128(7)),
            daemons: metadata(&[1, 2]).daemons(),
            present: vec![(peer(1).id, "/srv/one".into())],
        }
    }

    /// 0 stands for a file that is missing.
    pub(crate) fn identity(number: u16, cluster: u128) -> Identity {
        let cluster = (cluster > 0).then(|| Uuid::from_u128(cluster));
        Identity { peer: (number > 0).then(|| peer(number).id), cluster }
    }

    #[track_caller]
    fn check(roster: &Roster, identity: Identity, dir: Option<&str>, expected: Expect) {
        let tenant = roster.tenant(identity, dir.map(Path::new));
        let fate = if tenant.has_left() { "may go" } else { "stays" };
        let text = format!("{fate}: {tenant}");
        expected.assert_eq(&text.replace("00000000-0000-0000-0000-00000000000", "#"));
    }

    #[test]
    fn only_the_data_of_a_peer_that_has_left_this_cluster_may_go() {
        let roster = roster();
        check(
            &roster,
            identity(9, 7),
            None,
            expect!["may go: the old data of disk #9 of this cluster"],
        );
        check(
            &roster,
            identity(2, 7),
            None,
            expect!["stays: the data of disk 2 (127.0.0.1:40002) of this cluster"],
        );
        check(
            &roster,
            identity(9, 8),
            None,
            expect!["stays: the data of disk #9 of another Torus cluster, #8"],
        );
    }

    #[test]
    fn a_peer_that_is_listed_outside_of_the_ring_has_not_left() {
        check(
            &roster(),
            identity(3, 0),
            None,
            expect!["stays: the data of disk 3 (127.0.0.1:40003) of this cluster"],
        );
    }

    #[test]
    fn doubt_keeps_the_data() {
        check(
            &roster(),
            identity(0, 7),
            None,
            expect!["stays: the data of a disk of a Torus cluster"],
        );
        check(
            &roster(),
            identity(9, 0),
            None,
            expect!["stays: the data of disk #9 of a Torus cluster"],
        );
        check(
            &Roster::default(),
            identity(9, 7),
            None,
            expect!["stays: the data of disk #9 of a Torus cluster"],
        );
    }

    #[test]
    fn the_same_peer_in_another_place_is_a_copy() {
        let copy = || expect!["stays: a copy of the disk in /srv/one"];
        check(&roster(), identity(1, 7), None, copy());
        check(&roster(), identity(1, 7), Some("/mnt"), copy());
        check(
            &roster(),
            identity(1, 7),
            Some("/srv/one"),
            expect!["stays: the data of disk 1 (127.0.0.1:40001) of this cluster"],
        );
    }

    #[test]
    fn a_peer_that_is_given_up_frees_only_its_own_data() {
        let roster = roster().without(Some(peer(2).id));
        let has_left = |number| roster.tenant(identity(number, 7), None).has_left();
        assert_eq!([1, 2, 3].map(has_left), [false, true, false]);
    }
}
