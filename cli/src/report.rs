//! The result of a command, as text and as JSON.

mod colour;
mod table;

use std::fmt::Display;
use std::io::{IsTerminal, stdout};
use std::process::ExitCode;

use serde::Serialize;
use serde_json::Value;
use torus_client::Failure;
use torus_client::records::to_json;
use torus_client::status::problems::Severity;
use torus_client::volumes::warning::{Warning, WarningsRecord};
use torus_host::output;

pub(crate) use self::colour::Tone;
pub(crate) use self::table::{COLUMNS, table};

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) text: String,
    pub(crate) json: Value,
    /// What the user may want to do next. Only a terminal gets it.
    pub(crate) next_steps: Vec<String>,
    /// For standard error, unless the JSON is printed.
    pub(crate) warnings: Vec<String>,
    /// Whether to print to standard error, because standard output contains data.
    pub(crate) aside: bool,
    pub(crate) exit_code: u8,
    /// Why the command stopped after the part that is reported.
    pub(crate) failure: Option<Failure>,
}

impl Report {
    /// `text` ends with a line break.
    pub(crate) fn new(text: impl Into<String>, record: impl Serialize) -> Self {
        Self {
            text: text.into(),
            json: to_json(record),
            next_steps: Vec::new(),
            warnings: Vec::new(),
            aside: false,
            exit_code: 0,
            failure: None,
        }
    }

    /// Adds warnings that have no code to the text and to the JSON object.
    pub(crate) fn with_warnings_in_text(
        mut self,
        warnings: impl IntoIterator<Item = String>,
    ) -> Self {
        let warnings = Vec::from_iter(warnings);
        if !warnings.is_empty() {
            self.text.extend(warnings.iter().map(|warning| format!("Warning: {warning}\n")));
            self.json["warnings"] = warnings.into();
        }
        self
    }

    /// Passes on the warnings of an operation. Notices describe its result, so they join the text.
    pub(crate) fn with_warnings(mut self, warnings: Vec<Warning>) -> Self {
        for warning in &warnings {
            match warning.severity {
                Severity::Notice => self.text += &format!("{}\n", warning.sentence()),
                Severity::Warning | Severity::Critical => self.warnings.push(warning.text.clone()),
            }
        }
        self.with_recorded_warnings(warnings)
    }

    /// Adds warnings only to the JSON object.
    pub(crate) fn with_recorded_warnings(mut self, warnings: Vec<Warning>) -> Self {
        if let Value::Object(fields) = to_json(WarningsRecord::from(warnings)) {
            fields.into_iter().for_each(|(name, value)| self.json[name] = value);
        }
        self
    }

    /// Says in the JSON object whether the command has changed anything.
    pub(crate) fn with_changed(mut self, has_changed: bool) -> Self {
        self.json["changed"] = has_changed.into();
        self
    }

    /// Names the `torusctl` command that undoes the change.
    pub(crate) fn with_undo(mut self, arguments: impl Display) -> Self {
        let command = format!("torusctl {arguments}");
        self.text += &format!("To undo: {command}\n");
        self.json["undo"] = command.into();
        self
    }

    pub(crate) fn with_next_step(mut self, step: impl Into<String>) -> Self {
        self.next_steps.push(step.into());
        self
    }

    pub(crate) fn print(self, json: bool) -> Result<ExitCode, Failure> {
        let text = if json {
            format!("{:#}\n", self.json)
        } else if stdout().is_terminal() {
            self.next_steps.iter().fold(self.text, |text, step| format!("{text}Next: {step}\n"))
        } else {
            self.text
        };
        if self.aside {
            output::print_error(&text);
        } else {
            colour::print(&text)?;
        }
        for warning in self.warnings.iter().filter(|_| !json) {
            output::print_error(&format!("Warning: {warning}\n"));
        }
        self.failure.map_or(Ok(ExitCode::from(self.exit_code)), Err)
    }
}

/// Sentences, each on a line of its own.
pub(crate) fn lines(sentences: &[String]) -> String {
    sentences.iter().map(|sentence| format!("{sentence}\n")).collect()
}

/// The cell of a table for a value that may be missing.
pub(crate) fn cell(value: Option<impl Display>, missing: &str) -> String {
    value.map_or_else(|| missing.to_owned(), |value| value.to_string())
}
