//! The error of all operations. It is one line that says what is wrong and what to do.

use std::error::Error;

use torus_host::chain;

/// Why an operation has failed.
#[derive(Debug)]
pub enum Failure {
    /// The arguments are invalid: exit code 2.
    Usage(Box<dyn Error + Send + Sync>),
    /// The command failed: exit code 1.
    Failed(Box<dyn Error + Send + Sync>),
}

impl Failure {
    /// An error because of invalid arguments.
    pub fn usage(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Usage(error.into())
    }

    /// An error because the command failed.
    pub fn failed(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Failed(error.into())
    }

    /// The error and its causes in one line.
    pub fn line(&self) -> String {
        let (Self::Usage(error) | Self::Failed(error)) = self;
        chain(&**error)
    }
}

impl<E: Error + Send + Sync + 'static> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Failed(Box::new(error))
    }
}
/// With this code, Kubernetes knows that the call may have had an effect, and repeats it.
impl From<Failure> for tonic::Status {
    fn from(failure: Failure) -> Self {
        Self::unavailable(failure.line())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot open the store")]
    struct Outer(#[source] std::io::Error);

    #[test]
    fn causes_follow_the_error() {
        let failure = Failure::from(Outer(std::io::Error::other("the disk\nis gone")));
        assert_eq!(failure.line(), "cannot open the store: the disk is gone");
    }
}
