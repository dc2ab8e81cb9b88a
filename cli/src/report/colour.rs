//! The colours of states on a terminal.
//!
//! A text cannot carry escape sequences, as it is made [`printable`]. So it has invisible marks, which take no room in a
//! table, and become colours last. All that foreign text can do with them is to choose a colour.

use std::env;
use std::fmt::Display;
use std::io::{self, ErrorKind, IsTerminal, Write, stdout};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use torus_base::printable;
use torus_client::status::problems::Severity;
use torus_client::status::state::State;
use torus_host::output;
use torus_metadata::VolumeState;

/// The invisible operators of Unicode, and the sequences of ECMA-48 for green, yellow, red and the default.
const MARKS: [(char, &str); 4] = [
    ('\u{2061}', "\x1b[32m"),
    ('\u{2062}', "\x1b[33m"),
    ('\u{2063}', "\x1b[31m"),
    ('\u{2064}', "\x1b[39m"),
];

static IS_ON: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tone {
    Good,
    Doubtful,
    Bad,
}

impl Tone {
    /// Switches colours on if they can be shown, and are wanted (<https://no-color.org>).
    pub(crate) fn detect() {
        let is_unwanted = env::var_os("NO_COLOR").is_some_and(|it| !it.is_empty())
            || env::var_os("TERM").is_some_and(|it| it == "dumb");
        IS_ON.store(stdout().is_terminal() && !is_unwanted, Relaxed);
    }

    /// For the text of a [`Report`](super::Report).
    pub(crate) fn paint(self, text: impl Display) -> String {
        match IS_ON.load(Relaxed) {
            true => format!("{}{text}{}", MARKS[self as usize].0, MARKS[3].0),
            false => text.to_string(),
        }
    }
}

impl From<Severity> for Tone {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Notice => Self::Good,
            Severity::Warning => Self::Doubtful,
            Severity::Critical => Self::Bad,
        }
    }
}

impl From<VolumeState> for Tone {
    fn from(state: VolumeState) -> Self {
        match state {
            VolumeState::Healthy => Self::Good,
            _ if state.is_critical() => Self::Bad,
            _ => Self::Doubtful,
        }
    }
}

impl From<&State> for Tone {
    fn from(state: &State) -> Self {
        match state {
            State::Up => Self::Good,
            State::Unreachable | State::Silent | State::Slow | State::Starting => Self::Doubtful,
            _ => Self::Bad,
        }
    }
}

/// Prints to standard output.
pub(super) fn print(text: &str) -> io::Result<()> {
    if !IS_ON.load(Relaxed) {
        return output::print(text).map(drop);
    }
    let plain = printable(text).into_owned();
    let text = MARKS.iter().fold(plain, |text, (mark, sequence)| text.replace(*mark, sequence));
    match stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}
