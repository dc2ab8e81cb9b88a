//! The requests of each format.

use std::fmt::Write;

use clap::ValueEnum;
use expect_test::expect_file;
use uuid::Uuid;

use super::*;
use crate::notify::news::News;

/// One problem has become worse, and one has ended.
fn message(text: &str) -> Message {
    let entry = |code: &str, severity, text: &str| {
        Entry::new(code.into(), "3".into(), severity, text.into())
    };
    let damage = entry("data-damaged", Severity::Critical, text);
    let news = News {
        began: vec![Entry { extent: 6, ..damage.clone() }],
        replaced: vec![Entry { extent: 1, ..damage }],
        ended: vec![entry("peer-down", Severity::Warning, "peer 3 is down: start it")],
        open: Vec::new(),
    };
    Message::named(Uuid::from_u128(7), Some("berlin".into()), "a:1", 0, Severity::Critical, news)
}

#[test]
fn each_service_gets_its_format_and_text_stays_text() {
    let message = message("lost: ``` @everyone\n[a](b) \"*\"");
    let mut all = String::new();
    for format in Format::value_variants() {
        for Post { query, content_type, body } in format.posts(&message, Some("KEY")) {
            writeln!(all, "== {format}, {content_type}, {query:?}\n{body}").unwrap();
        }
    }
    expect_file!["requests.txt"].assert_eq(&all);
}

#[test]
fn long_texts_are_cut_to_the_limits() {
    let message = message(&"\u{20ac}".repeat(50_000));
    let body = |format: Format| format.posts(&message, None).remove(0).body;
    let length = |format, field| {
        let body: Value = serde_json::from_str(&body(format)).unwrap();
        body.pointer(field).unwrap().as_str().unwrap().len()
    };
    assert!(body(Format::Ntfy).len() < 4096);
    assert!(body(Format::Teams).len() < 20_000);
    assert!(length(Format::Discord, "/content") <= 2000);
    assert!(length(Format::PagerDuty, "/payload/summary") <= 1024);
}

#[test]
fn a_relapse_does_not_resolve_its_own_alert() {
    let mut message = message("lost");
    message.news.replaced.clone_from(&message.news.began);
    assert!(resolved(&message).eq(&message.news.ended));
}
