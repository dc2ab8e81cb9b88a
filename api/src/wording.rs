//! Rewords an error for callers of the API. Operations and other daemons advise in terms of `torusctl`. Pure.

use crate::operation::Operation;

const PROGRAM: &str = "'torusctl ";
/// The options whose fields have other names.
const RENAMED: [(&str, &str); 5] = [
    ("as", "name"),
    ("bandwidth", "bytes_per_second"),
    ("copies", "replication"),
    ("rate", "bytes_per_second"),
    ("volume", "volumes"),
];

/// Replaces each option that has a field in `own`, and each command that has a route.
pub(crate) fn reword(text: &str, own: &Operation, all: &[Operation]) -> String {
    let has_raw = own.fields().iter().any(|it| it == "raw");
    let text = if has_raw { &text.replace("--format raw", "--raw") } else { text };
    let mut parts = text.split(PROGRAM);
    let mut reworded = with_fields(parts.next().unwrap_or_default(), own);
    for part in parts {
        let (command, rest) = part.split_once('\'').unwrap_or((part, ""));
        reworded += &request(command, all).unwrap_or_else(|| format!("{PROGRAM}{command}'"));
        reworded += &with_fields(rest, own);
    }
    reworded
}

/// The options of other programs are in quotes, and stay.
fn with_fields(text: &str, operation: &Operation) -> String {
    let mut is_quoted = false;
    let reword = |word: &str| {
        let option = word.trim_end_matches(|it: char| it.is_ascii_punctuation());
        let field = field(option, operation).filter(|_| !is_quoted);
        is_quoted = (is_quoted || word.starts_with('\'')) && !word[option.len()..].contains('\'');
        field.map_or_else(|| word.to_owned(), |field| field + &word[option.len()..])
    };
    text.split(' ').map(reword).collect::<Vec<_>>().join(" ")
}

/// The field for an option like `--lock-for`, in backquotes.
fn field(option: &str, operation: &Operation) -> Option<String> {
    let name = option.strip_prefix("--")?.trim_end_matches("-file").replace('-', "_");
    let renamed = RENAMED.iter().find(|it| it.0 == name).map(|it| it.1);
    let is_meant = |it: &String| it.trim_end_matches("_ms") == name || Some(&**it) == renamed;
    operation.fields().into_iter().find(is_meant).map(|it| format!("`{it}`"))
}

/// `None` unless every word has a place in the request.
fn request(command: &str, all: &[Operation]) -> Option<String> {
    let words: Vec<_> = command.split(' ').collect();
    let named = all.iter().flat_map(|it| it.route.commands.iter().map(move |name| (it, name)));
    let named = named.map(|(it, name)| (it, Vec::from_iter(name.split(' '))));
    let fitting = named
        .filter(|(_, name)| words.starts_with(name))
        .filter_map(|(it, name)| Some((name.len(), with_arguments(it, &words[name.len()..])?)));
    fitting.rev().max_by_key(|(length, _)| *length).map(|(_, request)| request)
}

fn with_arguments(operation: &Operation, words: &[&str]) -> Option<String> {
    let first_option = words.iter().position(|it| it.starts_with("--")).unwrap_or(words.len());
    let (names, options) = words.split_at(first_option);
    let mut names = names.iter().flat_map(|name| name.split('@'));
    let segments = operation.route.path.split('/');
    let path: Vec<_> = segments
        .map(|it| if it.starts_with('{') { names.next().unwrap_or(it) } else { it })
        .collect();
    let mut request = format!("'{} {}'", operation.route.method, path.join("/"));
    let mut joint = "with";
    for word in options {
        request += &match word.starts_with("--") {
            true => {
                format!(" {} {}", std::mem::replace(&mut joint, "and"), field(word, operation)?)
            }
            false => format!(" {word}"),
        };
    }
    names.next().is_none().then_some(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations;

    #[track_caller]
    fn check(id: &str, text: &str, expected: &str) {
        let own = operations::named(id).unwrap();
        assert_eq!(reword(text, own, operations::all()), expected);
    }

    #[test]
    fn options_become_fields_of_the_operation() {
        check("delete_volume", "or use --force.", "or use `force`.");
        check("undelete_volume", "choose one with --as", "choose one with `name`");
        check("add_store", "--lock-for, --passphrase-file", "`lock_for_ms`, `passphrase`");
        check(
            "set_volume",
            "start peers with 'torusd --class'",
            "start peers with 'torusd --class'",
        );
        check("set_volume", "it isn't --no-storage", "it isn't --no-storage");
    }

    #[test]
    fn commands_become_requests_if_all_their_words_fit() {
        let cases = [
            ("volume list", "'GET /volumes'"),
            ("volume list --deleted", "'GET /trash'"),
            ("peer remove 3 --force --lose-data", "'DELETE /peers/3' with `force` and `lose_data`"),
            ("volume set db --copies 2", "'PATCH /volumes/db' with `replication` 2"),
            ("snapshot unprotect db@a", "'PATCH /volumes/db/snapshots/a'"),
            ("cluster set balance on", "'torusctl cluster set balance on'"),
            ("disk add", "'torusctl disk add'"),
        ];
        for (command, expected) in cases {
            check("get_status", &format!("see 'torusctl {command}'."), &format!("see {expected}."));
        }
    }
}
