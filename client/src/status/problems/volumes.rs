//! Volumes that are not healthy. All with the same cause are one problem.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::Spread;
use torus_health::{Cause, Shortage, VolumeHealth};
use torus_metadata::{FeatureLevel, Gap, Loss, Volume, VolumeState};

use super::classes::names;
use super::sickness::shunned_by;
use super::{Problem, ProblemCode, Severity};
use crate::advice::readmission;
use crate::clock::utc;
use crate::metadata::{Daemon, Metadata};
use crate::peers::rings::too_small;
use crate::status::causes::{demand, describe, extent};
use crate::status::overview::Store;
use crate::status::state::State;
use crate::status::volumes::in_words;
use crate::text::{count, of_class, on_host, some_names};

/// So many damaged volumes are a problem each. All others are one.
const LOSSES_MAX: usize = 20;

type Judged<'a> = (&'a Volume, VolumeHealth);

pub(super) fn of_volumes(store: &Store, verdicts: &[Judged<'_>]) -> Vec<Problem> {
    let mut groups: BTreeMap<_, (&Cause, Vec<&Judged<'_>>)> = BTreeMap::new();
    for judged @ (volume, verdict) in verdicts {
        for (code, cause) in reported(store, verdict) {
            groups
                .entry((code, subject(cause, volume) + &at_home(store, volume)))
                .or_insert((cause, Vec::new()))
                .1
                .push(judged);
        }
    }
    let has_waiting_writes =
        groups.values().any(|(it, _)| matches!(it, Cause::TooFewUp { class: None, .. }));
    let problems = groups.into_iter().map(|((code, subject), (cause, all))| {
        let (volumes, verb) = if all.len() == 1 { ("volume", "is") } else { ("volumes", "are") };
        let state = in_words(cause.state());
        let (names, why, task) = (
            names(all.iter().map(|it| it.0)),
            why(store, cause, all[0].0),
            advice(store, cause, &all),
        );
        let problem = code.problem(format!("{volumes} {names} {verb} {state}, as {why}: {task}"));
        // They cannot be used yet, so the cluster is not healthy.
        let severity = if *cause == Cause::Starting { Severity::Warning } else { problem.severity };
        Problem { severity, ..problem }
            .about(subject)
            .with_extent(all.len() as u64)
            .affecting(all.iter().map(|it| &it.0.name))
    });
    of_losses(store, verdicts)
        .into_iter()
        .chain(problems)
        .chain(of_new(store).filter(|_| !has_waiting_writes))
        .collect()
}

/// The causes that need their own remedies: a lack of space, and the worst of the others.
fn reported<'a>(store: &Store, verdict: &'a VolumeHealth) -> Vec<(ProblemCode, &'a Cause)> {
    let (own, others): (Vec<_>, Vec<_>) = verdict
        .causes
        .iter()
        .partition(|it| matches!(it, Cause::Loss | Cause::NoMajority | Cause::NoSpace));
    let with_code = |cause: &&'a Cause| Some((code(store, cause, verdict)?, *cause));
    let worst = others.iter().filter(|cause| cause.state() == others[0].state());
    own.iter()
        .filter_map(with_code)
        .chain(worst.filter_map(with_code).min_by_key(|it| it.0))
        .collect()
}

/// `None` if another problem says it, and what to do.
fn code(store: &Store, cause: &Cause, verdict: &VolumeHealth) -> Option<ProblemCode> {
    let Metadata { ring, level, .. } = &store.metadata;
    Some(match cause {
        Cause::Gap(Gap::Pieces) if are_all_up(store) => ProblemCode::PiecesMissing,
        Cause::TooFewUp { .. } if ring.members.is_empty() => return None,
        Cause::TooFewUp { .. } | Cause::Gap(Gap::Pieces) => ProblemCode::PeersLost,
        Cause::Gap(Gap::IntactCopy) => ProblemCode::DataDamaged,
        Cause::Gap(Gap::LastWrites | Gap::Blocks | Gap::List)
        | Cause::EndInDoubt
        | Cause::PastMargin
        | Cause::FillFails
        | Cause::Stalled => ProblemCode::VolumeUnavailable,
        Cause::NoSpace => ProblemCode::VolumeFull,
        Cause::Unsound => ProblemCode::CopiesMissing,
        Cause::Gap(Gap::SecondHost) if are_all_up(store) => ProblemCode::BlocksOnOneHost,
        Cause::Gap(Gap::Copies) if verdict.awaited.is_empty() => ProblemCode::CopiesMissing,
        Cause::Shortage(Shortage::Peers { found, .. }) if *found >= ring.replication as usize => {
            ProblemCode::TooFewPeers
        }
        Cause::Starting => ProblemCode::StateUnknown,
        Cause::Uncounted if *level >= FeatureLevel::STATES => ProblemCode::StateUnknown,
        Cause::Gap(Gap::SecondHost | Gap::Copies)
        | Cause::Shortage(_)
        | Cause::Loss
        | Cause::NoMajority
        | Cause::Stale
        | Cause::Exposed
        | Cause::Preparing
        | Cause::Replaying
        | Cause::Uncounted => return None,
    })
}

pub(super) fn are_all_up(store: &Store) -> bool {
    store.peers.peers.iter().all(|row| !row.member || row.is_up())
}

/// Tells apart the causes of one code that need different advice.
fn subject(cause: &Cause, volume: &Volume) -> String {
    match cause {
        Cause::TooFewUp { class, found, needed } => {
            demand(class.as_ref(), Spread { hosts: 0, ..*found }, *needed).0
        }
        Cause::NoSpace => {
            volume.classes.class.as_ref().map_or("blocks".to_owned(), |it| format!("class {it}"))
        }
        Cause::FillFails => "restores".to_owned(),
        Cause::Stalled => format!("the client of {}", volume.name),
        Cause::EndInDoubt => "last writes".to_owned(),
        Cause::Unsound => "damaged copies".to_owned(),
        _ => "blocks".to_owned(),
    }
}

fn why(store: &Store, cause: &Cause, volume: &Volume) -> String {
    match cause {
        Cause::TooFewUp { .. } => describe(cause) + &at_home(store, volume),
        _ => describe(cause),
    }
}

fn at_home(store: &Store, volume: &Volume) -> String {
    on_host(&volume.layout(&store.metadata.ring))
}

fn advice(store @ Store { metadata, .. }: &Store, cause: &Cause, all: &[&Judged<'_>]) -> String {
    let awaited: BTreeSet<_> = all.iter().flat_map(|(_, verdict)| &verdict.awaited).collect();
    // A peer that has left the ring may have blocks, but takes no writes.
    let helps = |peer| {
        !matches!(cause, Cause::TooFewUp { .. })
            || metadata.ring.members.iter().any(|it| it.peer == peer)
    };
    let awaited = metadata.peers.iter().filter(|peer| awaited.contains(&peer.id) && helps(peer.id));
    let awaited: Vec<_> = awaited.map(Daemon::from).collect();
    let drained = unused_peers(store, all[0].0);
    let (name, home) = (&all[0].0.name, at_home(store, all[0].0));
    match cause {
        Cause::NoSpace if !home.is_empty() => format!(
            "add disks{home}, delete data there, or run 'torusctl volume set {name} --home HOST'{}",
            quick_room(metadata, all[0].0)
        ),
        Cause::NoSpace => format!(
            "add disks{}, give the full daemons a larger --size, or delete volumes and snapshots{}",
            of_class(" of the class ", &all[0].0.layout(&metadata.ring)),
            quick_room(metadata, all[0].0)
        ),
        Cause::Stalled => {
            let client = all[0].0.user().unwrap_or("the client");
            let peers = shunned_by(store, &[all[0].0]).map(|it| format!("it waits for {it}; "));
            format!("{}see the log of {client}, and check its network", peers.unwrap_or_default())
        }
        Cause::Uncounted => "wait a moment; if this persists, see the worker census in 'torusctl \
             peer workers', and check the network between the hosts"
            .to_owned(),
        Cause::Starting => "wait a moment".to_owned(),
        Cause::FillFails => "correct the error that 'torusctl backup status' shows".to_owned(),
        Cause::Unsound => format!("run 'torusctl volume repair {name}'"),
        Cause::Gap(Gap::Copies | Gap::SecondHost) => {
            "they are being restored; if this persists, add a disk to the hosts that are \
             full, or a host"
                .to_owned()
        }
        Cause::EndInDoubt if !awaited.is_empty() => format!(
            "{}, or give up these writes with 'torusctl volume cut-log {name}'",
            return_of(store, &awaited)
        ),
        Cause::TooFewUp { .. } if !drained.is_empty() => {
            let start =
                (!awaited.is_empty()).then(|| format!(", or {}", return_of(store, &awaited)));
            format!("run 'torusctl peer add {}'{}", drained.join(" "), start.unwrap_or_default())
        }
        _ if !awaited.is_empty() && cause.stops_work() => return_of(store, &awaited),
        Cause::TooFewUp { .. } if !home.is_empty() => format!("start or add a disk{home}"),
        Cause::TooFewUp { class: Some(_), .. } => {
            format!(
                "add a disk of that class, or choose another with 'torusctl volume \
             set {name} --class CLASS'"
            )
        }
        Cause::TooFewUp { .. } | Cause::Shortage(_) => {
            too_small(&metadata.ring).unwrap_or_else(|| {
                format!(
                    "add a disk, or run 'torusctl volume set {name} --copies {}'",
                    metadata.ring.members.len()
                )
            })
        }
        _ => {
            let start = (!are_all_up(store)).then_some("start the disks that are down, or ");
            let offer = readmission(&metadata.sacrifices).map(|offer| format!("; {offer}"));
            format!(
                "{}restore the data from a backup; 'torusctl scrub --volume {name}' says which bytes{}",
                start.unwrap_or_default(),
                offer.unwrap_or_default()
            )
        }
    }
}

/// The running peers outside of the ring that could store this volume. Adding them undoes a drain.
fn unused_peers(store: &Store, volume: &Volume) -> Vec<String> {
    let layout = volume.layout(&store.metadata.ring);
    let rows = store.peers.peers.iter().filter(|row| {
        let class = row.class.as_ref().and_then(|class| class.parse().ok());
        let is_home = layout.only_host().is_none_or(|host| row.host.as_deref() == Some(host));
        row.is_up()
            && !row.member
            && row.stores_blocks()
            && layout.admits(class.as_ref())
            && is_home
    });
    rows.map(|row| store.metadata.name_in_commands(&row.daemon)).collect()
}

/// The ways out of a full cluster that need no hardware, and delete no volume.
fn quick_room(metadata: &Metadata, volume: &Volume) -> String {
    let mut ways = match metadata.healing.reserve_lent_until_ms {
        _ if metadata.level < FeatureLevel::ADMISSION => String::new(),
        None => {
            "; to delete files in a volume, run 'torusctl cluster lend-reserve' first".to_owned()
        }
        Some(ms) => {
            format!("; the reserve is lent until {}, so delete files and run fstrim now", utc(ms))
        }
    };
    let fewer = volume.copies(&metadata.ring) - 1;
    let command = match volume.block_spec.copies() {
        Some(_) => format!("volume set {} --copies {fewer}", volume.name),
        None => format!("cluster set copies {fewer}"),
    };
    ways.extend(
        (fewer > 0).then(|| format!("; 'torusctl {command}' frees space at the cost of a copy")),
    );
    ways
}

/// How to get these peers back. One whose store has failed is still running.
fn return_of(store: &Store, awaited: &[Daemon]) -> String {
    let has_failed = |daemon: &&Daemon| {
        let mut rows = store.peers.peers.iter();
        rows.any(|row| row.daemon.peer() == daemon.peer() && row.state == State::Failed)
    };
    let (failed, down): (Vec<_>, Vec<_>) = awaited.iter().partition(has_failed);
    let tasks = [("start", down), ("check", failed)].map(|(task, daemons)| {
        let names: Vec<_> = daemons.iter().map(ToString::to_string).collect();
        (!names.is_empty())
            .then(|| format!("{task} disk {}", some_names(names.iter().map(String::as_str))))
    });
    Vec::from_iter(tasks.into_iter().flatten()).join("; ")
}

/// Too few peers for the ring's number of copies, although no volume has that.
fn of_new(store: &Store) -> Option<Problem> {
    let (volume, ring) = (Metadata::new_volume(), &store.metadata.ring);
    let judged = (&volume, store.verdict_on_new());
    let cause = judged
        .1
        .causes
        .iter()
        .find(|it| matches!(it, Cause::TooFewUp { .. }) && !ring.members.is_empty())?;
    let message = too_small(ring)
        .unwrap_or_else(|| format!("{}: {}", describe(cause), advice(store, cause, &[&judged])));
    Some(ProblemCode::PeersLost.problem(message).about(subject(cause, &volume)))
}

fn of_losses(store: &Store, verdicts: &[Judged<'_>]) -> Vec<Problem> {
    let damaged = verdicts.iter().filter(|(_, it)| it.state() == VolumeState::Damaged);
    let damaged: Vec<_> =
        damaged.filter_map(|(volume, _)| Some((*volume, volume.loss()?))).collect();
    let (first, rest) = damaged.split_at(damaged.len().min(LOSSES_MAX));
    let pieces = store.peers.safety.redundancy.unreadable;
    let of_pieces =
        damaged.first().filter(|_| pieces > 0 && are_all_up(store)).map(|(volume, _)| {
            let (blocks, task) = (count(pieces, "block"), repair(volume));
            ProblemCode::PiecesMissing
                .problem(format!("too few pieces are left of {blocks}: {task}"))
        });
    let of_volumes = first.chunks(1).chain([rest]).filter_map(of_damaged);
    let mut problems: Vec<_> = of_volumes.chain(of_pieces).collect();
    if let Some(offer) = readmission(&store.metadata.sacrifices) {
        problems.iter_mut().for_each(|problem| problem.add_advice(&offer));
    }
    problems
}

fn of_damaged(damaged: &[(&Volume, &Loss)]) -> Option<Problem> {
    let (volume @ Volume { name, .. }, loss) = damaged.first()?;
    let blocks: u64 = damaged.iter().map(|(_, loss)| loss.blocks).sum();
    let mut what = match damaged.len() {
        1 if volume.is_incomplete => {
            format!("volume {name} is damaged, as its restore or import was cancelled")
        }
        1 => format!("volume {name} is damaged, as {}", extent(loss)),
        _ => format!("volumes {} are damaged", names(damaged.iter().map(|it| it.0))),
    };
    what.extend(
        (blocks > 0).then(|| format!(" ({} without an intact copy)", count(blocks, "block"))),
    );
    let problem = ProblemCode::DataDamaged.problem(format!("{what}: {}", repair(volume)));
    let problem = problem.affecting(damaged.iter().map(|it| &it.0.name));
    Some(problem.about(name).with_extent(blocks + damaged.len() as u64))
}

fn repair(Volume { name, is_incomplete, .. }: &Volume) -> String {
    if *is_incomplete {
        return format!(
            "to keep the rest, overwrite the ranges that 'torusctl volume info {name}' lists, and delete \
                        its older snapshots"
        );
    }
    format!(
        "run 'torusctl volume repair {name}', which fetches what a backup has, and says what is left"
    )
}
