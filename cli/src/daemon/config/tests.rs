//! Tests of the configuration file, and of the one that the package ships.

use expect_test::{Expect, expect};
use torus_client::address::Address;
use torus_client::size::StoreSize;

use super::*;

const SHIPPED: &str = include_str!("../../../../packaging/torusd.toml");

/// Parses a command line together with a configuration file.
fn parse(text: &str, line: &str) -> Result<Arguments, String> {
    let words = std::iter::once("torusd").chain(line.split_whitespace());
    let matches = command(text, None)?.try_get_matches_from(words).unwrap();
    Ok(Arguments::from_arg_matches(&matches).unwrap())
}

fn joined(arguments: &Arguments) -> Vec<&str> {
    arguments.options.join.iter().map(Address::as_str).collect()
}

#[track_caller]
fn check_refused(text: &str, expected: Expect) {
    expected.assert_eq(&parse(text, "").unwrap_err());
}

#[test]
fn the_command_line_overrides_the_file_and_the_file_the_defaults() {
    let text = r#"
        size = "1G"
        zone = "a"
        join = ["node-1", "node-2:1"]
        auto-join = true
    "#;
    let found = parse(text, "--zone b").unwrap();
    assert_eq!(joined(&found), ["node-1:40000", "node-2:1"]);
    let found = found.options;
    assert_eq!(found.size, StoreSize::Bytes(1 << 30));
    assert_eq!(found.zone.as_deref(), Some("b"));
    assert!(found.auto_join);
    assert_eq!(found.data_dir, Path::new("torus-data"));

    assert_eq!(joined(&parse(text, "--join node-3").unwrap()), ["node-3:40000"]);
    let nothing = parse("auto-join = false\njoin = []", "").unwrap().options;
    assert!(!nothing.auto_join && nothing.join.is_empty());
}

#[test]
fn errors_name_the_line_and_the_problem() {
    check_refused(
        "a = 1\nsize = 20GiB",
        expect!["line 2: string values must be quoted, expected literal string"],
    );
    check_refused(
        "\r\nzone = „a b“",
        expect![[r#"line 2: replace the typographic quotes with straight ones: ""#]],
    );
    check_refused("sizes = '20GiB'", expect!["line 1: unknown option sizes; see 'torusd --help'"]);
    check_refused(
        "config = 'other.toml'",
        expect!["line 1: unknown option config; see 'torusd --help'"],
    );
    check_refused(
        "size = '10XB'",
        expect![[
            r#"line 1: invalid value '10XB' for '--size <SIZE>': "10XB" is not a size; write a number with a unit, like 512MiB, 20G or 1.5TiB"#
        ]],
    );
    check_refused(
        "size = ['1GiB', '2GiB']",
        expect!["line 1: the argument '--size <SIZE>' cannot be used multiple times"],
    );
    check_refused(
        "auto-join = 'yes'",
        expect!["line 1: unexpected value 'yes' for '--auto-join' found; no more were expected"],
    );
    check_refused(
        "[storage]\nsize = '1GiB'",
        expect!["line 1: unknown option storage; see 'torusd --help'"],
    );
}

#[test]
fn the_shipped_file_names_every_option_with_its_default() {
    assert!(DeTable::parse(SHIPPED).unwrap().get_ref().is_empty(), "the shipped file sets nothing");
    // "#key = value" is a setting, "# Text" a comment.
    let settings = SHIPPED.lines().filter_map(|line| line.strip_prefix('#'));
    let settings: Vec<_> = settings.filter(|line| !line.starts_with(' ')).collect();
    let settings = settings.join("\n");
    command(&settings, None).expect("every key and value is valid");

    let table = DeTable::parse(&settings).unwrap();
    let value_of = |key| table.get_ref().iter().find(|(name, _)| name.get_ref() == key);
    let command = command("", Some("/var/lib/torus".into())).unwrap();
    let options = command.get_arguments().filter(|option| !option.is_hide_set());
    for option in options.filter(|option| !NOT_IN_FILE.contains(&option.get_long().unwrap())) {
        let key = option.get_long().unwrap();
        let (_, value) =
            value_of(key).unwrap_or_else(|| panic!("packaging/torusd.toml lacks {key}"));
        let defaults = option.get_default_values().iter();
        let defaults: Vec<_> = defaults.map(|text| text.to_string_lossy().into_owned()).collect();
        if !defaults.is_empty() {
            assert_eq!(texts(value.get_ref()).unwrap(), defaults, "the default of {key}");
        }
    }
}
