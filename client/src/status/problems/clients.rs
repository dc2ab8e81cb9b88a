//! Clients that have lost their volumes. Those of one host are one problem, which so outlasts a crash loop.

use std::collections::{BTreeMap, BTreeSet};

use torus_metadata::{Disconnect, Volume};

use super::classes::names;
use super::{Problem, ProblemCode};
use crate::connection::without_process;
use crate::status::causes::disconnect;
use crate::text::some_names;

/// The advice names more volumes than these by a pattern.
const NAMED_MAX: usize = 10;

pub(super) fn of_clients(volumes: &[Volume]) -> impl Iterator<Item = Problem> {
    let mut hosts = BTreeMap::<_, (BTreeSet<&str>, Vec<&Volume>)>::new();
    for (volume, lost) in volumes.iter().filter_map(|it| Some((it, it.lost_client.as_ref()?))) {
        let host = without_process(&lost.owner);
        let (owners, all) = hosts.entry((host, lost.cause)).or_default();
        owners.insert(&lost.owner);
        all.push(volume);
    }
    hosts.into_iter().map(|((host, cause), (owners, all))| {
        let task = match cause {
            Disconnect::Expired => "check that program, its host and its network",
            Disconnect::Evicted => "stop that program, and start a client where one is needed",
            Disconnect::Revoked => "start that program with new credentials",
            Disconnect::Failed => "see the log of that program",
        };
        let affected: Vec<_> = all.iter().map(|it| it.name.as_str()).collect();
        let owners = some_names(owners.into_iter());
        let problem = ProblemCode::ClientLost.problem(format!(
            "the client of {} {} ({}) {}: {task}; if no client is to return, run 'torusctl volume \
             forget-client {}'",
            if all.len() == 1 { "volume" } else { "volumes" },
            names(all.iter().copied()),
            owners,
            disconnect(cause),
            if all.len() > NAMED_MAX { "\"*\"".to_owned() } else { affected.join(" ") },
        ));
        problem.quoting(&owners).about(host).with_extent(all.len() as u64).affecting(affected)
    })
}

#[cfg(test)]
mod tests {
    use torus_metadata::LostClient;

    use super::*;
    use crate::fixtures::volume;

    #[test]
    fn the_clients_of_a_host_are_one_problem() {
        let lost = |(id, owner): (u64, String)| Volume {
            lost_client: Some(Box::new(LostClient { owner, cause: Disconnect::Expired })),
            ..volume(id, &format!("v{id}"), None)
        };
        let own = crate::connection::owner("torusblk");
        let owners = [own.clone(), own + "0", "torusblk on other, process 1".to_owned()];
        let volumes: Vec<_> = (1..).zip(owners).map(lost).collect();
        let mut found: Vec<_> = of_clients(&volumes).map(|it| it.volumes).collect();
        found.sort();
        assert_eq!(found, [vec!["v1", "v2"], vec!["v3"]]);
    }
}
