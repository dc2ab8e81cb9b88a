//! Volumes whose last writes have too few copies.

use torus_health::{VolumeHealth, last_windows};
use torus_metadata::{Peer, Volume};

use super::classes::names;
use super::sickness::shunned_by;
use super::{Problem, ProblemCode};
use crate::metadata::Daemon;
use crate::status::exposure::exposed_among;
use crate::status::overview::Store;

pub(super) fn of_logs<'a>(
    store: &'a Store,
    verdicts: &[(&'a Volume, VolumeHealth)],
) -> impl Iterator<Item = Problem> + use<'a> {
    let peers = &store.metadata.peers;
    let mut exposed = exposed_among(verdicts);
    exposed.retain(|volume| !peers.iter().any(|peer| peer.is_behind_with(volume)));
    let (open, left): (Vec<_>, Vec<_>) =
        exposed.into_iter().partition(|volume| volume.lock.is_some());
    let shunned = shunned_by(store, &open).map(|peers| {
        format!("their clients get no timely answers from {peers}; this ends when they do")
    });
    let usual = "the programs that use them copy these writes within a few seconds; if this \
                 persists, restart them";
    let tasks = [
        (open, shunned.as_deref().unwrap_or(usual)),
        (left, "they were not closed properly; open them again on the hosts that have used them"),
    ];
    let exposed =
        tasks.into_iter().filter(|(volumes, _)| !volumes.is_empty()).map(|(volumes, task)| {
            let names: Vec<_> = volumes.iter().map(|volume| &*volume.name).collect();
            let problem = ProblemCode::WritesExposed.problem(format!(
                "the last writes to these volumes have fewer copies than the disks could store: {}: \
                 {task}",
                names.join(", ")
            ));
            let hosts: Option<Vec<_>> = volumes.iter().map(|it| hosts_left_out(store, it)).collect();
            problem.caused_by(hosts.into_iter().flatten().flatten())
        });
    peers.iter().filter_map(|peer| of_past(store, peer)).chain(Vec::from_iter(exposed))
}

/// The hosts that the writer of a volume has moved its log away from, if it will return to them by itself.
fn hosts_left_out<'a>(store: &'a Store, volume: &Volume) -> Option<Vec<&'a str>> {
    let windows = last_windows(volume);
    let is_left_out = |peer: &&Peer| windows.iter().any(|it| it.excluded.contains(&peer.id));
    let hosts = Vec::from_iter(store.metadata.peers.iter().filter(is_left_out).map(Peer::host));
    (volume.lock.is_some() && !hosts.is_empty()).then_some(hosts)
}

/// A peer that has gone back in time, and has not caught up yet.
fn of_past(store: &Store, peer: &Peer) -> Option<Problem> {
    let behind = || store.metadata.volumes.iter().filter(|volume| peer.is_behind_with(volume));
    behind().next()?;
    let daemon = Daemon::from(peer);
    let message = format!(
        "disk {daemon} has returned in an earlier state, so it may lack the last writes to {}: keep the \
         other disks running, and start those that are down; if this persists, open these volumes, which gives up \
         the writes that no disk has",
        names(behind()),
    );
    Some(ProblemCode::WritesExposed.problem(message).about(daemon.handle()))
}
