//! Error output and exit codes of the programs. An error is one line that says what is wrong and what to
//! do. Exit codes: 0 success, 1 failure, 2 invalid usage. (`torusctl health` has its own.)

use std::env;
use std::ffi::OsString;
use std::process::{ExitCode, Termination};

use clap::Parser;
use clap::error::{ContextKind, ErrorKind};
use serde::Serialize;
pub use torus_base::chain;
use torus_client::Code;
pub use torus_client::Failure;
use torus_client::records::to_json;
use torus_host::output;

/// A failure as `--json` prints it.
#[derive(Serialize)]
struct JsonError<'a> {
    code: Code,
    error: String,
    exit_code: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    hint: Option<&'a str>,
}

/// Parses the arguments, runs the program, and turns the result into an exit code.
pub fn main<A: Parser, T: Termination>(run: impl FnOnce(A) -> Result<T, Failure>) -> ExitCode {
    unset_empty_variables();
    // For `bench/compare`.
    if env::var_os("TORUS_NO_COUNTERS").is_some() {
        torus_metadata::Stopwatch::switch_off();
    }
    let result = match parse() {
        Ok(arguments) => run(arguments).map(Termination::report),
        Err(error)
            if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) =>
        {
            let printed = output::print(&error.render().to_string());
            printed.map(|_| ExitCode::SUCCESS).map_err(Failure::from)
        }
        Err(error) => Err(Failure::usage(usage_line(&error).trim_start_matches("error: "))),
    };
    result.unwrap_or_else(|failure| {
        let exit_code = failure.exit_code();
        // The arguments may be invalid, so clap cannot say it.
        let is_json = env::args_os().take_while(|word| word != "--").any(|word| word == "--json");
        output::print_error(&match is_json {
            true => {
                let (error, hint) = (failure.line(), failure.hint());
                format!("{}\n", to_json(JsonError { code: failure.code(), error, exit_code, hint }))
            }
            false => format!("error: {}\n", failure.line()),
        });
        ExitCode::from(exit_code)
    })
}

/// Parses the command line. The help lists the options of all commands apart from a command's own.
fn parse<A: Parser>() -> Result<A, clap::Error> {
    let apart = |option: clap::Arg| match option.is_global_set() {
        true => option.help_heading("Options of all commands"),
        false => option,
    };
    let parse = |words: &[OsString]| A::command().mut_args(apart).try_get_matches_from(words);
    let mut words = Vec::from_iter(env::args_os());
    let matches = parse(&words).or_else(|error| {
        // clap's own command `help` would be listed below every other.
        let unknown = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
        let help = words.iter().position(|word| word == "help");
        words.remove(help.filter(|_| unknown.as_deref() == Some("help")).ok_or(error)?);
        words.push("--help".into());
        parse(&words)
    });
    A::from_arg_matches(&matches?)
}

/// Removes variables without a value. Scripts and Compose files leave them where there is nothing to set, but
/// clap would take the empty text for the value of an option.
fn unset_empty_variables() {
    let is_ours = |name: &OsString| name.as_encoded_bytes().starts_with(b"TORUS_");
    for (name, value) in env::vars_os() {
        if value.is_empty() && is_ours(&name) {
            // SAFETY: the program has just started, so no other thread reads the environment.
            unsafe { env::remove_var(name) };
        }
    }
}

/// clap's error message in one line, without the usage text.
pub fn usage_line(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let lines = text.lines().map(str::trim).take_while(|line| !line.starts_with("Usage:"));
    let message: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    if message.is_empty() || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return "error: a command is missing; see --help".to_owned();
    }
    message.join(" ").replace(" For more information, try '--help'.", "")
}
