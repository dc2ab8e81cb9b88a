//! Where a daemon runs. Its data directory says which peer it is, and the configuration may be that of another one:
//! device names change, and disks end up in each other's mount points.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};
use torus_base::{chain, poll};
use torus_client::address::Address;
use torus_metadata::{AdminClient, AdminError, GroupMember, GroupStatus, NodeId};
use torus_raft::{RaftNode, Response, SnapshotWriter, StateMachine};
use uuid::Uuid;

use crate::metadata_disk::METADATA_DIR;
use crate::options::Options;

/// Time for another daemon to answer at an address of this one.
const OTHER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new address may belong to another member, which may be moving too.
const TAKEN_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before the members are asked again whether they have the new address.
const SETTLE_INTERVAL: Duration = Duration::from_millis(200);

/// Why a daemon cannot run at its address. Nothing is advised that could lose data: of two directories with one identity,
/// either may be the newer one.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlaceError {
    #[error(
        "the daemon at {address} has the same identity as this one, so one data directory is a copy of \
         the other, as on a cloned host; to start a new disk here, move the content of {} aside, \
         and keep it until 'torusctl status' says that the cluster is healthy", .dir.display()
    )]
    Copy { address: String, dir: PathBuf },
    #[error(
        "another daemon runs at {address}; set --peer-address to an address of this host that is \
         free"
    )]
    Occupied { address: Address },
    #[error(
        "{} has the data of disk {node}, which the cluster knows at {known}, but {given} is the \
         address of disk {owner}; nothing was changed: put the disk back in its place, and start \
         without --moved-from, or move the disk to a free --peer-address with --moved-from \
         {known}", .dir.display()
    )]
    OfAnotherPeer { dir: PathBuf, node: NodeId, known: Address, given: Address, owner: NodeId },
    #[error(
        "{} has the data of disk {node}, which was removed from the cluster, so it cannot move; \
         to start a new disk here, move the content of that directory aside", .dir.display()
    )]
    Removed { dir: PathBuf, node: NodeId },
}

/// The group, as the data directory has seen it last.
#[derive(Clone, Debug)]
struct Membership {
    cluster: Uuid,
    node: NodeId,
    /// The address of this member.
    address: Address,
    others: Vec<(NodeId, Address)>,
}

/// How the configuration fits the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fit {
    /// The daemon is new, or at the address that the cluster knows.
    Own,
    /// The operator has given it a new address.
    Moved,
    /// The configuration is that of this other peer on the same host. The daemon keeps its own address.
    Swapped(NodeId),
    /// The address is a new one, and nobody has said why.
    Unexplained,
}

/// The addresses of a daemon.
#[derive(Debug)]
pub(crate) struct Place {
    /// What others connect to.
    pub(crate) address: Address,
    /// `--listen-address`, with the port of this peer.
    pub(crate) listen: Option<Address>,
    pub(crate) fit: Fit,
    dir: PathBuf,
    join: Vec<Address>,
    membership: Option<Membership>,
}

impl Place {
    /// The place of the daemon that is configured with the address `given`.
    pub(crate) async fn find(options: &Options, given: Address) -> Self {
        Self::decide(options, given, Membership::read(&options.data_dir).await)
    }

    fn decide(options: &Options, given: Address, membership: Option<Membership>) -> Self {
        let mut listen = options.listen_address.clone();
        let (fit, address) = match membership.as_ref().filter(|it| it.address != given) {
            None => (Fit::Own, given),
            Some(own) if options.moved_from.as_ref() == Some(&own.address) => (Fit::Moved, given),
            Some(own) => {
                let is_guessed = options.peer_address.is_none();
                let is_same_host = is_guessed || given.host() == own.address.host();
                // Otherwise something forwards the port, and nobody knows where it forwards that of this peer.
                let is_direct = listen.as_ref().is_none_or(|it| it.port() == given.port());
                match own.owner_of(&own.address.with_port(given.port())) {
                    Some(owner) if is_same_host && is_direct => {
                        listen = listen.map(|it| it.with_port(own.address.port()));
                        (Fit::Swapped(owner), own.address.clone())
                    }
                    // Without --peer-address, a member keeps the address that it joined with.
                    _ if is_guessed => (Fit::Own, own.address.clone()),
                    _ => (Fit::Unexplained, given),
                }
            }
        };
        Self {
            address,
            listen,
            fit,
            dir: options.data_dir.clone(),
            join: options.join.clone(),
            membership,
        }
    }

    /// Whether the size and the class in the configuration are meant for another disk.
    pub(crate) fn is_swapped(&self) -> bool {
        matches!(self.fit, Fit::Swapped(_))
    }

    /// Fails if this peer runs already, or if it is configured as a peer of another host.
    pub(crate) async fn check_identity(&self) -> Result<(), PlaceError> {
        let Some(own) = &self.membership else { return Ok(()) };
        if self.who_is_at(&own.address).await == Answer::SamePeer {
            return Err(self.copy_of(&own.address));
        }
        match (self.fit, own.owner_of(&self.address)) {
            (Fit::Unexplained, Some(owner)) => return Err(self.taken_by(own, owner)),
            (Fit::Swapped(owner), _) => tracing::warn!(
                "{} has the data of peer {}, but the configuration is that of peer {owner}: disks \
                 are in each other's mount points; this daemon runs at its own address {}, with \
                 the size and the class that it had; to keep disks in their places, mount them by \
                 LABEL or UUID",
                self.dir.display(),
                own.node,
                own.address
            ),
            _ => {}
        }
        Ok(())
    }

