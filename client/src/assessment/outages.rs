//! Objections to a change that would stop volumes or the majority. No level overrules them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use torus_health::{Cause, Outage, Outlook, outages};
use torus_metadata::{Effect, NodeId, Objection, Volume, majority};

use super::evidence::Evidence;
use super::unsafe_change;
use crate::metadata::Daemon;
use crate::status::causes::demand;
use crate::status::group::Member;
use crate::text::{count, some_names};

pub(super) fn objections(evidence: &Evidence, effect: &Effect) -> Vec<Objection> {
    let mut all = of_volumes(evidence, effect);
    all.extend(effect.voters.as_ref().and_then(|voters| of_voters(evidence, effect, voters)));
    all
}

fn of_volumes(evidence: &Evidence, effect: &Effect) -> Vec<Objection> {
    let Some(ring) = &effect.ring else { return Vec::new() };
    let metadata = &evidence.store.metadata;
    let state = evidence.store.situation();
    let mut new_state = state.clone();
    new_state.ring = ring.clone();
    let changed: BTreeMap<_, _> = effect.volumes.iter().map(|volume| (volume.id, volume)).collect();
    let volumes: Vec<&Volume> = metadata.volumes.iter().collect();
    let new_volumes: Vec<&Volume> =
        volumes.iter().map(|volume| *changed.get(&volume.id).unwrap_or(volume)).collect();
    let before = Outlook { state: &state, volumes: &volumes };
    let after = Outlook { state: &new_state, volumes: &new_volumes };

    let mut by_reason: BTreeMap<_, Vec<&Volume>> = BTreeMap::new();
    for Outage { volume, cause, is_latent } in outages(before, after, &evidence.unreliable()) {
        by_reason.entry((is_latent, reason(&cause))).or_default().push(volume);
    }
    let leaves = |daemon: &Daemon| {
        daemon.peer().is_some_and(|peer| ring.members.iter().all(|member| member.peer != peer))
    };
    let advice = evidence.remedy(leaves);
    let advice = advice.unwrap_or_else(|| "first add a disk, or choose fewer copies".to_owned());
    let objection = |((is_latent, why), volumes): ((bool, String), Vec<&Volume>)| {
        let names = some_names(volumes.iter().map(|volume| &*volume.name));
        let when =
            if is_latent { " once the disks that are sick or in maintenance go down" } else { "" };
        let reason = format!("this would stop volume {names}{when}: {why}");
        unsafe_change(reason, &advice, None, volumes.iter().map(|volume| volume.id).collect())
    };
    by_reason.into_iter().map(objection).collect()
}

fn reason(cause: &Cause) -> String {
    match cause {
        Cause::TooFewUp { class, found, needed } => {
            let (needed, left) = demand(class.as_ref(), *found, *needed);
            format!("writes need {needed}, and {left} would be up")
        }
        Cause::NoSpace => "the disks that would be left are full".to_owned(),
        _ => "they could have the only copy of some blocks".to_owned(),
    }
}

fn of_voters(evidence: &Evidence, effect: &Effect, voters: &BTreeSet<NodeId>) -> Option<Objection> {
    let members = &evidence.group.members;
    let present = members.iter().filter(|it| it.role.votes()).map(|it| NodeId(it.id)).collect();
    let lack = |voters: &BTreeSet<NodeId>, works: &dyn Fn(&Member) -> bool| {
        let found =
            members.iter().filter(|it| voters.contains(&NodeId(it.id)) && works(it)).count();
        (found < majority(voters.len())).then_some(found)
    };
    let is_reliable = |member: &Member| evidence.is_reliable(member);
    let left = lack(voters, &Member::can_store).or_else(|| {
        lack(voters, &is_reliable).filter(|_| lack(&present, &is_reliable).is_none())
    })?;
    let needed = count(majority(voters.len()), "running voter");
    let reason = format!(
        "this would stop the metadata, and with it all volumes: it needs {needed}, and {left} would \
         be left"
    );
    let leaves = |daemon: &Daemon| daemon.id.is_some_and(|id| effect.leaving.contains(&NodeId(id)));
    let advice = evidence.remedy(leaves).unwrap_or_else(|| "first add another disk".to_owned());
    Some(unsafe_change(reason, advice, None, Vec::new()))
}
