//! Advice for the errors that end the daemon.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use torus_base::causes;
use torus_blockstore::Error as BlockError;
use torus_client::Failure;
use torus_raft::{Error as RaftError, Failure as RaftFailure, SnapshotError};

/// An error that is shared with the member's state.
#[derive(Debug, thiserror::Error)]
#[error("the metadata member failed")]
pub(crate) struct SharedError(#[source] pub(crate) Arc<dyn Error + Send + Sync>);

/// Adds a hint, if there is one for this kind of error.
pub(crate) fn with_advice(failure: Failure) -> Failure {
    let found = causes(failure.error()).find_map(advice);
    match found {
        Some(advice) => failure.with_hint(advice),
        None => failure,
    }
}

fn advice(error: &(dyn Error + 'static)) -> Option<&'static str> {
    if let Some(SharedError(error)) = error.downcast_ref() {
        return error.downcast_ref().map(|failure| match failure {
            RaftFailure::Unsupported(_) => "install the version of Torus that the other hosts have",
            _ => "check the disk of the data directory, then restart the daemon",
        });
    }
    if let Some(error) = error.downcast_ref() {
        return on_metadata(error);
    }
    error.downcast_ref().and_then(on_blocks)
}

fn on_blocks(error: &BlockError) -> Option<&'static str> {
    Some(match error {
        BlockError::Io { source, .. } => match source.kind() {
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                "set --data-dir to a directory that this user can write to"
            }
            ErrorKind::StorageFull => "free some space",
            _ => "check the disk, or use another --data-dir",
        },
        BlockError::InUse { .. } => "stop that process, or use another --data-dir",
        BlockError::Damaged { .. } => {
            "check the disk; if that does not help, start a new daemon in another data directory, \
             and keep this one until 'torusctl status' says that the cluster is healthy"
        }
        BlockError::Version { .. } => "start the version of Torus that wrote it",
        BlockError::OtherPeer { .. } => {
            "move the file back to its own data directory, or use another --data-dir"
        }
        BlockError::UsedExceeds { .. } | BlockError::Shrink { .. } => {
            "use the previous --size, or a larger one"
        }
        BlockError::NoSpace { .. } => "free some space, or use a smaller --size",
        _ => return None,
    })
}

/// Only damaged metadata is given up. After any other error it is still there.
fn on_metadata(error: &RaftError) -> Option<&'static str> {
    let errors = causes(error).filter_map(|cause| cause.downcast_ref::<io::Error>());
    let kind = errors.map(io::Error::kind).last();
    Some(match (error, kind) {
        (_, Some(ErrorKind::StorageFull)) => {
            "free some space on its disk, then start the daemon again"
        }
        (_, Some(ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)) => {
            "let this user write there, then start the daemon again"
        }
        (
            RaftError::Format { .. }
            | RaftError::Unsupported(_)
            | RaftError::SnapshotCorrupt { source: SnapshotError::Version { .. }, .. },
            _,
        ) => "start the version of Torus that wrote it",
        (RaftError::Empty { .. } | RaftError::Unreadable { .. }, _) => {
            "if the cluster has other members, move that directory away and start the daemon with --join: it becomes a \
             new member and keeps its blocks; otherwise see 'torusctl recover'"
        }
        _ if error.is_damage() => {
            "if the cluster has other members, start the daemon with --join: it gets the metadata again and keeps its \
             blocks; otherwise see 'torusctl recover'"
        }
        _ => "check its disk, then start the daemon again",
    })
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use expect_test::{Expect, expect};

    use super::*;

    #[track_caller]
    fn check(kind: ErrorKind, expected: Expect) {
        let source = io::Error::new(kind, "reason").into();
        let error = RaftError::Log { dir: PathBuf::from("data/metadata/log"), source };
        expected.assert_eq(&with_advice(error.into()).line());
    }

    #[test]
    fn metadata_of_a_later_version_is_not_given_up() {
        let source = SnapshotError::Version { found: 3, known: 2 };
        let snapshot = RaftError::SnapshotCorrupt { path: "snapshot".into(), source };
        for error in [snapshot, RaftError::Format { dir: "log".into(), found: 3, known: 2 }] {
            assert_eq!(
                with_advice(error.into()).hint(),
                Some("start the version of Torus that wrote it")
            );
        }
    }

    #[test]
    fn only_damaged_metadata_is_given_up() {
        check(
            ErrorKind::StorageFull,
            expect![[
                "cannot open the log in data/metadata/log: reason; free some space on its disk, then start the daemon again"
            ]],
        );
        check(
            ErrorKind::Other,
            expect![[
                "cannot open the log in data/metadata/log: reason; check its disk, then start the daemon again"
            ]],
        );
        check(
            ErrorKind::InvalidData,
            expect![[
                "cannot open the log in data/metadata/log: reason; if the cluster has other members, start the daemon with --join: it gets the metadata again and keeps its blocks; otherwise see 'torusctl recover'"
            ]],
        );
    }
}
