//! The result of a command, as text and as JSON.

use std::fmt::Display;
use std::io::{IsTerminal, stdout};
use std::process::ExitCode;
use std::sync::OnceLock;

use comfy_table::{CellAlignment, ColumnConstraint, Table, Width, presets};
use serde::Serialize;
use serde_json::Value;
use torus_client::Failure;
use torus_client::records::to_json;
use torus_client::status::problems::Severity;
use torus_client::volumes::warning::{Warning, WarningsRecord};
use torus_host::output;

/// The width of the terminal that tables must fit. Scripts get one line for each row.
pub(crate) static COLUMNS: OnceLock<u16> = OnceLock::new();
/// A narrower last column is not wrapped.
const WRAPPED_MIN: u16 = 16;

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
            output::print(&text)?;
        }
        for warning in self.warnings.iter().filter(|_| !json) {
            output::print_error(&format!("Warning: {warning}\n"));
        }
        self.failure.map_or(Ok(ExitCode::from(self.exit_code)), Err)
    }
}

/// Aligns rows under a heading; columns whose heading begins with `>` are numbers.
pub(crate) fn table(heading: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    fitted(heading, &rows.into_iter().collect::<Vec<_>>(), COLUMNS.get().copied())
}

/// A table that is wider than `columns` wraps its last column, or becomes a paragraph for each row.
fn fitted(heading: &[&str], rows: &[Vec<String>], columns: Option<u16>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(heading.iter().map(|h| h.trim_matches('>')));
    table.add_rows(rows);
    for (column, heading) in table.column_iter_mut().zip(heading) {
        column.set_padding((0, 2));
        if heading.starts_with('>') {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    if let (Some(columns), Some((last, others))) =
        (columns, table.column_max_content_widths().split_last())
    {
        let room = others
            .iter()
            .fold(columns, |room, width| room.saturating_sub(*width).saturating_sub(2));
        if room < WRAPPED_MIN.min(*last) && !rows.is_empty() {
            return rows.iter().map(|row| paragraph(heading, row)).collect::<Vec<_>>().join("\n");
        }
        if let Some(column) = table.column_mut(others.len()).filter(|_| room < *last) {
            column.set_constraint(ColumnConstraint::Absolute(Width::Fixed(room + 2)));
        }
    }
    let lines: Vec<String> = table.lines().map(|line| line.trim_end().to_owned()).collect();
    lines.join("\n") + "\n"
}

fn paragraph(heading: &[&str], row: &[String]) -> String {
    let names = heading.iter().map(|name| name.trim_matches('>'));
    let width = names.clone().map(str::len).max().unwrap_or(0);
    let cells = names.zip(row).filter(|(_, cell)| !cell.is_empty());
    cells.map(|(name, cell)| format!("{name:width$}  {cell}\n")).collect()
}

/// Sentences, each on a line of its own.
pub(crate) fn lines(sentences: &[String]) -> String {
    sentences.iter().map(|sentence| format!("{sentence}\n")).collect()
}

/// The cell of a table for a value that may be missing.
pub(crate) fn cell(value: Option<impl Display>, missing: &str) -> String {
    value.map_or_else(|| missing.to_owned(), |value| value.to_string())
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn tables_fit_the_terminal() {
        let rows = [vec!["admin/ann".to_owned(), "create volume disk of 1 GiB".to_owned()]];
        let at = |columns| fitted(&["USER", "CHANGE"], &rows, columns);
        assert_eq!(at(Some(38)), at(None));
        assert_eq!(
            at(Some(30)),
            "USER       CHANGE\nadmin/ann  create volume disk\n           of 1 GiB\n"
        );
        assert_eq!(at(Some(20)), "USER    admin/ann\nCHANGE  create volume disk of 1 GiB\n");
    }

    #[test]
    fn columns_are_as_wide_as_their_content() {
        let rows = [["a", "10", ""], ["long name", "5", "x"]];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        expect![[r#"
            NAME       SIZE  NOTE
            a            10
            long name     5  x
        "#]]
        .assert_eq(&table(&["NAME", ">SIZE", "NOTE"], rows));
    }
}
