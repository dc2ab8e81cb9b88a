//! The error of all operations. It has a code for programs, and one line for people that says what is wrong and what
//! to do.

mod classify;
mod code;

use std::error::Error;
use std::fmt;

use torus_base::{causes, chain};

pub use self::code::Code;

type Cause = Box<dyn Error + Send + Sync>;

/// Why an operation has failed. `?` converts any error, and those of Torus keep their [code](Self::code).
#[derive(Debug)]
pub enum Failure {
    /// The request is invalid: exit code 2.
    Usage(Cause),
    /// The operation failed: exit code 1.
    Failed(Cause),
}

/// A failure whose code, message or hint does not follow from an error.
#[derive(Debug)]
struct Described {
    code: Code,
    message: String,
    hint: Option<String>,
    field: Option<&'static str>,
    /// The failure that this one describes. The message includes it.
    original: Option<Failure>,
}

impl Failure {
    /// A failure of a known kind.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        let message = message.into();
        Self::failed(Described { code, message, hint: None, field: None, original: None })
    }

    /// An error because of invalid arguments.
    pub fn usage(error: impl Into<Cause>) -> Self {
        Self::Usage(error.into())
    }

    /// Any other error.
    pub fn failed(error: impl Into<Cause>) -> Self {
        Self::Failed(error.into())
    }

    /// Says what to do. An earlier hint becomes a part of the message.
    pub fn with_hint(self, hint: impl Into<String>) -> Self {
        let (message, field) = (self.line(), self.field());
        self.describe(message, Some(hint.into()), field)
    }

    /// Says which field of a request has the value that is refused.
    pub fn in_field(self, field: &'static str) -> Self {
        let (message, hint) = (self.message(), self.hint().map(str::to_owned));
        self.describe(message, hint, Some(field))
    }

    /// Says which step has failed, before the message. That is a failure of the whole operation, also if the request of the step
    /// was invalid.
    pub fn context(self, step: impl fmt::Display) -> Self {
        let message = self.message();
        let (hint, field) = (self.hint().map(str::to_owned), self.field());
        let (Self::Usage(error) | Self::Failed(error)) =
            self.describe(format!("{step}: {message}"), hint, field);
        Self::Failed(error)
    }

    pub fn code(&self) -> Code {
        let known = self.described().map(|described| described.code);
        known.or_else(|| causes(self.error()).find_map(classify::code_of)).unwrap_or(match self {
            Self::Usage(_) => Code::Usage,
            Self::Failed(_) => Code::Failed,
        })
    }

    /// The exit code of a program that ends with this failure.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => 2,
            Self::Failed(_) => 1,
        }
    }

    /// What to do, if that is known apart from the message.
    pub fn hint(&self) -> Option<&str> {
        self.described()?.hint.as_deref()
    }

    /// What [`in_field`](Self::in_field) has said.
    pub fn field(&self) -> Option<&'static str> {
        self.described()?.field
    }

    /// The [line](Self::line) without the hint.
    pub(crate) fn message(&self) -> String {
        self.described().map_or_else(|| self.line(), |known| known.message.clone())
    }

    /// The error, its causes and the hint in one line.
    pub fn line(&self) -> String {
        chain(self.error())
    }

    /// The error that it was first made from, if that has this type.
    pub fn cause<E: Error + 'static>(&self) -> Option<&E> {
        self.error().downcast_ref().or_else(|| self.described()?.original.as_ref()?.cause())
    }

    /// The failure as an error, whose sources are its causes.
    pub fn error(&self) -> &(dyn Error + 'static) {
        let (Self::Usage(error) | Self::Failed(error)) = self;
        &**error
    }

    fn described(&self) -> Option<&Described> {
        self.error().downcast_ref()
    }

    fn describe(self, message: String, hint: Option<String>, field: Option<&'static str>) -> Self {
        let variant = if matches!(self, Self::Usage(_)) { Self::Usage } else { Self::Failed };
        variant(Box::new(Described {
            code: self.code(),
            message,
            hint,
            field,
            original: Some(self),
        }))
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
        assert_eq!(failure.line(), "step 2: there is no such disk; look");
        assert_eq!((failure.code(), failure.hint()), (Code::NotFound, Some("look")));
        assert_eq!(failure.cause(), Some(&Refusal::NoSuchPeer));
    }
}
