//! Every `--help`, as the page `docs/reference/commands.md`.

use expect_test::expect_file;

use super::GENERATED;
use super::help::{self, Help, Section, one_line};

const INTRODUCTION: &str = "\
# Commands

This page shows what `--help` prints for each program and command. The options that all commands of a program share are
listed once, under the program. See also the [configuration file](configuration.md) and the [JSON output](json.md).
";

#[test]
fn the_help_is_as_the_reference_says() {
    let mut page = format!("{GENERATED}\n\n{INTRODUCTION}\n{}", contents());
    let mut shared = Vec::new();
    for help in help::ALL.iter() {
        let depth = depth(help);
        if depth == 0 {
            shared.clear();
        }
        let heading = "#".repeat(2 + depth.min(2));
        let text: String = help.sections.iter().map(|section| show(section, &shared)).collect();
        page += &format!("\n{heading} {}\n\n```text\n{}\n```\n", help.command, text.trim_end());
        if depth == 0 {
            shared = help.options().collect();
        }
    }
    expect_file!["../../../docs/reference/commands.md"].assert_eq(&page);
}

/// 0 for a program, 1 for its commands, and so on.
fn depth(help: &Help) -> usize {
    help.command.matches(' ').count()
}

/// A list of the programs, with links to their commands.
fn contents() -> String {
    let link = |help: &Help| {
        let name = help.command.rsplit(' ').next().unwrap();
        format!("[{name}](#{})", help.command.replace(' ', "-"))
    };
    let mut list = String::new();
    for program in help::ALL.chunk_by(|_, next| depth(next) > 0) {
        let links: Vec<_> = program.iter().filter(|help| depth(help) == 1).map(link).collect();
        let colon = if links.is_empty() { "" } else { ":\n  " };
        list += &format!("- **{}**{colon}{}\n", link(&program[0]), links.join(",\n  "));
    }
    list
}

/// A section without the options that the program has listed in the same words.
fn show(section: &Section, shared: &[String]) -> String {
    let is_shared = |entry: &[String]| {
        let line = one_line(entry).replace(" (see a summary with '-h')", "");
        shared.contains(&line)
    };
    let own: Vec<_> = section.entries().filter(|entry| !is_shared(entry)).collect();
    if own.is_empty() && !section.lines.is_empty() {
        return String::new();
    }
    let mut lines = own.concat();
    // The empty line before the next section may have gone with the last option.
    if section.lines.last().is_some_and(String::is_empty) && lines.last() != section.lines.last() {
        lines.push(String::new());
    }
    lines.insert(0, section.heading.clone());
    lines.join("\n") + "\n"
}
