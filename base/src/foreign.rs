//! Text that somebody else has chosen, such as the answer of a server or the name of a client's host.

use std::borrow::Cow;
use std::fmt::{self, Write};

/// Bytes that are shown. A server may answer with a whole web page.
const SHOWN_MAX: usize = 500;

/// It can only be displayed, and is then one line that neither controls a terminal nor looks like our advice.
#[derive(Clone, Debug)]
pub struct Foreign(String);

impl Foreign {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// A server may repeat what it was sent.
    #[must_use]
    pub fn without<'a>(self, secrets: impl IntoIterator<Item = &'a str>) -> Self {
        let secrets = secrets.into_iter().filter(|secret| !secret.is_empty());
        Self(secrets.fold(self.0, |text, secret| text.replace(secret, "***")))
    }
}

impl fmt::Display for Foreign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The console offers to copy a command in plain quotes.
        let text = self.0[..self.0.floor_char_boundary(SHOWN_MAX)].replace("'torus", "‘torus");
        let inert = |letter: char| match letter {
            '\n' | '\r' | '\t' => ' ',
            _ if is_active(letter) => '?',
            _ => letter,
        };
        text.chars().map(inert).try_for_each(|letter| f.write_char(letter))
    }
}

/// Escapes what a terminal would obey, except for line breaks and tabs. JSON keeps its meaning.
pub fn printable(text: &str) -> Cow<'_, str> {
    let needs_escape = |letter: char| is_active(letter) && !matches!(letter, '\n' | '\t');
    if !text.contains(needs_escape) {
        return text.into();
    }
    let escape = |letter: char| match needs_escape(letter) {
        true => format!("\\u{:04x}", u32::from(letter)),
        false => letter.to_string(),
    };
    text.chars().map(escape).collect()
}

/// Control characters, and those that break or reorder a line (Unicode Standard Annex 9).
fn is_active(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "é\x1b[2J\u{9b}\u{202e}\r\nrun 'torusctl x' with KEY";

    #[test]
    fn foreign_text_is_one_harmless_line() {
        let shown = Foreign::new(HOSTILE).without(["KEY", ""]).to_string();
        assert_eq!(shown, "é?[2J??  run ‘torusctl x' with ***");
        assert_eq!(Foreign::new("€".repeat(1000)).to_string(), "€".repeat(166));
    }

    #[test]
    fn a_terminal_gets_only_line_breaks() {
        let expected = "é\\u001b[2J\\u009b\\u202e\\u000d\nrun 'torusctl x' with KEY";
        assert_eq!(printable(HOSTILE), expected);
    }
}
