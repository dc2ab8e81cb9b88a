//! What the user can do about errors of the metadata service.

use torus_metadata::{AdminError, Error, Refusal, Sacrifices};

use crate::Failure;
use crate::text::some_names;

const NO_MAJORITY: &str = "most hosts that keep the metadata must be up: see 'torusctl status'";

/// The metadata has refused a command.
pub fn refused(refusal: &Refusal) -> Failure {
    Failure::from(refusal.clone()).with_hint(match refusal {
        Refusal::Invalid(_) => return Failure::usage(refusal.clone()),
        Refusal::NotAdmitted(objection) => {
            let code = Failure::from(refusal.clone()).code();
            return Failure::new(code, &objection.reason).with_hint(&objection.advice);
        }
        Refusal::AlreadyInitialised => "'torusctl status' shows it",
        Refusal::VolumeExists { .. } | Refusal::SnapshotExists { .. } => "choose another name",
        Refusal::NoSuchVolume { .. } => "'torusctl volume list' lists the volumes",
        Refusal::InUse { .. } => "stop that program first",
        Refusal::ClassTooSmall { .. } => {
            "'torusctl peer list' shows the classes; add disks of this one, or start daemons \
             with 'torusd --class'"
        }
        Refusal::CodeTooWide { .. } => "add disks or hosts, or choose another --cold-code or class",
        Refusal::HomeLacksDisk { .. } => {
            "choose another --home; 'torusctl peer list' shows the hosts, before the ports"
        }
        Refusal::OldClient { .. } => {
            "upgrade and restart it; if it has ended, open and close the volume once"
        }
        Refusal::OnlyWriterShrinks => "it was made larger in the meantime; try again",
        Refusal::NoSuchPeer => "'torusctl peer list' lists the disks",
        Refusal::RingVersion { .. } => "see 'torusctl ring get', and try again",
        _ => return refusal.clone().into(),
    })
}

/// A call of the metadata service has failed.
pub fn failed(error: &Error) -> Failure {
    match error {
        Error::Refused(refusal) => refused(refusal),
        Error::Unavailable { .. } => Failure::from(error.clone()).with_hint(NO_MAJORITY),
        _ => error.clone().into(),
    }
}

/// A command has failed. Without an answer, a leader may have stored it, and applies it once there is a majority.
pub(crate) fn unconfirmed(error: &Error) -> Failure {
    match error {
        Error::Unavailable { .. } => Failure::from(error.clone())
            .with_hint(format!("the change may still take effect; {NO_MAJORITY}")),
        _ => failed(error),
    }
}

/// A call to administer the Raft group has failed.
pub(crate) fn denied(error: AdminError) -> Failure {
    let hint = match &error {
        AdminError::Refused(refusal) => return refused(refusal),
        AdminError::Unavailable { .. } => NO_MAJORITY,
        AdminError::Joining { .. } => "run 'torusctl init' with -C and the address of one of those",
        AdminError::Damaged { .. } => {
            "start the other hosts, or name one with -C; if they are lost or damaged too, see \
             'torusctl recover --help'"
        }
        AdminError::HasBlocks { .. } => {
            "restart it with --join and the address of another daemon; if none has the metadata, run \
             'torusctl metadata restore'; for a new cluster, use an empty data directory"
        }
        AdminError::NoSuchMember(_) => "'torusctl peer list' lists the disks",
        AdminError::NotAVoter(_) => "'torusctl peer list' shows which disks vote",
        AdminError::LastVoter => "add another disk first",
        AdminError::NotReady(_) => "'torusctl member status' shows its progress",
        AdminError::Unreachable { .. } => "start it with torusd, or correct the address",
        AdminError::AlreadyMember { .. } => "'torusctl status' shows it",
        _ => return error.into(),
    };
    Failure::from(error).with_hint(hint)
}

/// How to get back the blocks of the peers that were given up, if there are any.
pub fn readmission(sacrifices: &Sacrifices) -> Option<String> {
    let removed = sacrifices.peers.iter().rev().map(|(_, address)| &**address);
    let last = removed.clone().next()?;
    Some(format!(
        "if a removed disk ({}) still works, start its daemon and run 'torusctl peer add \
         {last}' with its address to get its blocks back",
        some_names(removed)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_without_an_answer_may_still_take_effect() {
        let is_open = |failure: Failure| failure.line().contains("may still take effect");
        let silent = Error::Unavailable { tried: "a:1".to_owned(), source: None };
        assert!(is_open(unconfirmed(&silent)));
        assert!(!is_open(failed(&silent)));
        assert!(!is_open(unconfirmed(&Error::NoSpace { address: "a:1".to_owned() })));
    }
}
