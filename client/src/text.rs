//! Numbers in sentences.

use std::fmt::Display;

/// `1 peer`, `2 peers`, `3 copies`.
pub fn count(number: impl Display + PartialEq + From<u8>, noun: &str) -> String {
    match noun.strip_suffix('y').filter(|stem| !stem.ends_with('a')) {
        _ if number == 1.into() => format!("1 {noun}"),
        Some(stem) => format!("{number} {stem}ies"),
        None => format!("{number} {noun}s"),
    }
}

/// `what of whole` in percent; 0 of nothing.
#[expect(clippy::cast_precision_loss, reason = "a percentage for people")]
pub fn percent(what: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { what as f64 / whole as f64 * 100.0 }
}

/// `none can fail safely`, `2 can fail safely`, `1 host can fail safely`
pub fn may_fail(spare: usize, noun: Option<&str>) -> String {
    match (spare, noun) {
        (0, None) => "none can fail safely".to_owned(),
        (0, Some(noun)) => format!("no {noun} can fail safely"),
        (_, None) => format!("{spare} can fail safely"),
        (_, Some(noun)) => format!("{} can fail safely", count(spare, noun)),
    }
}

/// The class of a layout after some `words`; nothing if it has none.
pub fn of_class(words: &str, layout: &torus_blockstore::Layout) -> String {
    layout.class.as_ref().map(|class| format!("{words}{class}")).unwrap_or_default()
}

/// ` on host 10.0.0.4`, if the only copy must be there.
pub(crate) fn on_host(layout: &torus_blockstore::Layout) -> String {
    layout.only_host().map(|host| format!(" on host {host}")).unwrap_or_default()
}

/// `db, web and 7 more`
pub fn some_names<'a>(mut names: impl Iterator<Item = &'a str>) -> String {
    const NAMES_MAX: usize = 5;
    let first: Vec<&str> = names.by_ref().take(NAMES_MAX).collect();
    match names.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// A key that puts `node2` before `node10`.
pub(crate) fn natural_order(text: &str) -> Vec<(usize, &[u8])> {
    let runs = text.as_bytes().chunk_by(|one, next| one.is_ascii_digit() && next.is_ascii_digit());
    runs.map(|run| (run.len(), run)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_names_are_sorted_by_their_value() {
        let mut names = ["node10", "node2", "10.0.0.11", "10.0.0.9", "db"];
        names.sort_by_key(|name| natural_order(name));
        assert_eq!(names, ["db", "node2", "node10", "10.0.0.9", "10.0.0.11"]);
    }

    #[test]
    fn nouns_are_counted() {
        assert_eq!([1_u64, 2].map(|number| count(number, "copy")), ["1 copy", "2 copies"]);
        assert_eq!((percent(1, 4), percent(0, 0)), (25.0, 0.0));
    }
}
