//! The space for new volumes, for programs that poll it. Unlike a status, it does not wait for silent peers.

use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use torus_blockstore::{DiskClass, Layout};
use torus_distributor::Status;
use torus_metadata::{Peer, Presence};

use crate::cluster::Cluster;
use crate::metadata::Metadata;
use crate::peers::probe::{Statuses, prompt_statuses};
use crate::peers::space::{free, usable_in};
use crate::{Code, Failure, checks};

/// Long enough for an election.
const TIMEOUT: Duration = Duration::from_millis(3500);

/// Sizes are in bytes of the volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Space {
    /// No more than there are peers.
    pub replication: u32,
    pub class: Option<String>,
    /// Includes the peers that are down.
    pub usable: u64,
    pub used: u64,
    /// What can be written now. The room on peers that are down is neither used nor free.
    pub free: u64,
    /// Their use is estimated.
    pub silent_peers: usize,
}

/// A class, or `None` for all peers.
pub type ClassChoice = Option<DiskClass>;

impl Space {
    /// Without a class or a number of copies, those of new volumes count.
    pub async fn read(
        cluster: &Cluster,
        class: Option<ClassChoice>,
        copies: Option<u32>,
    ) -> Result<Self, Failure> {
        copies.map_or(Ok(()), checks::replication)?;
        cluster.reach().await?;
        let metadata = Metadata::without_volumes(&cluster.with_deadline(TIMEOUT)).await?;
        let class = class.unwrap_or_else(|| metadata.defaults.classes.class.clone());
        if let Some(class) = &class
            && !metadata.peers.iter().any(|peer| peer.class() == Some(class))
        {
            return Err(Failure::new(Code::NotFound, format!("no disk has the class {class}"))
                .with_hint("'torusctl peer list' shows the classes"));
        }
        let layout = Layout::on(class, copies.unwrap_or(metadata.ring.replication));
        Self::of(&metadata, &prompt_statuses(&metadata).await, &layout).ok_or_else(|| {
            Failure::new(Code::Unavailable, "no disk that stores blocks answers")
                .with_hint("see 'torusctl status'")
        })
    }

    /// `None` if no peer of the ring has answered.
    fn of(metadata: &Metadata, answers: &Statuses, layout: &Layout) -> Option<Self> {
        let members = metadata.peers.iter().filter(|peer| metadata.is_in_ring(peer.id));
        let (mut answered, mut silent) = (Vec::new(), Vec::new());
        for peer in members {
            match answers.get(&peer.id) {
                Some(Ok(status)) => answered.push((peer, *status)),
                _ => silent.push(peer),
            }
        }
        let (mut all, mut up) = (answers.clone(), answers.clone());
        for peer in &silent {
            let status = estimate(peer, &answered)?;
            all.insert(peer.id, Ok(status));
            // One that keeps its session, and was not refused, is only slow to answer.
            if matches!(peer.presence, Presence::Present(_)) {
                up.entry(peer.id).or_insert(Ok(status));
            }
        }
        let usable = usable_in(metadata, &metadata.ring, layout);
        let suitable = metadata.ring.members.iter().filter(|member| member.suits(layout)).count();
        let unused = free(metadata, &all, layout).min(usable);
        Some(Self {
            replication: layout.copies.min(suitable.try_into().unwrap_or(u32::MAX)),
            class: layout.class.as_ref().map(ToString::to_string),
            usable,
            used: usable - unused,
            free: free(metadata, &up, layout).min(unused),
            silent_peers: silent.len(),
        })
    }
}

/// The ring fills the peers of a class evenly. So a silent one is about as full as the others of its class, or else as all others.
fn estimate(silent: &Peer, answered: &[(&Peer, Status)]) -> Option<Status> {
    let used_like = |is_alike: &dyn Fn(&Peer) -> bool| {
        let alike = answered.iter().filter(|(peer, _)| is_alike(peer)).map(|(_, status)| status);
        let used: u64 = alike.clone().map(|status| status.used_blocks).sum();
        let capacity: u64 = alike.map(|status| status.capacity_blocks).sum();
        (u128::from(used) * u128::from(silent.size_blocks)).checked_div(capacity.into())
    };
    let used =
        used_like(&|peer| peer.class() == silent.class()).or_else(|| used_like(&|_| true))?;
    let used_blocks = u64::try_from(used).unwrap_or(silent.size_blocks);
    Some(Status { used_blocks, capacity_blocks: silent.size_blocks, ..Status::default() })
}

#[cfg(test)]
mod tests {
    use torus_metadata::SessionId;

    use super::*;
    use crate::fixtures::{cluster, up};

    /// Four hosts with two copies, each with 19 GiB of which 5 are used. Returns the usable, used and free GiB.
    fn space(answering: &[u16], presence: Presence) -> Option<[u64; 3]> {
        let mut metadata = cluster(2, "a* b* c* d").store.unwrap().metadata;
        metadata.peers.iter_mut().for_each(|peer| peer.presence = presence);
        let space = Space::of(&metadata, &up(answering), &Layout::anywhere(2))?;
        Some([space.usable, space.used, space.free].map(|bytes| bytes >> 30))
    }

    #[test]
    fn the_room_of_a_dead_host_is_neither_used_nor_free() {
        let (present, absent) = (Presence::Present(SessionId(1)), Presence::Absent { ms: 0 });
        assert_eq!(space(&[1, 2, 3, 4], present), Some([38, 10, 28]));
        assert_eq!(space(&[1, 2, 3], absent), Some([38, 10, 21]));
        assert_eq!(space(&[1, 2, 3], present), Some([38, 10, 28]));
        assert_eq!(space(&[], present), None);
    }
}
