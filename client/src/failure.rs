//! The error of all operations. It has a code for programs, and one line for people that says what is wrong and what
//! to do.

mod classify;
mod code;

use std::error::Error;
use std::fmt;

use torus_host::{causes, chain};

pub use self::code::Code;

type Cause = Box<dyn Error + Send + Sync>;

/// Why an operation has failed. `?` converts any error, and those of Torus keep their [code](Self::code).
#[derive(Debug)]
pub enum Failure {
    /// The arguments are invalid: exit code 2.
    Usage(Cause),
    /// The operation failed.
    Failed(Cause),
}

/// A failure whose code or hint does not follow from its cause.
#[derive(Debug)]
struct Described {
    code: Code,
    message: String,
    hint: Option<String>,
}

impl Failure {
    /// A failure of a known kind.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Described { code, message: message.into(), hint: None }.into_failure()
    }

    /// An error because of invalid arguments.
    pub fn usage(error: impl Into<Cause>) -> Self {
        Self::Usage(error.into())
    }

    /// Any other error.
    pub fn failed(error: impl Into<Cause>) -> Self {
        Self::Failed(error.into())
    }

    /// Says what to do, in place of an earlier hint.
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        Described { code: self.code(), message: self.message(), hint: Some(hint.into()) }
            .into_failure()
    }

    /// Puts words before the message. The code and the hint stay.
    pub fn context(self, context: impl fmt::Display) -> Self {
        let message = format!("{context}: {}", self.message());
        Described { code: self.code(), message, hint: self.hint().map(str::to_owned) }
            .into_failure()
    }

    pub fn code(&self) -> Code {
        match (self, self.cause::<Described>()) {
            (_, Some(described)) => described.code,
            (Self::Usage(_), None) => Code::Usage,
            (Self::Failed(error), None) => {
                causes(&**error).find_map(classify::code_of).unwrap_or(Code::Failed)
            }
        }
    }

    /// What to do, if that is known apart from the message.
    pub fn hint(&self) -> Option<&str> {
        self.cause::<Described>()?.hint.as_deref()
    }

    /// The error, its causes and the hint in one line.
    pub fn line(&self) -> String {
        chain(self.error())
    }

    /// The error that it was made from, if that has this type.
    pub fn cause<E: Error + 'static>(&self) -> Option<&E> {
        self.error().downcast_ref()
    }

    /// The error that it was made from.
    pub fn error(&self) -> &(dyn Error + 'static) {
        let (Self::Usage(error) | Self::Failed(error)) = self;
        &**error
    }

    /// The line without the hint.
    fn message(&self) -> String {
        self.cause::<Described>().map_or_else(|| self.line(), |described| described.message.clone())
    }
}

impl Described {
    fn into_failure(self) -> Failure {
        if self.code == Code::Usage { Failure::usage(self) } else { Failure::failed(self) }
    }
}

impl Error for Described {}

impl fmt::Display for Described {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        self.hint.iter().try_for_each(|hint| write!(f, "; {hint}"))
    }
}

impl<E: Error + Send + Sync + 'static> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Failed(Box::new(error))
    }
}

impl From<Failure> for tonic::Status {
    fn from(failure: Failure) -> Self {
        Self::new(failure.code().grpc(), failure.line())
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use torus_metadata::Refusal;
    use torus_volume::{Error as VolumeError, OpenError};

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot open the store")]
    struct Outer(#[source] io::Error);

    #[test]
    fn causes_follow_the_error() {
        let failure = Failure::from(Outer(io::Error::other("the disk\nis gone")));
        assert_eq!(failure.line(), "cannot open the store: the disk is gone");
        assert_eq!((failure.code(), failure.hint()), (Code::Failed, None));
    }

    #[test]
    fn a_cause_decides_the_code_of_an_error_that_has_none() {
        let refused = VolumeError::Refused(Refusal::NoSuchSession);
        assert_eq!(Failure::from(OpenError::Recover(refused)).code(), Code::Conflict);
    }

    #[test]
    fn context_keeps_the_code_and_the_hint() {
        let failure = Failure::from(Refusal::NoSuchPeer).with_hint("look").context("step 2");
        assert_eq!(failure.line(), "step 2: there is no such peer; look");
        assert_eq!((failure.code(), failure.hint()), (Code::NotFound, Some("look")));
    }
}
