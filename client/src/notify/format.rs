//! The requests that a message becomes for each service. Pure.
//!
//! Problems quote names, paths and the output of programs. So their text goes only where no markup is interpreted, and never
//! into a header.

use minicbor::{Decode, Encode};
use serde_json::{Value, json};

use super::message::{Message, what};
use super::news::Entry;
use crate::clock::utc;
use crate::status::problem::Severity;

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, clap::ValueEnum, strum::Display,
)]
#[cbor(index_only)]
#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lower")]
#[strum(serialize_all = "lowercase")]
pub(super) enum Format {
    #[default]
    #[n(0)]
    Json,
    #[n(1)]
    Alertmanager,
    #[n(2)]
    Ntfy,
    #[n(3)]
    Gotify,
    #[n(4)]
    Discord,
    #[n(5)]
    Teams,
    #[n(6)]
    PagerDuty,
}

/// A POST to the address of a webhook.
pub(super) struct Post {
    /// Added to the address.
    pub(super) query: Vec<(&'static str, String)>,
    pub(super) content_type: &'static str,
    pub(super) body: String,
}

impl From<Value> for Post {
    fn from(body: Value) -> Self {
        Self { query: Vec::new(), content_type: "application/json", body: body.to_string() }
    }
}

impl Format {
    pub(super) fn posts(self, message: &Message, routing_key: Option<&str>) -> Vec<Post> {
        match self {
            Self::Json => vec![plain_json(message)],
            Self::Alertmanager => vec![alertmanager(message)],
            Self::Ntfy => vec![ntfy(message)],
            Self::Gotify => vec![gotify(message)],
            Self::Discord => vec![discord(message)],
            Self::Teams => vec![teams(message)],
            Self::PagerDuty => pagerduty(message, routing_key),
        }
    }
}

/// Slack and Mattermost show `text` as markup. Links and mentions of Slack begin with `<` ("Formatting message text" in its
/// API documentation), and Mattermost has those of Markdown, and `@NAME`.
fn plain_json(message: &Message) -> Post {
    let mut body = json!(message);
    body["text"] =
        message.text.replace('<', "&lt;").replace("](", "] (").replace(" @", " @\u{200b}").into();
    body.into()
}

/// Source: `docs/alerts_api.md` of prometheus/alertmanager. Labels identify an alert, and it expires unless it is repeated.
fn alertmanager(message: &Message) -> Post {
    let alert = |entry: &Entry| {
        json!({
            "labels": {
                "alertname": format!("torus-{}", entry.code),
                "cluster": entry.cluster.clone().unwrap_or_else(|| source(message)),
                "subject": entry.subject,
                "severity": service_severity(entry),
                "extent": entry.extent.to_string(),
            },
            "annotations": { "summary": what(entry), "description": entry.message },
        })
    };
    let mut alerts: Vec<_> = raised(message).iter().chain(&message.news.open).map(alert).collect();
    for mut alert in resolved(message).map(alert) {
        alert["endsAt"] = utc(message.at_ms).into();
        alerts.push(alert);
    }
    Value::Array(alerts).into()
}

/// Source: <https://docs.ntfy.sh/publish/>. A body of 4,096 bytes would become an attachment.
fn ntfy(message: &Message) -> Post {
    let priority = match urgency(message) {
        Severity::Notice => "3",
        Severity::Warning => "4",
        Severity::Critical => "5",
    };
    Post {
        query: vec![("title", message.subject.clone()), ("priority", priority.to_owned())],
        content_type: "text/plain; charset=utf-8",
        body: clip(details(message), 4000),
    }
}

/// Sources: `model/message.go` of gotify/server, and `docs/msgextras.md` of gotify/website.
fn gotify(message: &Message) -> Post {
    let priority = match urgency(message) {
        Severity::Notice => 2,
        Severity::Warning => 5,
        Severity::Critical => 8,
    };
    Post::from(json!({
        "title": message.subject,
        "message": details(message),
        "priority": priority,
        "extras": { "client::display": { "contentType": "text/plain" } },
    }))
}

/// Source: "Execute Webhook" in discord/discord-api-docs. The content has up to 2,000 characters. Without `wait`, a message
/// that is dropped causes no error.
fn discord(message: &Message) -> Post {
    // Only a backtick could end the code block.
    let content = format!("```\n{}\n```", clip(&message.text.replace('`', "'"), 1990));
    let body = json!({ "content": content, "allowed_mentions": { "parse": [] } });
    Post { query: vec![("wait", "true".to_owned())], ..body.into() }
}

/// Sources: "Create and send messages" in MicrosoftDocs/msteams-docs, and the schema of `TextRun` in microsoft/AdaptiveCards.
/// Unlike a `TextBlock`, that has no Markdown.
fn teams(message: &Message) -> Post {
    let paragraph = |text: &str, weight: &str| {
        let run = json!({ "type": "TextRun", "text": text, "weight": weight });
        json!({ "type": "RichTextBlock", "inlines": [run] })
    };
    let details = clip(details(message), 8000);
    let mut body = vec![paragraph(&message.subject, "bolder")];
    body.extend(
        details.lines().filter(|line| !line.is_empty()).map(|line| paragraph(line, "default")),
    );
    Post::from(json!({
        "type": "message",
        "attachments": [{
            "contentType": "application/vnd.microsoft.card.adaptive",
            "contentUrl": null,
            "content": {
                "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
                "type": "AdaptiveCard",
                "version": "1.2",
                "body": body,
            },
        }],
    }))
}

/// Source: "Send an Alert Event" (Events API v2) in PagerDuty/developer-docs. A key has up to 255 characters, and a summary 1,024.
fn pagerduty(message: &Message, routing_key: Option<&str>) -> Vec<Post> {
    let event = |action: &str, entry: &Entry| {
        let Entry { code, subject, extent, .. } = entry;
        let subject = crc32fast::hash(subject.as_bytes());
        let key = format!("{}/{code}/{subject:08x}/{}/{extent}", message.cluster, entry.severity());
        json!({ "routing_key": routing_key, "event_action": action, "dedup_key": key })
    };
    let trigger = |entry: Entry| {
        let mut event = event("trigger", &entry);
        event["payload"] = json!({
            "summary": clip(&format!("Torus {}: {}", source(message), entry.message), 1024),
            "source": source(message),
            "severity": service_severity(&entry),
            "timestamp": utc(message.at_ms),
            "class": entry.code,
        });
        event
    };
    let resolutions = resolved(message).map(|entry| event("resolve", entry));
    raised(message).into_iter().map(trigger).chain(resolutions).map(Post::from).collect()
}

/// The new alerts. A problem that has become worse is one, as a service notifies nobody of changes to an alert that it has.
fn raised(message: &Message) -> Vec<Entry> {
    match message.news.is_test() {
        true => vec![Entry::of_test(message.at_ms)],
        false => message.news.began.clone(),
    }
}

/// The alerts that are over, or that others have replaced.
fn resolved(Message { news, .. }: &Message) -> impl Iterator<Item = &Entry> {
    // After a relapse, the new alert can be the same as the old one.
    let is_raised = |told: &Entry| news.began.iter().any(|new| new.is_alert(told));
    news.ended.iter().chain(news.replaced.iter().filter(move |told| !is_raised(told)))
}

fn source(message: &Message) -> String {
    message.cluster_name.clone().unwrap_or_else(|| message.cluster.to_string())
}

fn service_severity(entry: &Entry) -> String {
    if entry.is_notice { "info".to_owned() } else { entry.severity().to_string() }
}

/// The end of a problem is not urgent.
fn urgency(message: &Message) -> Severity {
    message.news.began.iter().map(Entry::severity).max().unwrap_or(Severity::Notice)
}

/// The text without the subject.
fn details(message: &Message) -> &str {
    message.text.trim_start_matches(&message.subject).trim()
}

fn clip(text: &str, bytes_max: usize) -> String {
    const MORE: &str = "...";
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    let end = (0..=bytes_max - MORE.len()).rfind(|end| text.is_char_boundary(*end));
    format!("{}{MORE}", &text[..end.unwrap_or_default()])
}

#[cfg(test)]
mod tests;
