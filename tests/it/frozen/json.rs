//! The fields of all JSON output, as the page `docs/reference/json.md`.

mod scenarios;
mod shape;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::thread;

use expect_test::expect_file;
use serde_json::Value;

use self::shape::Shapes;
use super::GENERATED;
use super::help::{self, Help};

const INTRODUCTION: &str = "\
# JSON output

With `--json`, a [command](commands.md) prints one JSON value. Later versions may add fields, but do not remove one or
change its meaning. A command that fails prints an [object with a `code`](errors.md) to standard error. An export to
standard output prints its result there too.

Some fields appear too rarely for the tables below. `watch` adds `volume.changed`, \
the names of the fields that have changed,
and prints lines with only `compacted` or `interrupted`. \
Each of the `lost_blocks` of `scrub` has `volume`, `block` and `offset`.

In the tables, `a.b` is the field `b` of the object `a`, `a[]` is an element of the array `a`, and `a.*` is any field of
`a`. An *optional* field is left out in some answers. Sizes are in bytes, and names that end in `_ms` are durations in
milliseconds, or points in time in milliseconds since 1970. Some commands add `warnings`, a list of strings, when there
is something to warn about. Changes of volumes then also add [`warning_details`](warnings.md).

Some commands take several names or a pattern, and describe one volume or snapshot. They print the object that is shown
here if they get one plain name, and otherwise a list of such objects in [`results`](#several-names).
";

/// Commands that accept `--json` and have no table, and why.
const NOT_LISTED: &[(&str, &str)] = &[
    ("torusblk list", "Its output depends on the NBD devices of the host."),
    ("torusctl backup offline serve", "It serves until it is stopped, and prints no JSON."),
    ("torusctl disk add", NEEDS_SYSTEMD),
    ("torusctl disk list", NEEDS_SYSTEMD),
    ("torusctl disk remove", NEEDS_SYSTEMD),
    ("torusctl disk replace", NEEDS_SYSTEMD),
    ("torusctl host init", NEEDS_SYSTEMD),
    ("torusctl host join", NEEDS_SYSTEMD),
    ("torusctl host leave", NEEDS_SYSTEMD),
    ("torusctl kubernetes claims", "It prints a list of Kubernetes objects."),
    ("torusctl top", "It is interactive and prints no JSON; use `torusctl iostat`."),
    (
        "torusctl volume cut-log",
        "It needs a damaged log. Its fields are those of `volume acknowledge-loss`.",
    ),
];
const NEEDS_SYSTEMD: &str = "Its output depends on the systemd services of the host.";

/// The answers that the scenarios have collected, by the heading of their table.
#[derive(Default)]
struct Answers(Mutex<BTreeMap<String, Vec<Value>>>);

impl Answers {
    fn add(&self, heading: &str, answer: &Value) {
        self.0.lock().unwrap().entry(heading.to_owned()).or_default().push(answer.clone());
    }
}

#[test]
fn the_json_fields_are_as_the_reference_says() {
    let answers = Answers::default();
    thread::scope(|scope| {
        for scenario in &scenarios::ALL {
            scope.spawn(|| scenario(&answers));
        }
    });
    let answers = answers.0.into_inner().unwrap();

    for command in commands() {
        let is_excused = NOT_LISTED.iter().any(|(name, _)| *name == command);
        let is_covered = answers.contains_key(command);
        assert!(is_covered != is_excused, "{command} must be in a scenario, or else in NOT_LISTED");
    }

    let mut shapes = Shapes::default();
    for (heading, values) in &answers {
        for value in values {
            shapes.add(heading, value);
        }
    }
    let (commands, others): (Vec<_>, Vec<_>) =
        answers.keys().map(String::as_str).partition(|heading| heading.starts_with("torus"));
    let parts =
        [("Commands", commands), ("Shared objects", shape::shared()), ("Other output", others)];
    let mut page = format!("{GENERATED}\n\n{INTRODUCTION}");
    for (part, headings) in parts {
        page += &format!("\n## {part}\n");
        for heading in headings {
            page += &format!("\n### {heading}\n\n{}", shapes.table(heading));
        }
    }
    page += "\n## Commands that are not listed\n\n| command | reason |\n|---|---|\n";
    for (command, reason) in NOT_LISTED {
        page += &format!("| `{command}` | {reason} |\n");
    }
    expect_file!["../../../docs/reference/json.md"].assert_eq(&page);
}

/// All commands that accept `--json`.
fn commands() -> impl Iterator<Item = &'static str> {
    let has_json = |help: &&Help| help.options().any(|option| option.starts_with("--json "));
    let leaves = help::ALL.iter().filter(|help| !help.has_commands());
    leaves.filter(has_json).map(|help| help.command.as_str())
}
