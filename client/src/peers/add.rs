//! Adds peers: waits for the peers to answer, then changes the ring.

use torus_distributor::PeerError;
use torus_metadata::{
    AdminClient, AdminError, Effect, FeatureLevel, Force, NodeId, Peer, Ring, host_of,
};

use crate::admission::admit;
use crate::cluster::{Cluster, Rehearsed, wait_for};
use crate::cluster::{resolves, unresolved};
use crate::metadata::{Daemon, Metadata};
use crate::peer_name::PeerName;
use crate::peers::probe::{Statuses, statuses};
use crate::peers::rings::{change, missing, with_host};
use crate::peers::space::shortage_warning;
use crate::peers::startup::{START_TIMEOUT, gather};
use crate::status::group::{MemberProbe, probe};
use crate::{Code, Failure};

/// The result of [`named`] and [`all`].
#[derive(Debug)]
pub struct Added {
    /// Without those that stored blocks already.
    pub peers: Vec<Peer>,
    /// Those that were left out, because they do not answer.
    pub silent: Vec<Peer>,
    pub ring: Ring,
    /// What to do if the hosts are too small for the volumes.
    pub shortage: Option<String>,
}

/// Adds the peers with these names.
pub async fn named(cluster: &Cluster, names: &[PeerName]) -> Result<Added, Failure> {
    let (_, peers) = find(cluster, names).await?;
    add(cluster, &peers, with_peers).await
}

/// Adds the first peer of a host. A small cluster [gets another copy](with_host) with it, if there is room for that.
pub async fn host(cluster: &Cluster, name: &PeerName) -> Result<Added, Failure> {
    let (Metadata { ring: before, .. }, peers) = find(cluster, std::slice::from_ref(name)).await?;
    if let Some(ring) = with_host(&before, &peers).filter(|it| it.replication > before.replication)
    {
        let copies = ring.replication;
        let effect = Effect { ring: Some(ring), ..Effect::default() };
        if let Err(objection) = admit(cluster, effect, Force::No).await {
            let shortage = Some(format!(
                "volumes do not get {copies} copies yet ({}); run 'torusctl cluster set copies {copies}' later",
                objection.line()
            ));
            return Ok(Added { shortage, ..add(cluster, &peers, with_peers).await? });
        }
    }
    add(cluster, &peers, with_host).await
}

/// Adds every peer that answers.
pub async fn all(cluster: &Cluster) -> Result<Added, Failure> {
    let gathered = gather(cluster, 1).await?;
    if gathered.up.is_empty() {
        return Err(Failure::new(Code::Unavailable, "no disk answers")
            .with_hint("start daemons with torusd, and see 'torusctl peer list'"));
    }
    let silent = missing(&gathered.metadata.ring, &gathered.silent);
    Ok(Added { silent, ..add(cluster, &gathered.up, with_peers).await? })
}

/// Gives a member a vote, in place of `instead_of` if that is given.
pub async fn promote(
    cluster: &Cluster,
    member: NodeId,
    instead_of: Option<NodeId>,
) -> Result<(), Failure> {
    if cluster.is_dry_run {
        cluster.require(FeatureLevel::ADMISSION).await?;
        cluster.administer(cluster.admin.check_promotion(member, instead_of)).await?;
        return Err(Rehearsed(Vec::new()).into());
    }
    cluster.administer(cluster.admin.promote(member, instead_of)).await.map(drop)
}

fn with_peers(ring: &Ring, peers: &[Peer]) -> Option<Ring> {
    change(ring, peers, &[])
}

async fn add(
    cluster: &Cluster,
    peers: &[Peer],
    extend: fn(&Ring, &[Peer]) -> Option<Ring>,
) -> Result<Added, Failure> {
    let before = cluster.ring().await?;
    let ring = cluster.change_ring(|ring| extend(ring, peers)).await?;
    let shortage = shortage_warning(cluster, &before).await?;
    Ok(Added { peers: missing(&before, peers), silent: Vec::new(), ring, shortage })
}

/// The peers with these names, each of which must answer. Those that wait for a cluster join this one.
pub(super) async fn find(
    cluster: &Cluster,
    names: &[PeerName],
) -> Result<(Metadata, Vec<Peer>), Failure> {
    let mut last = None;
    let found = wait_for(START_TIMEOUT, async || {
        let metadata = Metadata::read(cluster).await?;
        let names = Vec::from_iter(names.iter().map(|name| metadata.by_address(name)));
        for name in &names {
            match name {
                PeerName::Address(address) | PeerName::Host(address) => {
                    // Otherwise no script can mean one peer.
                    if metadata.daemons().iter().any(|daemon| daemon.is_at(address)) {
                        metadata.check_unambiguous(name)?;
                    }
                    invite(cluster, &metadata, address.as_str()).await?;
                }
                // Only a daemon that is named by its address may still be joining.
                _ => drop(metadata.find_all(std::slice::from_ref(name))?),
            }
        }
        let statuses = statuses(&metadata).await;
        match choose(&metadata, &names, &statuses) {
            Ok(peers) => Ok(Some((metadata, peers))),
            Err(failure) => {
                last = Some(failure);
                Ok(None)
            }
        }
    });
    let found = found.await?;
    found.ok_or_else(|| last.unwrap_or_else(|| Failure::new(Code::Unavailable, "no disk answers")))
}

