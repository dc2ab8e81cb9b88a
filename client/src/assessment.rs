//! The admission check: the objections to a change that can cost availability or data. The leader's daemon runs it, with
//! its own rights and its own view of the peers.
//!
//! | a change that would                                        | needs                    | module       |
//! |------------------------------------------------------------|--------------------------|--------------|
//! | stop a volume that works, or the majority                  | is never admitted        | `outages`    |
//! | take a peer that volumes need out of the Raft group alone  | is never admitted        | `stops`      |
//! | leave too few places or too little room for all copies     | `--force`                | `departures` |
//! | give up the copies of a peer that is down                  | `--force`                | `departures` |
//! | give up the last copy of something                         | `--lose-data`, an admin  | this one     |
//! | announce the stop of a host that is needed at the moment   | `--force`                | `stops`      |
//!
//! Peers that are down count as down. So do those that are [unreliable](Evidence::unreliable).

pub(crate) mod departures;
mod evidence;
mod outages;
mod stops;

use std::collections::BTreeSet;

use torus_blockstore::{PeerId, VolumeId};
use torus_health::VolumeChecker;
use torus_metadata::{Effect, Force, Objection, ObjectionKind};

pub use self::evidence::Evidence;
use crate::cluster::Cluster;
use crate::peers::last_copies::{self, at_risk};
use crate::{Code, Failure, census};

/// The objections to a change, in the order in which an operator should deal with them. Those that `force` overrules may
/// be left out. If the facts cannot be established, that is an objection too.
pub async fn assess(cluster: &Cluster, effect: &Effect, force: Force) -> Vec<Objection> {
    match Evidence::read(cluster, effect).await {
        Ok(evidence) => {
            let checker = || census::checker(cluster, &evidence.store.metadata);
            assess_on(&evidence, &checker, effect, force).await
        }
        Err(failure) => vec![objection(&failure.context("cannot check the change"), None)],
    }
}

/// The same without a connection to daemons, as in a simulation. `checker` is called if blocks have to be counted.
pub async fn assess_on(
    evidence: &Evidence,
    checker: &impl Fn() -> VolumeChecker,
    effect: &Effect,
    force: Force,
) -> Vec<Objection> {
    let mut objections = of_structure(evidence, effect);
    let given_up = departures::given_up(evidence, effect);
    if !given_up.is_empty() && force < Force::LoseData {
        objections.extend(losses(checker(), evidence, &given_up).await);
    }
    objections.extend(stops::stranding(checker, evidence, effect).await);
    if !effect.stopping.is_empty() || force == Force::No {
        objections.extend(stops::objections(checker, evidence, effect).await);
    }
    objections
}

/// The objections that need no census of blocks. Pure.
fn of_structure(evidence: &Evidence, effect: &Effect) -> Vec<Objection> {
    let mut objections = departures::objections(evidence, effect);
    objections.extend(outages::objections(evidence, effect));
    // The same peers that are down can cause an outage too, which is the better explanation.
    objections.extend(departures::endless_drain(evidence, effect));
    objections
}

/// Objects to giving up the last copy of anything.
async fn losses(
    checker: VolumeChecker,
    evidence: &Evidence,
    given_up: &BTreeSet<PeerId>,
) -> Option<Objection> {
    let metadata = &evidence.store.metadata;
    let found = match at_risk(checker, &evidence.store, given_up).await {
        Ok(found) if found.is_empty() => return None,
        Ok(found) => found,
        Err(failure) => return Some(uncounted(evidence, &failure, Force::LoseData)),
    };
    let lack = match metadata.codings().is_empty() {
        true => "no disk that is up has an intact copy",
        false => "the disks that are up have neither an intact copy nor enough intact pieces",
    };
    let reason = format!("{lack} of some blocks of volume {}", last_copies::list(&found));
    let advice = "start a disk that has them, run 'torusctl volume purge' for a volume in the \
                  trash, or add --lose-data to give them up";
    let volumes = found.iter().map(|it| it.volume).collect();
    Some(unsafe_change(reason, advice, Some(Force::LoseData), volumes))
}

/// The failure of a census can name any volume.
fn uncounted(evidence: &Evidence, failure: &Failure, overruled_by: Force) -> Objection {
    let volumes = evidence.store.metadata.volumes.iter().map(|volume| volume.id).collect();
    Objection { volumes, ..objection(failure, Some(overruled_by)) }
}

fn unsafe_change(
    reason: String,
    advice: impl Into<String>,
    overruled_by: Option<Force>,
    volumes: Vec<VolumeId>,
) -> Objection {
    Objection { kind: ObjectionKind::Unsafe, overruled_by, reason, advice: advice.into(), volumes }
}

fn objection(failure: &Failure, overruled_by: Option<Force>) -> Objection {
    let kind = match failure.code() {
        Code::Unavailable => ObjectionKind::Unavailable,
        Code::NoSpace => ObjectionKind::NoSpace,
        _ => ObjectionKind::Unsafe,
    };
    let advice = failure.hint().unwrap_or("see 'torusctl status'").to_owned();
    Objection { kind, overruled_by, reason: failure.message(), advice, volumes: Vec::new() }
}

#[cfg(test)]
mod tests;
