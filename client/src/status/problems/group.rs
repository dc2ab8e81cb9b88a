//! Problems of the Raft group and its members.

use super::{Problem, ProblemCode};
use crate::clock::{contradiction, utc};
use crate::metadata::Daemon;
use crate::status::group::{Group, Member};
use crate::status::state::State;

/// Log entries that a healthy member may be behind.
const LAG_MAX: u64 = 1000;

/// All except members that do not answer.
pub(super) fn of_group(group: &Group) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |code: ProblemCode, message: String| problems.push(code.problem(message));
    let (voters, running, needed) = group.votes();
    let task = |otherwise: &str| {
        if group.members.iter().any(|member| member.state == State::Unresolved) {
            "make the names of the hosts resolve on all of them".to_owned()
        } else if running < needed {
            format!(
                "start hosts until {needed} of the {voters} disks with a vote are up; if they are gone for good, \
                 see 'torusctl recover --help'"
            )
        } else {
            otherwise.to_owned()
        }
    };
    if group.leader.is_none() {
        let task = task(&election_outlook(group));
        add(
            ProblemCode::NoLeader,
            format!("too few hosts agree on the metadata, so nothing can be changed: {task}"),
        );
    }
    if group.lacks_room() {
        let or_start = if running < voters { ", or start the hosts that are down" } else { "" };
        add(
            ProblemCode::NoQuorum,
            format!(
                "too few hosts have room for metadata, so nothing can be changed: free some \
                 space on the full metadata disks{or_start}"
            ),
        );
    } else if let Some(ms) = group.quorum_acked_ms.filter(|_| !group.has_quorum()) {
        let task = task("check the network between the hosts with 'torusctl network'");
        add(
            ProblemCode::NoQuorum,
            format!("most hosts have not been reached for {} s: {task}", ms / 1000),
        );
    } else if group.leader.is_some() && running < needed {
        add(
            ProblemCode::NoQuorum,
            format!("too few hosts are up to change the metadata: {}", task("")),
        );
    }
    if group.joint {
        let message = "a change of the votes is not finished: wait a few seconds, or repeat the \
                       command that began it";
        add(ProblemCode::VotersChanging, message.to_owned());
    }
    let differing = group.members.iter().filter(|member| member.differs);
    let differing: Vec<_> = differing.map(|member| daemon(member).to_string()).collect();
    if !differing.is_empty() {
        let peers = differing.join(", ");
        let task = "start the hosts that are down; if there are none, compare their volumes, and \
                    see 'torusctl recover --help'";
        add(
            ProblemCode::MetadataDiffers,
            format!(
                "the disks {peers} have different metadata, and no majority says which is right: \
                 {task}"
            ),
        );
    }
    let members = group.members.iter().map(|member| (&*member.address, member.role.votes()));
    if let Some(message) = no_spare_voter(members) {
        add(ProblemCode::NoSpareVoter, message);
    }
    problems.extend(of_members(group));
    problems.extend(of_clocks(group));
    problems
}

/// What to expect of an election for which enough voters are up.
fn election_outlook(group: &Group) -> String {
    let voters = group.members.iter().filter(|member| member.role.votes());
    let slow =
        |member: &Member| Some(format!("{} ms on disk {}", member.slow_vote_ms?, daemon(member)));
    let slow: Vec<_> = voters.filter_map(slow).collect();
    let (_, running, needed) = group.votes();
    if running >= needed + slow.len() {
        return "one is being elected; try again in a few seconds; if this persists, see 'torusctl network'".to_owned();
    }
    format!(
        "disks may be too slow for an election, as a sync takes {}; if this persists, take other \
         load off these disks",
        slow.join(", ")
    )
}

fn of_members(group: &Group) -> Vec<Problem> {
    let mut problems = Vec::new();
    let newest = group.members.iter().filter_map(|member| member.feature_level).max();
    for member in &group.members {
        let name = format!("disk {}", daemon(member));
        let mut add = |code: ProblemCode, message| {
            let problem = code.problem(message).about(member.id.to_string());
            problems.push(problem.caused_by(daemon(member).host()));
        };
        if member.is_full {
            let task = "free some space there";
            add(
                ProblemCode::MetadataDiskFull,
                format!(
                    "{name} has no space left for the metadata, so it accepts no changes: {task}"
                ),
            );
        } else if let Some(unsaved) = member.unsaved.filter(|it| *it > 4 * member.snapshot_after) {
            add(
                ProblemCode::SnapshotOverdue,
                format!(
                    "{name} has written no snapshot of the metadata for {unsaved} log entries: check the \
                     device and its log"
                ),
            );
        }
        if let Some(lag) = member.lag.filter(|lag| member.state == State::Up && *lag > LAG_MAX) {
            let task = "check its hardware and its network";
            add(ProblemCode::PeerBehind, format!("{name} is {lag} log entries behind: {task}"));
        }
        if member.is_late && member.state == State::Up && group.has_quorum() {
            add(
                ProblemCode::VoterLate,
                format!(
                    "{name} confirms changes of the metadata too late, so its vote does not count: see \
                     'torusctl network', and check its metadata disk"
                ),
            );
        }
        if member.feature_level.is_some() && member.feature_level < newest {
            let task = "upgrade it, as new features require all hosts to be upgraded";
            add(
                ProblemCode::OldVersion,
                format!("{name} has an older version than others: {task}"),
            );
        }
    }
    problems
}

/// Clocks that differ from most others.
fn of_clocks(group: &Group) -> Vec<Problem> {
    let clock = |member: &Member| Some((format!("disk {}", daemon(member)), member.clock_ms?));
    let mut clocks: Vec<_> = group.members.iter().filter_map(clock).collect();
    clocks.extend(group.clock_ms.map(|ms| ("this host".to_owned(), ms)));
    let all: Vec<_> = clocks.iter().map(|(_, ms)| *ms).collect();
    let problem = |(name, ms): (String, u64)| {
        let usual = contradiction(ms, all.clone())?;
        Some(ProblemCode::ClockWrong.problem(format!(
            "the clock of {name} says {}, and others {}: correct the wrong one, as tokens and \
             credentials expire too early or too late until then",
            utc(ms),
            utc(usual)
        )))
    };
    clocks.into_iter().filter_map(problem).collect()
}

/// The problem of groups of two daemons. `members`: the address of each, and whether it votes.
pub fn no_spare_voter<'a>(members: impl Iterator<Item = (&'a str, bool)>) -> Option<String> {
    let members: Vec<_> = members.collect();
    let needed = match members[..] {
        [(first, true), (_, false)] | [(_, false), (first, true)] => format!("the one at {first}"),
        [_, _] => "one of them".to_owned(),
        _ => return None,
    };
    Some(format!(
        "with two daemons, no volume can be opened while {needed} is down: add a third daemon; if it is \
         only to vote, start it with 'torusd --no-storage --join {} --token TOKEN'",
        members[0].0
    ))
}

pub(super) fn daemon(member: &Member) -> Daemon {
    Daemon { id: Some(member.id), address: Some(member.address.clone()), uuid: None }
}
