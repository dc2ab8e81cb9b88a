//! The keys of `torusd.toml`, as the page `docs/reference/configuration.md`.

use std::ffi::OsString;
use std::fs;

use expect_test::expect_file;
use torus_tests::{binary, run, tool};

use super::{BOUND, GENERATED, help};

const INTRODUCTION: &str = r#"# Configuration of torusd

`torusd` reads `/etc/torus/torusd.toml` if it exists, or the file that `--config` names. The keys are the
[options of `torusd`](commands.md#torusd) without the leading dashes:

```toml
data-dir = "/var/lib/torus"
size = "80%"
join = ["10.0.0.1:40000", "10.0.0.2:40000"]
auto-join = true
```

Values are written as on the command line, in quotes. An option that can be repeated takes a list. The command line
overrides environment variables, and these override the file. An unknown key is an error.

| key | value | default | variable | meaning |
|---|---|---|---|---|
"#;

#[test]
fn the_keys_are_as_the_reference_says() {
    let torusd = help::ALL.iter().find(|help| help.command == "torusd").unwrap();
    let rows: String = torusd.options().filter_map(|option| row(&option)).collect();
    let page = format!("{GENERATED}\n\n{INTRODUCTION}{rows}");
    expect_file!["../../../docs/reference/configuration.md"].assert_eq(&page);
}

/// The row of an option like `--size <SIZE> Space for blocks [env: TORUS_SIZE=]`, if it is a key.
fn row(option: &str) -> Option<String> {
    let (key, rest) = option.split_once("--")?.1.split_once(' ')?;
    if !is_key(key) {
        return None;
    }
    let value = rest.strip_prefix('<').and_then(|rest| rest.split_once("> "));
    let mut meaning = value.map_or(rest, |(_, meaning)| meaning).to_owned();
    let variable = take_note(&mut meaning, "env").unwrap_or_default();
    let variable = variable.trim_end_matches('=');
    let default = take_note(&mut meaning, "default");
    let choices = take_note(&mut meaning, "possible values");
    let (value, default) = match value {
        Some((name, _)) => (choices.unwrap_or(name.to_owned()), default.unwrap_or("–".to_owned())),
        None => ("true, false".to_owned(), "false".to_owned()),
    };
    Some(format!("| `{key}` | {value} | {default} | `{variable}` | {meaning} |\n"))
}

/// Removes a note like `[default: 20GiB]` from the text, and returns its value.
fn take_note(text: &mut String, name: &str) -> Option<String> {
    let (before, rest) = text.split_once(&format!(" [{name}: "))?;
    let (value, after) = rest.split_once(']')?;
    let value = value.to_owned();
    *text = format!("{before}{after}");
    Some(value)
}

/// Whether `torusd` knows the key. No key takes a table, so the daemon never starts: it objects
/// either to the key or to its value.
fn is_key(key: &str) -> bool {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, format!("{key} = {{}}")).unwrap();
    let arguments: [OsString; 4] =
        ["-i".into(), binary("torusd").into(), "--config".into(), file.path().into()];
    let outcome = run(&tool("env"), arguments, BOUND);
    assert_eq!(outcome.code, 2, "{outcome}");
    outcome.stderr.contains("table")
}
