//! Finds out which hosts reach each other while no leader collects the probes of the daemons.

use std::collections::BTreeMap;

use futures::future::join_all;
use torus_metadata::{AdminClient, HealthReports, LinkState, Path, Peer};

use crate::status::group::{Group, Member, MemberProbe, probe};
use crate::status::state::State;

/// Has a daemon on each host with a vote call one on each other host. That shows only whether a path is down.
pub(crate) async fn ask_voters(
    peers: &[Peer],
    group: &Group,
    is_target: fn(&Member) -> bool,
) -> HealthReports {
    let can_call = |member: &Member| member.state == State::Up && member.role.votes();
    let mut members: Vec<_> = group.members.iter().filter(|member| is_target(member)).collect();
    // The last member of each host stands for it.
    members.sort_by_key(|member| (member.state == State::Up, member.role.votes()));
    let with_peer = |member: &&Member| {
        let peer = peers.iter().find(|peer| peer.address == member.address)?;
        Some((peer.host(), (peer, can_call(member))))
    };
    let hosts: BTreeMap<_, _> = members.iter().filter_map(with_peer).collect();
    let voters = hosts.values().filter(|(_, can_call)| *can_call);
    let pairs = voters.flat_map(|(from, _)| hosts.values().map(move |(to, _)| (*from, *to)));
    let call = async |(from, to): (&Peer, &Peer)| {
        let passage = match probe(AdminClient::status_through(&from.address, &to.address)).await {
            MemberProbe::Silent => LinkState::Down,
            _ => LinkState::Clear,
        };
        // It has cost the majority, however short it has been.
        let lasting_ms = u64::MAX;
        let (round_trip_micros, loss_permille, packet_bytes) = Default::default();
        let path =
            Path { to: to.id, passage, lasting_ms, round_trip_micros, loss_permille, packet_bytes };
        (from.id, path)
    };
    let calls: Vec<_> = pairs.filter(|(from, to)| from.id != to.id).map(call).collect();
    HealthReports { paths: join_all(calls).await, ..HealthReports::default() }
}
