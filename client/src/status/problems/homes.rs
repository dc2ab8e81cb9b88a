//! Volumes whose data cannot be on the host where it is wanted.

use std::collections::BTreeMap;

use torus_blockstore::Geometry;
use torus_distributor::{HomePlanner, Usage};
use torus_metadata::Volume;

use super::classes::names;
use super::{Problem, ProblemCode};
use crate::metadata::Metadata;
use crate::status::overview::Store;
use crate::status::peers::Row;

pub(super) fn of_homes(Store { metadata, peers, .. }: &Store) -> Vec<Problem> {
    let Metadata { ring, volumes, global, .. } = metadata;
    let blocks = |bytes: u64| bytes / u64::from(global.block_size);
    let usage = |row: &Row| {
        let geometry =
            Geometry { block_size: global.block_size, capacity_blocks: blocks(row.size?) };
        Some((row.daemon.peer()?, Usage { used_blocks: blocks(row.used?), geometry }))
    };
    let planner = HomePlanner { ring, usages: peers.peers.iter().filter_map(usage).collect() };
    let is_up = |host: &str| {
        peers.peers.iter().any(|it| it.member && it.host.as_deref() == Some(host) && it.is_up())
    };
    let mut groups: BTreeMap<_, Vec<&Volume>> = BTreeMap::new();
    for volume in volumes {
        let has_disks = |host: &&str| volume.check_home(ring, host).is_ok();
        // A following volume with several copies needs no help to find another home.
        let is_bound = !volume.follows_client() || volume.copies(ring) == 1;
        let missing = volume.home_host().filter(|host| is_bound && !has_disks(host));
        let full = volume.wanted_home().filter(|it| is_up(it) && !planner.has_room(it, volume, 0));
        let missing = missing.map(|host| (ProblemCode::HomeMissing, host));
        if let Some(key) = missing.or(full.map(|host| (ProblemCode::HomeLacksRoom, host))) {
            groups.entry(key).or_default().push(volume);
        }
    }
    let problem = |((code, host), volumes): ((ProblemCode, &str), Vec<&Volume>)| {
        let (first, names) = (&volumes[0].name, names(volumes.iter().copied()));
        let is_single = volumes[0].copies(ring) == 1;
        let other = if is_single { volumes[0].home_host().unwrap_or("HOST") } else { "none" };
        let message = match code {
            ProblemCode::HomeMissing => format!(
                "host {host} is the home of {names}, but has no suitable disk: add one, or run \
                 'torusctl volume set {first} --home HOST'"
            ),
            _ => format!(
                "host {host} has too little room to be the home of {names}, so reads cross the \
                 network: add a suitable disk, or run 'torusctl volume set {first} --home {other}'"
            ),
        };
        code.problem(message).about(host)
    };
    groups.into_iter().map(problem).collect()
}