    /// Fails if a daemon answers at the address. This one accepts no connections yet.
    pub(crate) async fn check_free(&self) -> Result<(), PlaceError> {
        match self.who_is_at(&self.address).await {
            Answer::Nobody => Ok(()),
            Answer::SamePeer => Err(self.copy_of(&self.address)),
            Answer::Another => Err(PlaceError::Occupied { address: self.address.clone() }),
        }
    }

    /// After a move, waits until the group has the new address. The peer must not register before, as the group may refuse.
    /// The members are asked directly, because a refused one gets no entries, and so answers no queries.
    pub(crate) async fn settle(&self) -> Result<(), PlaceError> {
        let Some(own) = self.membership.as_ref().filter(|_| self.fit == Fit::Moved) else {
            return Ok(());
        };
        let mut taken_since = None;
        poll(SETTLE_INTERVAL, async || {
            if let Some(GroupStatus { node: witness, members, .. }) = self.newest_status(own).await
            {
                let is_here = |member: &&GroupMember| member.address == self.address.as_str();
                match members.iter().find(is_here).map(|member| member.node) {
                    Some(node) if node == own.node => return Ok(Some(())),
                    // What only this member knows may be outdated.
                    _ if witness == own.node => {}
                    _ if members.iter().all(|member| member.node != own.node) => {
                        return Err(PlaceError::Removed { dir: self.dir.clone(), node: own.node });
                    }
                    Some(owner)
                        if taken_since.get_or_insert_with(Instant::now).elapsed()
                            > TAKEN_TIMEOUT =>
                    {
                        return Err(self.taken_by(own, owner));
                    }
                    // The member says in the log why it waits.
                    _ => {}
                }
            }
            Ok(None)
        })
        .await
    }

    /// The status of the member that has applied most, and preferably not of this one.
    async fn newest_status(&self, own: &Membership) -> Option<GroupStatus> {
        let others = own.others.iter().map(|(_, address)| address);
        let ask = |at: &Address| {
            let at = at.to_string();
            async move { timeout(OTHER_TIMEOUT, AdminClient::own_status(&at)).await.ok()?.ok() }
        };
        let answers = join_all(others.chain(&self.join).chain([&self.address]).map(ask)).await;
        let answers = answers.into_iter().flatten().filter(|it| it.cluster == own.cluster);
        answers.max_by_key(|it| (it.applied, it.node != own.node))
    }

    async fn who_is_at(&self, address: &Address) -> Answer {
        let own = self.membership.as_ref().map(|own| (own.cluster, own.node));
        match timeout(OTHER_TIMEOUT, AdminClient::own_status(address.as_str())).await {
            Ok(Ok(found)) if own == Some((found.cluster, found.node)) => Answer::SamePeer,
            Ok(Ok(_) | Err(AdminError::NotInitialised { .. })) => Answer::Another,
            _ => Answer::Nobody,
        }
    }

    fn copy_of(&self, address: &Address) -> PlaceError {
        PlaceError::Copy { address: address.to_string(), dir: self.dir.clone() }
    }

    fn taken_by(&self, own: &Membership, owner: NodeId) -> PlaceError {
        PlaceError::OfAnotherPeer {
            dir: self.dir.clone(),
            node: own.node,
            known: own.address.clone(),
            given: self.address.clone(),
            owner,
        }
    }
}

#[derive(PartialEq, Eq)]
enum Answer {
    Nobody,
    SamePeer,
    Another,
}

impl Membership {
    /// `None` if the daemon is in no group yet. If the metadata cannot be read, starting the member says why.
    async fn read(data_dir: &Path) -> Option<Self> {
        let options = torus_raft::Options::new(data_dir.join(METADATA_DIR), "");
        let state = RaftNode::read_state(&options, NoState).await;
        let state = state
            .inspect_err(|error| tracing::debug!(error = chain(error), "no membership"))
            .ok()?;
        let node = NodeId(state.identity.node);
        let parse = |(node, address): (u64, String)| Some((NodeId(node), address.parse().ok()?));
        let (own, others): (Vec<_>, Vec<_>) =
            state.members.into_iter().filter_map(parse).partition(|(id, _)| *id == node);
        let (_, address) = own.into_iter().next()?;
        Some(Self { cluster: Uuid::from_bytes(state.identity.cluster), node, address, others })
    }

    /// The other member that has this address.
    fn owner_of(&self, address: &Address) -> Option<NodeId> {
        self.others.iter().find(|(_, other)| other == address).map(|(node, _)| *node)
    }
}

/// Skips the metadata, so that reading the membership takes little time.
struct NoState;

impl StateMachine for NoState {
    fn apply(&mut self, _: u64, _: &[u8]) -> Response {
        Box::new(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Err(io::ErrorKind::Unsupported.into()))
    }

    fn restore(&mut self, reader: &mut dyn Read) -> io::Result<()> {
        io::copy(reader, &mut io::sink()).map(drop)
    }
}

#[cfg(test)]
mod tests;
