//! What the user can do about errors of the metadata service.

use std::error::Error as StdError;

use torus_host::chain;
use torus_metadata::{AdminError, Error, Refusal};

use crate::Failure;

pub fn refused(refusal: &Refusal) -> Failure {
    let next = match refusal {
        Refusal::Invalid(_) => return Failure::usage(refusal.to_string()),
        Refusal::AlreadyInitialised => "'torusctl status' shows it",
        Refusal::VolumeExists { .. } | Refusal::SnapshotExists { .. } => "choose another name",
        Refusal::NoSuchVolume { .. } => "'torusctl volume list' lists the volumes",
        Refusal::InUse { .. } => "stop that program first",
        Refusal::OnlyWriterShrinks => "it was made larger in the meantime; try again",
        Refusal::NoSuchPeer => "'torusctl peer list' lists the peers",
        Refusal::RingVersion { .. } => "see 'torusctl ring get', and try again",
        _ => return Failure::failed(refusal.clone()),
    };
    Failure::failed(format!("{refusal}; {next}"))
}

pub fn failed(error: &Error) -> Failure {
    match error {
        Error::Refused(refusal) => refused(refusal),
        Error::Unavailable { .. } => no_leader(error),
        _ => Failure::failed(chain(error)),
    }
}

pub(crate) fn denied(error: &AdminError) -> Failure {
    let next = match error {
        AdminError::Refused(refusal) => return refused(refusal),
        AdminError::Unavailable { .. } => return no_leader(error),
        AdminError::Joining { .. } => "run 'torusctl init' with -C and the address of one of those",
        AdminError::NoSuchMember(_) => "'torusctl peer list' lists the peers",
        AdminError::NotAVoter(_) => "'torusctl peer list' shows who has a vote",
        AdminError::LastVoter => "add another peer first",
        AdminError::NotReady(_) => "'torusctl member status' shows its progress",
        AdminError::Unreachable { .. } => "start it with torusd, or correct the address",
        AdminError::AlreadyMember { .. } => "'torusctl status' shows it",
        _ => return Failure::failed(chain(error)),
    };
    Failure::failed(format!("{}; {next}", chain(error)))
}

fn no_leader(error: &dyn StdError) -> Failure {
    Failure::failed(format!(
        "{}; more than half of the voting peers must be up: see 'torusctl status'",
        chain(error)
    ))
}
