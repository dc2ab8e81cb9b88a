//! The configuration file of `torusd`. Its keys are the options of the command line without the dashes.
//!
//! The command line overrides the environment, which overrides the file, which overrides the built-in
//! defaults. The file's values become clap's defaults, so each option is defined only once.

#[cfg(test)]
mod tests;

use std::env;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::Path;

use clap::{Command, CommandFactory, FromArgMatches};
use toml::de::{DeTable, DeValue};
use torus_client::Failure;
use torus_dial::small_file;

use super::Arguments;
use crate::failure::usage_line;

/// Read if it exists and --config is not given.
const DEFAULT_FILE: &str = "/etc/torus/torusd.toml";
/// Command-line options that the file cannot set.
const NOT_IN_FILE: [&str; 2] = ["config", "dev"];

/// Parses the command line again, with the configuration file's values as defaults. `--dev` ignores the
/// default file, which configures the daemon of a cluster.
pub(super) fn apply(arguments: Arguments) -> Result<Arguments, Failure> {
    if arguments.options.dev && arguments.config.is_none() {
        return Ok(arguments);
    }
    let path = arguments.config.as_deref().unwrap_or(Path::new(DEFAULT_FILE));
    let text = match small_file::read_text(path) {
        Ok(text) => text,
        Err(error) if error.kind() == ErrorKind::NotFound && arguments.config.is_none() => {
            String::new()
        }
        Err(error) => {
            return Err(Failure::usage(format!("cannot read {}: {error}", path.display())));
        }
    };
    let command = command(&text, env::var_os("STATE_DIRECTORY"))
        .map_err(|reason| Failure::usage(format!("{}: {reason}", path.display())))?;
    let matches = command.try_get_matches_from(env::args_os());
    let arguments = matches.and_then(|matches| Arguments::from_arg_matches(&matches));
    let mut arguments = arguments.map_err(|error| Failure::usage(usage_line(&error)))?;
    let has_token = DeTable::parse(&text)
        .is_ok_and(|table| table.get_ref().keys().any(|key| key.get_ref() == "token"));
    arguments.options.token_origin = has_token.then(|| path.to_owned());
    Ok(arguments)
}

/// The command-line parser, with the configuration file's values as defaults. systemd passes the
/// service's data directory in `STATE_DIRECTORY`.
fn command(text: &str, state_directory: Option<OsString>) -> Result<Command, String> {
    let mut command = Arguments::command();
    if let Some(directory) = state_directory {
        command = command.mut_arg("data_dir", |arg| arg.default_value(directory));
    }
    let line_of = |start| text.bytes().take(start).filter(|byte| *byte == b'\n').count();
    let at = |start: usize, reason: &str| format!("line {}: {reason}", line_of(start) + 1);
    let table = DeTable::parse(text).map_err(|error| {
        let start = error.span().unwrap_or_default().start;
        match text
            .lines()
            .nth(line_of(start))
            .is_some_and(|line| line.contains(['„', '“', '”', '‚', '‘', '’', '«', '»']))
        {
            true => at(start, "replace the typographic quotes with straight ones: \""),
            false => at(start, error.message()),
        }
    })?;
    for (key, value) in table.get_ref() {
        command = with_default(command, key.get_ref(), value.get_ref())
            .map_err(|reason| at(key.span().start, &reason))?;
    }
    Ok(command)
}

/// Makes a value of the file the default of its option. It must be valid on the command line.
fn with_default(command: Command, key: &str, value: &DeValue) -> Result<Command, String> {
    let option = command
        .get_arguments()
        .find(|option| option.get_long() == Some(key) && !NOT_IN_FILE.contains(&key))
        .ok_or_else(|| format!("unknown option {key}; see 'torusd --help'"))?;
    let id = option.get_id().clone();
    let values = texts(value).ok_or_else(|| format!("{key} cannot be a {}", value.type_str()))?;
    let words: Vec<String> = match value {
        // A flag has no value on the command line.
        DeValue::Boolean(is_set) if !option.get_action().takes_values() => {
            is_set.then(|| format!("--{key}")).into_iter().collect()
        }
        _ => values.iter().map(|value| format!("--{key}={value}")).collect(),
    };
    let words = std::iter::once("torusd".to_owned()).chain(words);
    Arguments::command().try_get_matches_from(words).map_err(|error| {
        let line = usage_line(&error);
        line.strip_prefix("error: ").unwrap_or(&line).to_owned()
    })?;
    Ok(command.mut_arg(id, |arg| arg.default_values(values)))
}

/// The value as on the command line; a list gives several.
fn texts(value: &DeValue) -> Option<Vec<String>> {
    match value {
        DeValue::String(text) => Some(vec![text.to_string()]),
        DeValue::Integer(number) => Some(vec![number.to_string()]),
        DeValue::Boolean(is_set) => Some(vec![is_set.to_string()]),
        DeValue::Array(items) => {
            let items: Option<Vec<_>> = items.iter().map(|item| texts(item.get_ref())).collect();
            items.map(|items| items.concat())
        }
        DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Table(_) => None,
    }
}
