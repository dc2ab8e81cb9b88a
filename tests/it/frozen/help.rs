//! Finds all commands of the programs, and splits their `--help` into its parts.

use std::ffi::OsString;
use std::sync::LazyLock;

use torus_tests::{binary, run, tool};

use super::BOUND;

const PROGRAMS: [&str; 4] = ["torusd", "torusctl", "torusblk", "torus-csi"];

/// All programs, each followed by its commands in alphabetical order.
pub(super) static ALL: LazyLock<Vec<Help>> =
    LazyLock::new(|| PROGRAMS.into_iter().flat_map(walk).collect());

/// The help of a program or a command.
pub(super) struct Help {
    /// Such as `torusctl volume create`.
    pub(super) command: String,
    pub(super) sections: Vec<Section>,
}

/// A line that is not indented, and the indented or empty lines below it.
pub(super) struct Section {
    pub(super) heading: String,
    pub(super) lines: Vec<String>,
}

impl Help {
    fn of(command: &str) -> Self {
        // Without variables and without a terminal, the help is the same everywhere: it is 100
        // columns wide, and shows no values of variables.
        let mut words = command.split(' ');
        let program = binary(words.next().unwrap());
        let mut arguments = vec![OsString::from("-i"), program.into()];
        arguments.extend(words.chain(["--help"]).map(OsString::from));
        let text = run(&tool("env"), arguments, BOUND).success().stdout;

        let mut sections: Vec<Section> = Vec::new();
        for line in text.lines().map(str::trim_end) {
            if line.is_empty() || line.starts_with(' ') {
                sections.last_mut().expect("a summary comes first").lines.push(line.to_owned());
            } else {
                sections.push(Section { heading: line.to_owned(), lines: Vec::new() });
            }
        }
        Self { command: command.to_owned(), sections }
    }

    pub(super) fn has_commands(&self) -> bool {
        let usage = self.sections.iter().find(|section| section.heading.starts_with("Usage:"));
        let usage = &usage.expect("a line of usage").heading;
        usage.ends_with("<COMMAND>") || usage.ends_with("[COMMAND]")
    }

    /// The names of its commands, under whichever headings they are listed.
    fn commands(&self) -> Vec<&str> {
        const OTHER_LISTS: [&str; 3] = ["Options", "Arguments", "Examples"];
        if !self.has_commands() {
            return Vec::new();
        }
        let is_other = |section: &Section| {
            OTHER_LISTS.iter().any(|heading| section.heading.starts_with(heading))
        };
        let lists = self.sections.iter().filter(|section| !is_other(section));
        let mut names: Vec<_> = lists
            .flat_map(|section| &section.lines)
            .filter_map(|line| Some(line.strip_prefix("  ")?.split_once("  ")?.0))
            .filter(|name| !name.is_empty() && !name.contains(' ') && *name != "help")
            .collect();
        assert!(!names.is_empty(), "the help of {} lists no commands", self.command);
        // The help has one line for both.
        names.extend(names.contains(&"credentials").then_some("client"));
        names.sort_unstable();
        names
    }

    /// Each of its options in one line, like `--size <SIZE> Space for blocks`.
    pub(super) fn options(&self) -> impl Iterator<Item = String> {
        let lists = self.sections.iter().filter(|section| section.heading.starts_with("Options"));
        lists.flat_map(Section::entries).map(one_line)
    }
}

impl Section {
    /// Its lines, split where an option begins.
    pub(super) fn entries(&self) -> impl Iterator<Item = &[String]> {
        self.lines.chunk_by(|_, next| !next.starts_with("  -") && !next.starts_with("      --"))
    }
}

/// Joins wrapped lines, with one space between words.
pub(super) fn one_line(lines: &[String]) -> String {
    lines.iter().flat_map(|line| line.split_whitespace()).collect::<Vec<_>>().join(" ")
}

fn walk(command: &str) -> Vec<Help> {
    let help = Help::of(command);
    let names = help.commands().into_iter();
    let mut all: Vec<_> = names.flat_map(|name| walk(&format!("{command} {name}"))).collect();
    all.insert(0, help);
    all
}
