//! The application that a Raft group replicates.

use std::any::Any;
use std::io::{Read, Result, Write};

use torus_base::Member;

/// Writes a captured state, on a thread that may block.
pub type SnapshotWriter = Box<dyn FnOnce(&mut dyn Write) -> Result<()> + Send>;

/// The application's response to a command. It never leaves the process, so it is not encoded.
pub type Response = Box<dyn Any + Send + Sync>;

/// The response to a command that only a later version of the application knows. It stops the node: a member that skipped
/// an entry would diverge from the others. [`StateMachine::restore`] may return it inside an error.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unsupported(pub String);

/// A deterministic state machine of opaque commands. All calls are serial.
///
/// The state is in memory. A restart rebuilds it with [`restore`](Self::restore) and by applying
/// the log after the snapshot again. So `apply` may depend only on its arguments and the state: no
/// clock, no randomness, no configuration.
pub trait StateMachine: Send + Sync + 'static {
    /// Applies the command of log entry `index` and returns the response.
    ///
    /// A panic stops the node, and so does the response [`Unsupported`].
    fn apply(&mut self, index: u64, command: &[u8]) -> Response;

    /// Reports a membership entry, in log order with the commands. `joint` is true while a change
    /// of the voters is in progress. A state machine that uses the members must store them in its
    /// snapshots.
    fn set_members(&mut self, members: &[Member], joint: bool) {
        // Optional.
        let _ = (members, joint);
    }

    /// Captures the current state, cheaply. The returned function writes it later.
    fn snapshot(&self) -> SnapshotWriter;

    /// The version of the application. Members with the same version and the same log must write
    /// the same [`snapshot`](Self::snapshot), and compare digests of it periodically.
    fn version(&self) -> String {
        String::new()
    }

    /// Replaces the state by one that [`snapshot`](Self::snapshot) wrote.
    ///
    /// An error stops the node, so a partly restored state is never used.
    fn restore(&mut self, reader: &mut dyn Read) -> Result<()>;
}
