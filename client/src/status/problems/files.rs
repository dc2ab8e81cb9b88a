//! Files that a data directory has lost, and stores whose space is not reserved.

use torus_metadata::UnwrittenFile;

use super::group::daemon;
use super::{Problem, ProblemCode};
use crate::status::group::{Group, Member};

pub(super) fn of_files(group: &Group) -> impl Iterator<Item = Problem> {
    group.members.iter().flat_map(|member| [unwritten(member), unreserved(member)]).flatten()
}

/// A store that has failed because `path` is gone. `may_replace`: the other peers have all data.
pub(super) fn irreplaceable(name: &str, handle: &str, path: &str, may_replace: bool) -> Problem {
    let otherwise = match may_replace {
        true => format!(
            "if it is gone for good, start a new daemon and run 'torusctl peer replace {handle} \
             NEW --force'"
        ),
        false => "do not stop the daemon before that, as it may still have the file open in \
                  /proc/PID/fd"
            .to_owned(),
    };
    ProblemCode::StoreFailed.problem(format!(
        "{name} has failed, and counts as down: {path} is missing; put it back, \
         then restart its daemon; {otherwise}"
    ))
}

fn unwritten(member: &Member) -> Option<Problem> {
    let UnwrittenFile { path, error } = member.files.unwritten.as_ref()?;
    let peer = daemon(member);
    let message = format!(
        "disk {peer} has lost {path}, and keeps trying to write it again ({error}): correct that \
         before you restart its daemon"
    );
    Some(ProblemCode::FileLost.problem(message).about(peer.handle()))
}

fn unreserved(member: &Member) -> Option<Problem> {
    let kind = member.files.copy_on_write.as_ref()?;
    let peer = daemon(member);
    let successor = match kind.as_str() {
        "btrfs" => "which turns that off for its new store",
        _ => "whose store is on ext4 or XFS",
    };
    let message = format!(
        "the space of disk {peer} is not reserved, because {kind} writes each change to a new \
         place, so writes stop if it fills up: keep space free there, or start a new daemon, \
         {successor}, and run 'torusctl peer replace {} NEW'",
        peer.handle()
    );
    Some(ProblemCode::SpaceNotReserved.problem(message).about(peer.handle()))
}
