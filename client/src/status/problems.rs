//! What is wrong with the cluster, and what to do about it: for `torusctl status`, `health` and
//! `member status`. Pure.

mod absent;
mod backups;
mod chains;
mod classes;
mod clients;
mod codes;
mod expiry;
mod files;
mod forecast;
mod group;
mod history;
mod homes;
mod hosts;
mod logs;
mod maintenance;
mod room;
mod sickness;
mod store;
mod volumes;
pub(crate) mod workers;

pub use backups::of_backups;
pub use expiry::{of_certificate, of_credentials};
pub use group::no_spare_voter;
pub use hosts::of_placement;
pub use sickness::of_paths;
pub use store::of_fill;
use torus_backup::Row;

use super::group::Group;
use super::overview::{Overview, Store};
pub use super::problem::{Problem, ProblemCode, Severity};
use crate::notify::Receiver;

/// All problems, the most severe first.
pub fn problems(overview: &Overview) -> Vec<Problem> {
    let mut problems = find(&overview.group, overview.store.as_ref());
    // Without a leader it cannot answer.
    if overview.is_silent && Severity::of(&problems) != Severity::Critical {
        problems.insert(0, ProblemCode::MetadataSilent.problem(
            "the metadata does not answer in time: try again in a few seconds; if this persists, check the \
             network and the load of the host that 'torusctl peer list' calls the leader",
        ));
    }
    problems
}

fn find(group: &Group, store: Option<&Store>) -> Vec<Problem> {
    let mut problems = group::of_group(group);
    match store {
        Some(store) => {
            let verdicts = store.verdicts();
            problems.extend(volumes::of_volumes(store, &verdicts));
            problems.extend(store::of_store(group, store, &verdicts));
            problems.extend(hosts::of_hosts(group, store));
            problems.extend(classes::of_classes(store));
            problems.extend(room::of_room(store));
            problems.extend(homes::of_homes(store));
            problems.extend(history::of_histories(store));
            problems.extend(chains::of_chains(&store.metadata.volumes));
            problems.extend(codes::of_codes(store));
            problems.extend(forecast::of_forecast(&store.peers.free));
            problems.extend(maintenance::of_maintenance(&store.metadata));
            problems.extend(maintenance::of_settings(&store.metadata));
            problems.extend(clients::of_clients(&store.metadata.volumes));
            problems.extend(store.receivers.iter().filter_map(of_receiver));
            // A cut explains who does not answer whom, so both of its ends give the same account.
            let cut = store.cuts().concat();
            let is_silence = |it: &Problem| {
                matches!(it.code, ProblemCode::PeerUnreachable | ProblemCode::VoterLate)
                    || it.is_tentative
            };
            problems
                .retain(|it| !(is_silence(it) && it.hosts.iter().any(|host| cut.contains(host))));
        }
        None => problems.extend(absent::of_members(group)),
    }
    problems.extend(store.iter().flat_map(|store| of_backups(&store.backups)));
    problems.extend(files::of_files(group));
    problems.extend(workers::of_workers(group));
    problems.extend(expiry::of_all(group, store.map_or(&[], |store| &store.credentials)));
    problems.extend(store.and_then(|store| expiry::of_unconfirmed(store.unconfirmed)));
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
    problems
}

fn of_receiver(Row { key: name, value, .. }: &Row<Receiver>) -> Option<Problem> {
    let failure = value.failure.as_ref()?;
    let message = format!(
        "notifications do not reach {name}: {failure}: correct that, and run 'torusctl notify test {name}'"
    );
    Some(ProblemCode::NotifyFailing.problem(message).quoting(failure).about(name))
}

#[cfg(test)]
mod tests;
