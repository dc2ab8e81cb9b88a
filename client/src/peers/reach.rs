//! Finds out which hosts reach each other while no leader collects the probes of the daemons.

use std::collections::BTreeMap;

use futures::future::join_all;
use torus_metadata::{AdminClient, HealthReports, LinkState, Path, Peer};

use crate::status::group::{Group, Member, MemberProbe, probe};
use crate::status::state::State;

/// Has a daemon on each host with a vote call one on each other host. That shows only whether a path is down.
pub(crate) async fn ask_voters(peers: &[Peer], group: &Group) -> HealthReports {
    let mut running: Vec<&Member> =
        group.members.iter().filter(|member| member.state == State::Up).collect();
    // The last member of each host stands for it.
    running.sort_by_key(|member| member.role.votes());
    let with_peer = |member: &&Member| {
        let peer = peers.iter().find(|peer| peer.address == member.address)?;
        Some((peer.host(), (peer, member.role.votes())))
    };
    let hosts: BTreeMap<_, _> = running.iter().filter_map(with_peer).collect();
    let voters = hosts.values().filter(|(_, votes)| *votes);
    let pairs = voters.flat_map(|(from, _)| hosts.values().map(move |(to, _)| (*from, *to)));
    let call = async |(from, to): (&Peer, &Peer)| {
        let passage = match probe(AdminClient::status_through(&from.address, &to.address)).await {
            MemberProbe::Silent => LinkState::Down,
            _ => LinkState::Clear,
        };
        // Both hosts are running, so no restart explains it, however short it has been.
        let lasting_ms = u64::MAX;
        let (round_trip_micros, loss_permille, packet_bytes) = Default::default();
        let path =
            Path { to: to.id, passage, lasting_ms, round_trip_micros, loss_permille, packet_bytes };
        (from.id, path)
    };
    let calls: Vec<_> = pairs.filter(|(from, to)| from.id != to.id).map(call).collect();
    HealthReports { paths: join_all(calls).await, complaints: Vec::new() }
}
