//! Turns errors of the store into refusals, and notices when the store has failed.

use torus_blockstore::Error;

use super::StoreService;
use crate::Refusal;

impl StoreService {
    /// The refusal for an error of a change. The store has failed if its disk cannot be written.
    pub(super) fn refuse(&self, error: Error) -> Refusal {
        if error.is_failed_write() { self.fail(error) } else { to_refusal(error) }
    }

    pub(super) fn fail(&self, error: Error) -> Refusal {
        let remedy = error.remedy();
        if self.failure.set(error).is_ok() {
            tracing::error!(
                error = self.failure().map(|error| error as &(dyn std::error::Error + 'static)),
                "the block store failed, so this peer counts as down: {remedy}"
            );
            self.failed.cancel();
        }
        Refusal::Disk
    }
}

/// Converts an error of the store. Logs disk errors, because the protocol does not transmit their
/// details.
pub(super) fn to_refusal(error: Error) -> Refusal {
    match error {
        Error::Full { .. } => Refusal::Full,
        Error::NoSuchBlock { .. } => Refusal::NoSuchBlock,
        Error::Offset { .. } | Error::TooLong { .. } | Error::TooShort { .. } => Refusal::BadOffset,
        Error::Sealed { .. } | Error::SealConflict { .. } => Refusal::Sealed,
        Error::Unsettled { .. } => Refusal::Unsettled,
        Error::Checksum { .. } => Refusal::Corrupt,
        Error::WrongForm { .. } => Refusal::Invalid,
        error => {
            // The store still reports free space in both cases, so only a disk error keeps the writers away.
            let message = match error.is_out_of_space() {
                true => "the file system of the store is full: free some space there",
                false => "the disk failed a request",
            };
            tracing::error!(error = &error as &(dyn std::error::Error + 'static), "{message}");
            Refusal::Disk
        }
    }
}
