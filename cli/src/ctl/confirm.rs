//! Asks before a step that cannot be undone.

use std::io::{self, BufRead, IsTerminal, Write};

use torus_client::Failure;

const NOT_CONFIRMED: &str = "nothing was changed: confirm with 'yes', or use --yes";

/// Shows what will be done, and asks.
pub(super) fn confirm(text: &str, yes: bool) -> Result<(), Failure> {
    let mut to = io::stderr();
    to.write_all(text.as_bytes())?;
    if yes {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(NOT_CONFIRMED));
    }
    write!(to, "Type 'yes' to continue: ")?;
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    if line.trim() == "yes" { Ok(()) } else { Err(Failure::failed("nothing was changed")) }
}
