//! `torusctl peer add`: waits for the peers to answer, then changes the ring.

use serde_json::json;
use torus_client::cluster::{Cluster, wait_for};
use torus_client::cluster::{resolves, unresolved};
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::peers::probe::{Statuses, statuses};
use torus_client::peers::rings::{change, missing, summary};
use torus_client::peers::space::shortage_warning;
use torus_client::peers::startup::{START_TIMEOUT, gather};
use torus_client::records;
use torus_client::status::group::{MemberProbe, probe};
use torus_client::text::count;
use torus_client::{Code, Failure};
use torus_distributor::PeerError;
use torus_metadata::{AdminClient, AdminError, Peer, Ring, host_of};

use super::names;
use crate::report::Report;

pub(super) async fn named(cluster: &Cluster, names: &[PeerName]) -> Result<Report, Failure> {
    let (_, peers) = find(cluster, names).await?;
    add(cluster, &peers, &[]).await
}

/// Adds every peer that answers.
pub(super) async fn all(cluster: &Cluster) -> Result<Report, Failure> {
    let gathered = gather(cluster, 1).await?;
    if gathered.up.is_empty() {
        return Err(Failure::new(Code::Unavailable, "no peer answers")
            .with_hint("start daemons with torusd, and see 'torusctl peer list'"));
    }
    let silent = missing(&gathered.metadata.ring, &gathered.silent);
    add(cluster, &gathered.up, &silent).await
}

async fn add(cluster: &Cluster, peers: &[Peer], silent: &[Peer]) -> Result<Report, Failure> {
    let before = cluster.ring().await?;
    let ring = cluster.change_ring(|ring| change(ring, peers, &[])).await?;
    Ok(report(&ring, &missing(&before, peers), silent)
        .with_warning(shortage_warning(cluster, &before).await?))
}

fn report(ring: &Ring, added: &[Peer], silent: &[Peer]) -> Report {
    let mut text = match added {
        [] => "Nothing to add: these peers store blocks already.\n".to_owned(),
        added => format!("Added {}: {}\n", count(added.len(), "peer"), names(added)),
    };
    if !silent.is_empty() {
        text.push_str(&format!("Not added, as they do not answer: {}\n", names(silent)));
    }
    text.push_str(&format!("{}\n", summary(ring)));
    let uuids = |peers: &[Peer]| peers.iter().map(|peer| peer.id.0).collect::<Vec<_>>();
    let (added, left_out) = (uuids(added), uuids(silent));
    let ring = records::ring(ring);
    Report::new(text, json!({ "added": added, "left_out": left_out, "ring": ring }))
}

/// The peers with these names, each of which must answer. Those that wait for a cluster join this one.
pub(super) async fn find(
    cluster: &Cluster,
    names: &[PeerName],
) -> Result<(Metadata, Vec<Peer>), Failure> {
    let mut last = None;
    let found = wait_for(START_TIMEOUT, async || {
        let metadata = Metadata::read(cluster).await?;
        for name in names {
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
        match choose(&metadata, names, &statuses) {
            Ok(peers) => Ok(Some((metadata, peers))),
            Err(failure) => {
                last = Some(failure);
                Ok(None)
            }
        }
    });
    let found = found.await?;
    found.ok_or_else(|| last.unwrap_or_else(|| Failure::new(Code::Unavailable, "no peer answers")))
}

/// Lets a daemon join that waits for a cluster.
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
        MemberProbe::Silent
            if !resolves(address).await
                && !metadata.daemons().iter().any(|it| it.host() == Some(host_of(address))) =>
        {
            return Err(Failure::new(Code::Unavailable, unresolved(address)));
        }
        // It is joining.
        _ => return Ok(()),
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
            Failure::new(Code::NotFound, format!("there is no peer {name}"))
                .with_hint("start it with torusd, and see 'torusctl peer list'")
        } else if named.iter().all(|peer| !peer.stores_blocks()) {
            Failure::new(Code::WrongState, format!("peer {name} only votes"))
                .with_hint("start it without --no-storage to store blocks there")
        } else {
            let error = named.iter().find_map(|peer| status(peer)?.clone().err());
            let error = error.unwrap_or(PeerError::NoReply);
            Failure::new(Code::Unavailable, format!("cannot add peer {name}: {error}"))
                .with_hint("start it, and see 'torusctl peer list'")
        });
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use torus_client::fixtures::{metadata, peer, ring, up};

    use super::*;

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
                "cannot add peer 3: it does not answer; start it, and see 'torusctl peer list'"
            ],
        );
        check(
            &["127.0.0.1:40009"],
            expect![
                "there is no peer 127.0.0.1:40009; start it with torusd, and see 'torusctl peer list'"
            ],
        );
    }

    #[test]
    fn the_report_names_the_added_peers() {
        let peers = [1, 2, 3].map(peer);
        let ring = ring(&[1, 2]);
        expect![[r#"
            Added 2 peers: 1 (127.0.0.1:40001), 2 (127.0.0.1:40002)
            Not added, as they do not answer: 3 (127.0.0.1:40003)
            Blocks are stored on 2 peers, 2 copies of each.
        "#]]
        .assert_eq(&report(&ring, &peers[..2], &peers[2..]).text);
        expect![[r#"
            Nothing to add: these peers store blocks already.
            Blocks are stored on 2 peers, 2 copies of each.
        "#]]
        .assert_eq(&report(&ring, &[], &[]).text);
    }
}
