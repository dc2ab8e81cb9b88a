//! The words of a notification. Webhooks get it as JSON, so the names of the fields never change.

use serde::Serialize;
use uuid::Uuid;

use super::news::{Entry, News};
use crate::clock::utc;
use crate::status::problem::Severity;
use crate::text::count;

/// The most problems in each list of the text.
const LISTED: usize = 20;
/// The most characters of a problem in the subject.
const HEADLINE_MAX: usize = 100;

#[derive(Debug, Serialize)]
pub struct Message {
    pub subject: String,
    /// The whole message. Incoming webhooks of Slack and Mattermost show a field of this name.
    pub text: String,
    pub cluster: Uuid,
    pub cluster_name: Option<String>,
    pub health: &'static str,
    pub at_ms: u64,
    #[serde(flatten)]
    pub news: News,
}

impl Message {
    /// Without news, it is a test message. `sender` is the address of a daemon.
    pub fn new(cluster: Uuid, sender: &str, at_ms: u64, severity: Severity, news: News) -> Self {
        Self::named(cluster, None, sender, at_ms, severity, news)
    }

    /// The same for a cluster that may have a name.
    pub fn named(
        cluster: Uuid,
        cluster_name: Option<String>,
        sender: &str,
        at_ms: u64,
        severity: Severity,
        news: News,
    ) -> Self {
        let health = severity.health();
        let name = cluster_name.clone().unwrap_or_else(|| format!("{:.8}", cluster.to_string()));
        // One full or damaged volume is critical, but the cluster still serves the others.
        let state = if severity == Severity::Critical { "in a critical state" } else { health };
        let subject = format!("Torus {name} is {state}; {}", news.headline());
        let is_worse = |entry: &Entry| news.replaced.iter().any(|told| told.key() == entry.key());
        let (worse, new): (Vec<_>, Vec<_>) = news.began.iter().cloned().partition(is_worse);
        let text = [
            format!("{subject}\n"),
            list("New", &new, |it| it.message.clone()),
            list("Worse", &worse, |it| it.message.clone()),
            list("Resolved", &news.ended, what),
            list("Still open", &news.open, |it| it.message.clone()),
            format!(
                "\nSent at {} by the daemon at {sender}. 'torusctl status' shows how the cluster is now.\n",
                utc(at_ms)
            ),
        ];
        Self { subject, text: text.concat(), cluster, cluster_name, health, at_ms, news }
    }
}

impl News {
    pub fn headline(&self) -> String {
        let first = match (self.began.first(), self.ended.first(), self.open.first()) {
            (Some(first), ..) => what(first),
            (_, Some(first), _) => format!("resolved: {}", what(first)),
            (.., Some(first)) => format!("still open: {}", what(first)),
            _ => "this is a test message".to_owned(),
        };
        match self.changes() {
            0 | 1 => first,
            all => format!("{first} (and {} more)", all - 1),
        }
    }
}

/// What is wrong, without what to do about it.
pub(super) fn what(entry: &Entry) -> String {
    let start = entry.message.split(": ").next().unwrap_or_default();
    let start = start.replace(char::is_control, " ");
    let Some((end, _)) = start.char_indices().nth(HEADLINE_MAX) else { return start };
    format!("{}...", &start[..start[..end].rfind(' ').unwrap_or(end)])
}

fn list(heading: &str, entries: &[Entry], words: fn(&Entry) -> String) -> String {
    let mut lines: String = entries
        .iter()
        .take(LISTED)
        .map(|it| format!("- {} [{}]\n", words(it).replace(char::is_control, " "), it.code))
        .collect();
    if entries.len() > LISTED {
        lines += &format!("- {}\n", count(entries.len() - LISTED, "more problem"));
    }
    if lines.is_empty() { lines } else { format!("\n{heading}:\n{lines}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_headline_ends_after_a_word() {
        let entry =
            Entry::new(String::new(), String::new(), Severity::Warning, "größer ".repeat(20));
        assert_eq!(what(&entry), ["größer"; 14].join(" ") + "...");
    }
}
