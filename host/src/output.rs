//! Printing to standard output and standard error. A closed pipe, as after `| head`, is not an error;
//! `println!` would panic. Whatever the text quotes, it cannot control the terminal.

use std::io::{self, ErrorKind, Write};

use torus_base::printable;

/// Prints to standard output. Returns whether it is still open.
pub fn print(text: &str) -> io::Result<bool> {
    let mut out = io::stdout().lock();
    match out.write_all(printable(text).as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(error),
    }
}

/// Prints a line to standard output. Failures are only logged.
pub fn announce(line: &str) {
    if let Err(error) = print(&format!("{line}\n")) {
        tracing::warn!(%error, "cannot print to standard output");
    }
}

/// Prints to standard error.
pub fn print_error(text: &str) {
    // A failure cannot be reported anywhere.
    drop(io::stderr().write_all(printable(text).as_bytes()));
}
