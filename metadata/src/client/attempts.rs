//! Tries the members of the group until one answers, and says in the end why none did. Both clients do
//! this, for the metadata and for the administration.

use std::collections::VecDeque;

use tokio::time::Instant;
use tonic::{Code, Status};

use crate::rpc::{Failure, call_failed};
use crate::service::error::Error;

/// Why an attempt failed.
#[derive(Debug)]
pub(crate) enum AttemptError {
    /// The member did not execute the call, or did not answer in time.
    Failure(Failure),
    /// The member is unreachable, or the call was interrupted.
    Status(Box<Status>),
    /// This member or the client does not understand the other.
    Malformed,
    /// The credentials do not allow the call.
    Forbidden(String),
    /// The address is not a valid `HOST:PORT`.
    Address,
}

impl From<Status> for AttemptError {
    fn from(status: Status) -> Self {
        match status.code() {
            // Retrying would not help.
            Code::Unimplemented | Code::InvalidArgument => Self::Malformed,
            Code::PermissionDenied => Self::Forbidden(status.message().to_owned()),
            _ => Self::Status(Box::new(status)),
        }
    }
}

/// The results of trying all members once.
#[derive(Default)]
pub(crate) struct Round {
    pub(crate) tried: Vec<String>,
    pub(crate) uninitialised: Option<String>,
    /// Whether one of them belongs to a group.
    pub(crate) members: bool,
    pub(crate) full: Option<String>,
    /// A member received the call but did not report the outcome.
    pub(crate) is_outcome_unknown: bool,
    pub(crate) source: Option<Status>,
}

impl Round {
    /// Tries the daemons at `addresses`, and the leaders that they name, until one answers or `end` has
    /// passed. Returns the answer and who gave it.
    pub(crate) async fn try_each<T, F>(
        &mut self,
        addresses: Vec<String>,
        end: Option<Instant>,
        attempt: impl Fn(String) -> F,
    ) -> Result<Option<(String, T)>, Error>
    where
        F: Future<Output = Result<T, AttemptError>>,
    {
        let mut queue = VecDeque::from(addresses);
        let mut hints = Vec::new();
        while let Some(address) = queue.pop_front() {
            match attempt(address.clone()).await {
                Ok(answer) => return Ok(Some((address, answer))),
                Err(AttemptError::Failure(Failure::NotLeader { leader: Some(leader) }))
                    if leader != address && !hints.contains(&leader) =>
                {
                    self.members = true;
                    // Each hint is followed once per round, because two members may name each other.
                    hints.push(leader.clone());
                    queue.retain(|other| *other != leader);
                    queue.push_front(leader);
                }
                Err(error) => self.note(address, error)?,
            }
            if end.is_some_and(|end| end <= Instant::now()) {
                break;
            }
        }
        Ok(None)
    }

    /// Records a failed attempt. An invalid answer ends the call.
    pub(crate) fn note(&mut self, address: String, error: AttemptError) -> Result<(), Error> {
        match error {
            AttemptError::Failure(Failure::NotInitialised) => {
                self.uninitialised = Some(address.clone());
            }
            AttemptError::Failure(failure) => {
                self.members = true;
                match failure {
                    Failure::NoSpace => self.full = Some(address.clone()),
                    Failure::Unavailable => self.is_outcome_unknown = true,
                    _ => {}
                }
            }
            AttemptError::Status(status) => self.source = Some(*status),
            AttemptError::Forbidden(why) => return Err(Error::Forbidden { why }),
            AttemptError::Malformed => return Err(Error::Protocol { what: "a message" }),
            AttemptError::Address => {
                return Err(Error::Protocol { what: "the address of a member" });
            }
        }
        self.tried.push(address);
        Ok(())
    }

    /// The error with which to give up, if retrying is useless or it `is_late`.
    pub(crate) fn error(self, is_late: bool) -> Option<Error> {
        // This error means that nothing was changed, so no attempt may have an unknown outcome.
        if let Some(address) = self.full.as_ref().filter(|_| !self.is_outcome_unknown) {
            return Some(Error::NoSpace { address: address.clone() });
        }
        match &self.uninitialised {
            Some(address) if !self.members => {
                Some(Error::NotInitialised { address: address.clone() })
            }
            _ => is_late.then(|| self.unavailable()),
        }
    }

    /// The error that nobody answered.
    pub(crate) fn unavailable(self) -> Error {
        let source = self.source.map(call_failed);
        Error::Unavailable { tried: self.tried.join(", "), source }
    }
}
