//! How a long operation says what it is doing.

/// Shows or records the progress of an operation. `()` ignores it.
pub trait Observer: Sync {
    /// A step has begun, or its description has changed.
    fn step(&self, _description: String) {}

    /// `done` of `total` bytes of this step were moved. The total may grow.
    fn advance(&self, _done: u64, _total: u64) {}

    /// The operation goes on, but the user should look at something.
    fn warn(&self, _warning: &str) {}
}

impl Observer for () {}