/// Lets a daemon join that waits for a cluster, or was removed from this one.
async fn invite(cluster: &Cluster, metadata: &Metadata, address: &str) -> Result<(), Failure> {
    let own = metadata.global.cluster;
    match probe(AdminClient::own_status(address)).await {
        MemberProbe::Waits => {}
        MemberProbe::Member(status) if status.cluster != own => {
            return Err(Failure::new(
                Code::WrongState,
                format!("the daemon at {address} belongs to another cluster, {}", status.cluster),
            ));
        }
        // It was removed, and may have blocks that are missing.
        MemberProbe::Member(status)
            if metadata.group.members.iter().all(|member| member.node != status.node) => {}
        MemberProbe::Silent
            if !resolves(address).await
                && !metadata.daemons().iter().any(|it| it.host() == Some(host_of(address))) =>
        {
            return Err(Failure::new(Code::Unavailable, unresolved(address)));
        }
        // It is joining.
        _ => return Ok(()),
    }
    if cluster.is_dry_run {
        let why = format!("the daemon at {address} has not joined yet, so a dry run cannot use it");
        return Err(Failure::new(Code::WrongState, why));
    }
    match cluster.admin.invite(address).await {
        // It has joined by itself in the meantime.
        Err(AdminError::AlreadyMember { cluster, .. }) if cluster == own => Ok(()),
        joined => cluster.administer(async { joined }).await.map(drop),
    }
}

/// The peers with these names, each once. Of several that had the same address, the one that answers.
fn choose(
    metadata: &Metadata,
    names: &[PeerName],
    statuses: &Statuses,
) -> Result<Vec<Peer>, Failure> {
    let mut chosen: Vec<Peer> = Vec::new();
    for name in names {
        let named = metadata.peers.iter().filter(|peer| Daemon::from(*peer).is(name));
        let named: Vec<&Peer> = named.collect();
        let status = |peer: &&Peer| statuses.get(&peer.id);
        let up = named.iter().copied().filter(|peer| matches!(status(peer), Some(Ok(_))));
        let up: Vec<&Peer> = up.collect();
        // A disk of a host is not left out in silence.
        let is_missing = |peer: &&Peer| {
            let is_replaced = up.iter().any(|other| other.address == peer.address);
            peer.stores_blocks() && !is_replaced && !metadata.is_in_ring(peer.id)
        };
        if !up.is_empty() && !named.iter().any(is_missing) {
            let new: Vec<Peer> =
                up.into_iter().filter(|it| !chosen.contains(it)).cloned().collect();
            chosen.extend(new);
            continue;
        }
        return Err(if named.is_empty() {
            Failure::new(Code::NotFound, format!("there is no disk {name}"))
                .with_hint("start it with torusd, and see 'torusctl peer list'")
        } else if named.iter().all(|peer| !peer.stores_blocks()) {
            Failure::new(Code::WrongState, format!("daemon {name} has no disk, and only votes"))
                .with_hint("start it without --no-storage to store blocks there")
        } else {
            let error = named.iter().find_map(|peer| status(peer)?.clone().err());
            let error = error.unwrap_or(PeerError::NoReply);
            Failure::new(Code::Unavailable, format!("cannot add disk {name}: {error}"))
                .with_hint("start it, and see 'torusctl peer list'")
        });
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;
    use crate::fixtures::{metadata, up};

    /// Peers 1 to 3 are registered, and 1 and 2 answer.
    #[track_caller]
    fn check(names: &[&str], expected: Expect) {
        let names: Vec<PeerName> = names.iter().map(|name| name.parse().unwrap()).collect();
        let found = match choose(&metadata(&[1]), &names, &up(&[1, 2])) {
            Ok(peers) => peers.iter().map(|peer| &*peer.address).collect::<Vec<_>>().join(", "),
            Err(failure) => failure.line(),
        };
        expected.assert_eq(&found);
    }

    #[test]
    fn peers_that_answer_are_chosen_once() {
        check(&["2", "http://127.0.0.1:40002", "1"], expect!["127.0.0.1:40002, 127.0.0.1:40001"]);
    }

    #[test]
    fn peers_that_do_not_answer_are_named() {
        check(
            &["2", "3"],
            expect![
                "cannot add disk 3: it does not answer; start it, and see 'torusctl peer list'"
            ],
        );
        check(
            &["127.0.0.1:40009"],
            expect![
                "there is no disk 127.0.0.1:40009; start it with torusd, and see 'torusctl peer list'"
            ],
        );
    }
}
