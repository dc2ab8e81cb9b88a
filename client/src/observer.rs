//! How a long operation says what it is doing, and learns that it should stop.

use std::io;

use tokio_util::sync::CancellationToken;

use crate::Failure;
use crate::volumes::warning::Warning;

/// Shows or records the progress of an operation. `()` ignores it, and never stops the operation.
pub trait Observer: Sync {
    /// A step has begun, or its description has changed.
    fn step(&self, _description: String) {}

    /// The same for work of the peers, which continues if this program ends.
    fn step_of_peers(&self, description: String) {
        self.step(description);
    }

    /// `done` of `total` bytes of this step were moved. The total may grow.
    fn advance(&self, _done: u64, _total: u64) {}

    /// An import has found the size of the volume that it is about to create.
    fn found_size(&self, _bytes: u64) {}

    /// The operation goes on, but the user should look at something.
    fn warn(&self, _warning: &str) {}

    /// The same with a code, for a warning that cannot wait for the result.
    fn warn_of(&self, warning: Warning) {
        self.warn(&format!("Warning: {}", warning.text));
    }

    /// The operation is about to give up data. A program that can ask its user fails unless they agree.
    fn confirm_loss(&self, loss: &str) -> Result<(), Failure> {
        self.warn(loss);
        Ok(())
    }

    /// A token that is cancelled when the operation should stop. The operation asks for it when it begins a step that
    /// it can end in an orderly way, so a program can handle signals from then on.
    fn stop(&self) -> io::Result<CancellationToken> {
        Ok(CancellationToken::new())
    }
}

impl Observer for () {}
