//! The words of a notification. Webhooks get it as JSON, so the names of the fields never change.

use serde::Serialize;
use uuid::Uuid;

use super::ledger::{Entry, News};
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
    pub health: &'static str,
    pub at_ms: u64,
    #[serde(flatten)]
    pub news: News,
}

impl Message {
    /// Without news, it is a test message. `sender` is the address of a daemon.
    pub fn new(cluster: Uuid, sender: &str, at_ms: u64, severity: Severity, news: News) -> Self {
        let headline = match (news.began.first(), news.ended.first()) {
            (Some(first), _) => what(first),
            (None, Some(first)) => format!("resolved: {}", what(first)),
            (None, None) => "this is a test message".to_owned(),
        };
        let (health, more) =
            (severity.health(), (news.began.len() + news.ended.len()).saturating_sub(1));
        let mut subject = format!("Torus {:.8} is {health}; {headline}", cluster.to_string());
        if more > 0 {
            subject += &format!(" (and {more} more)");
        }
        let text = [
            format!("{subject}\n"),
            list("New", &news.began, |it| it.message.clone()),
            list("Resolved", &news.ended, what),
            list("Still open", &news.open, |it| it.message.clone()),
            format!(
                "\nSent at {} by the peer at {sender}. 'torusctl status' shows how the cluster is now.\n",
                utc(at_ms)
            ),
        ];
        Self { subject, text: text.concat(), cluster, health, at_ms, news }
    }
}

/// What is wrong, without what to do about it.
fn what(entry: &Entry) -> String {
    let start = entry.message.split(": ").next().unwrap_or_default();
    start.replace(char::is_control, " ").chars().take(HEADLINE_MAX).collect()
}

fn list(heading: &str, entries: &[Entry], words: fn(&Entry) -> String) -> String {
    let mut lines: String =
        entries.iter().take(LISTED).map(|it| format!("- {} [{}]\n", words(it), it.code)).collect();
    if entries.len() > LISTED {
        lines += &format!("- {}\n", count(entries.len() - LISTED, "more problem"));
    }
    if lines.is_empty() { lines } else { format!("\n{heading}:\n{lines}") }
}
