//! No line of Rust code is wider than 120 columns.
//!
//! rustfmt leaves a whole statement as it is if one of its strings does not fit. A `\` at the end
//! of a line breaks a string without changing it. That is not possible in raw strings, and
//! `UPDATE_EXPECT` would undo it in snapshots, so those are exempt, like comments.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use proc_macro2::{Span, TokenStream, TokenTree};

use super::{assert_none, sources};

const COLUMNS_MAX: usize = 120;

/// The numbers of the lines with code, and of those that may have any width.
#[derive(Default)]
struct Lines {
    code: BTreeSet<usize>,
    exempt: BTreeSet<usize>,
}

fn numbers(span: Span) -> RangeInclusive<usize> {
    span.start().line..=span.end().line
}

impl Lines {
    fn add(&mut self, tokens: TokenStream) {
        let tokens = Vec::from_iter(tokens);
        for (at, token) in tokens.iter().enumerate() {
            let is_snapshot = matches!(
                &tokens[..at],
                [.., TokenTree::Ident(name), TokenTree::Punct(_)] if name == "expect"
            );
            match token {
                TokenTree::Group(_) if is_snapshot => self.exempt.extend(numbers(token.span())),
                TokenTree::Group(group) => self.add(group.stream()),
                TokenTree::Literal(text)
                    if text.to_string().trim_start_matches('b').starts_with('r') =>
                {
                    self.exempt.extend(numbers(token.span()));
                }
                _ => self.code.extend(numbers(token.span())),
            }
        }
    }
}

/// The numbers of the lines that are too wide.
fn too_wide(text: &str) -> Vec<usize> {
    let mut lines = Lines::default();
    lines.add(text.parse().expect("Rust"));
    let is_wide = |(number, line): &(usize, &str)| {
        // Doc comments have tokens too.
        let is_code = lines.code.contains(number) && !line.trim_start().starts_with("//");
        is_code && !lines.exempt.contains(number) && line.chars().count() > COLUMNS_MAX
    };
    (1..).zip(text.lines()).filter(is_wide).map(|(number, _)| number).collect()
}

#[test]
fn no_line_of_code_is_too_wide_to_read() {
    let mut found = Vec::new();
    for (path, text) in sources() {
        found.extend(too_wide(&text).iter().map(|number| format!("{}:{number}", path.display())));
    }
    assert_none(&found, "code of more than 120 columns; break long strings with a `\\`:");
}

#[test]
fn only_what_can_be_broken_is_too_wide() {
    let text = r##"f("LONG");
        f("a \
           LONG");
        json!({ LONG: 1 });
        /// LONG
        f(r#"LONG"#);
        expect!["LONG"].assert_eq(text);
        f("short");"##;
    assert_eq!(too_wide(&text.replace("LONG", &"x".repeat(COLUMNS_MAX))), [1, 3, 4]);
    assert_eq!([120, 121].map(|width| too_wide(&"x".repeat(width)).len()), [0, 1]);
}
