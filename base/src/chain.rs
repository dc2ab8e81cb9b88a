//! An error with its causes.

use std::error::Error;
use std::iter::successors;

/// An error and its causes, from the outermost to the innermost.
pub fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |&error| error.source())
}

/// Formats an error and its causes in one line.
pub fn chain(error: &dyn Error) -> String {
    let mut line = error.to_string();
    for cause in error.source().into_iter().flat_map(causes) {
        let text = cause.to_string();
        // A transparent wrapper has the same text as its source.
        if !line.ends_with(&text) {
            line = format!("{line}: {text}");
        }
    }
    line.replace('\n', " ")
}
