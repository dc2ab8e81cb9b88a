//! Clients that have lost their volumes. The volumes of one client are one problem.

use std::collections::BTreeMap;

use torus_metadata::{Disconnect, Volume};

use super::classes::names;
use super::{Problem, ProblemCode};
use crate::status::causes::disconnect;

pub(super) fn of_clients(volumes: &[Volume]) -> impl Iterator<Item = Problem> {
    let mut clients = BTreeMap::<_, Vec<&Volume>>::new();
    for (volume, lost) in volumes.iter().filter_map(|it| Some((it, it.lost_client.as_ref()?))) {
        clients.entry((&lost.owner, lost.cause)).or_default().push(volume);
    }
    clients.into_iter().map(|((owner, cause), all)| {
        let task = match cause {
            Disconnect::Expired => "check that program, its host and its network",
            Disconnect::Evicted => "stop that program, and start a client where one is needed",
            Disconnect::Revoked => "start that program with new credentials",
            Disconnect::Failed => "see the log of that program",
        };
        let (noun, first) = (if all.len() == 1 { "volume" } else { "volumes" }, &all[0].name);
        let problem = ProblemCode::ClientLost.problem(format!(
            "the client of {noun} {} {} ({owner}): {task}; if no client is to return, run 'torusctl \
             volume forget-client {first}'",
            names(all.iter().copied()),
            disconnect(cause),
        ));
        problem.about(owner).with_extent(all.len() as u64).affecting(all.iter().map(|it| &it.name))
    })
}
