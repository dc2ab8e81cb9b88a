//! Histories that have given way for want of space, are about to, or cannot be trusted.

use std::collections::BTreeSet;

use torus_metadata::Volume;

use super::classes::names;
use super::{Problem, ProblemCode};
use crate::clock::{Second, span};
use crate::peers::space::usable;
use crate::status::overview::Store;

pub(super) fn of_histories(store: &Store) -> impl Iterator<Item = Problem> {
    let volumes = &store.metadata.volumes;
    [shortened(volumes), damaged(volumes), overbooked(store).or_else(|| at_risk(store))]
        .into_iter()
        .flatten()
        .chain(wrong_clocks(store))
}

pub(super) fn of_volumes(problem: Problem, volumes: &[&Volume]) -> Problem {
    problem.with_extent(volumes.len() as u64).affecting(volumes.iter().map(|it| &it.name))
}

fn shortened(volumes: &[Volume]) -> Option<Problem> {
    let shortened: Vec<_> = volumes.iter().filter(|it| it.is_history_shortened()).collect();
    let (first, names) = (shortened.first()?, names(shortened.iter().copied()));
    let problem = ProblemCode::HistoryShortened.problem(format!(
        "the history of {names} was shortened, as a disk was short of space: if the writes in \
         'torusctl volume history {name}' are unexpected, stop them and clone an earlier state at once; \
         otherwise add disks, and run 'torusctl volume set {name} --history {period}'",
        name = first.name,
        period = span(first.history_ms()).replace(' ', "")
    ));
    Some(of_volumes(problem, &shortened))
}

fn damaged(volumes: &[Volume]) -> Option<Problem> {
    // What the volume itself has lost is a problem of its own.
    let damaged = Vec::from_iter(
        volumes.iter().filter(|it| it.has_lost_seconds(Second::now().0) && it.loss().is_none()),
    );
    let (name, names) = (&damaged.first()?.name, names(damaged.iter().copied()));
    let problem = ProblemCode::HistoryDamaged.problem(format!(
        "some seconds in the history of {names} need data that has no intact copy: 'torusctl \
         volume history {name}' shows the others; if 'torusctl volume repair {name}' does not find \
         the data in the last backup, wait until they expire, or give the history up with \
         'torusctl volume set {name} --history off'"
    ));
    Some(of_volumes(problem, &damaged))
}

fn at_risk(store: &Store) -> Option<Problem> {
    let (metadata, ring) = (&store.metadata, &store.metadata.ring);
    let histories = Vec::from_iter(metadata.volumes.iter().filter(|it| {
        it.kept_log().is_some() && !it.is_history_shortened() && it.minimum_from().is_none()
    }));
    if histories.is_empty() || store.peers.peers.iter().any(|it| it.member && !it.is_up()) {
        return None;
    }
    // They give way when the peers are 80 % full. With a reserve of 5 %, a sixth of the usable space is free then.
    let used = store.usable().saturating_sub(store.peers.free.bytes);
    let room =
        (store.usable() / 6 * 5).saturating_sub(used).saturating_mul(ring.replication.into());
    let reserve = |it: &Volume| it.history_reserve(metadata.global.block_size);
    let overflows = |it: &&Volume| {
        metadata.used(it).saturating_sub(reserve(it)) * u64::from(it.copies(ring)) > room
    };
    let (mut volumes, mut cause) = (
        Vec::from_iter(histories.iter().copied().filter(overflows)),
        "one overwrite of the volume".to_owned(),
    );
    if volumes.is_empty() {
        let hosts =
            BTreeSet::from_iter(ring.members.iter().filter(|it| !it.is_away).map(|it| it.host()));
        // With no more hosts than copies, nothing is copied after a loss.
        let mut lost = hosts.iter().filter(|_| hosts.len() > ring.replication as usize);
        let host = lost.find(|host| {
            let mut smaller = ring.clone();
            smaller.members.retain(|it| it.host() != **host);
            used > usable(metadata, &smaller) / 6 * 5
        })?;
        volumes.extend(
            histories
                .iter()
                .filter(|it| it.history_bytes(metadata.global.block_size) > it.history_budget()),
        );
        cause = format!("the loss of host {host}");
    }
    let names = (!volumes.is_empty()).then(|| names(volumes.iter().copied()))?;
    let problem = ProblemCode::HistoryAtRisk.problem(format!(
        "the disks have too little room for the history of {names} to survive {cause}: add \
         disks, or choose what must stay, as with 'torusctl volume set {} --history-min 1h'",
        volumes[0].name
    ));
    Some(of_volumes(problem, &volumes))
}

fn overbooked(store: &Store) -> Option<Problem> {
    let has_claim =
        |it: &&Volume| it.history.as_ref().is_some_and(|it| it.min_ms.or(it.budget).is_some());
    let volumes = Vec::from_iter(store.metadata.volumes.iter().filter(has_claim));
    let name = &volumes.first().filter(|_| store.peers.free.bytes == 0)?.name;
    let problem = ProblemCode::HistoryAtRisk.problem(format!(
        "no space is left beside the minimum or the budget of the history of {}: add disks, or \
         lower these, as with 'torusctl volume set {name} --history-min off --history-budget off'",
        names(volumes.iter().copied())
    ));
    Some(of_volumes(problem, &volumes))
}

fn wrong_clocks(store: &Store) -> impl Iterator<Item = Problem> {
    let mut named = BTreeSet::new();
    store.symptoms.wrong_clocks.iter().filter_map(move |(id, ahead)| {
        let volume = store.metadata.volumes.iter().find(|it| it.id == *id)?;
        let client = volume.user().filter(|it| named.insert(*it))?;
        let (time, side) = (
            span(ahead.unsigned_abs().saturating_mul(1000)),
            if *ahead > 0 { "ahead" } else { "behind" },
        );
        let problem = ProblemCode::ClockWrong.problem(format!(
            "the clock of the client {client} is {time} {side}: correct it, as the times in the \
             logs of that host do not match the history of its volumes"
        ));
        Some(problem.quoting(client).about(client))
    })
}
