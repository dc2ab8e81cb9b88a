//! `torusctl notify`.

use std::time::Duration;

use serde::Serialize;
use torus_client::Failure;
use torus_client::clock::{span, utc};
use torus_client::cluster::Cluster;
use torus_client::notify::{self, Channel, ReceiverRecord};

use crate::ctl::arguments::NotifyCommand;
use crate::report::{Report, cell, table};

#[derive(Serialize)]
#[serde(untagged)]
enum NotifyResult<'a> {
    Receivers { receivers: Vec<ReceiverRecord> },
    Done { name: &'a str },
}

pub(super) async fn run(cluster: &Cluster, command: &NotifyCommand) -> Result<Report, Failure> {
    match command {
        NotifyCommand::Add { name, channel, after, no_test, existing } => {
            existing.accept(add(cluster, name, &channel.read()?, *after, !no_test).await)
        }
        NotifyCommand::List => list(cluster).await,
        NotifyCommand::Test { name, from } => {
            let sender = notify::test(cluster, name, from.as_ref()).await?;
            Ok(Report::new(
                format!("The daemon at {sender} has sent a test message to {name}.\n"),
                NotifyResult::Done { name },
            ))
        }
        NotifyCommand::Remove { name, missing } => missing.accept(remove(cluster, name).await),
    }
}

async fn remove(cluster: &Cluster, name: &str) -> Result<Report, Failure> {
    let alerts = notify::find(cluster, name).await?.value.ledger.alerts();
    notify::remove(cluster, name).await?;
    let mut text = format!("Removed receiver {name}.\n");
    if alerts > 0 {
        let alerts = torus_client::text::count(alerts, "alert");
        text += &format!("It may have {alerts} open, which you now have to resolve by hand.\n");
    }
    Ok(Report::new(text, NotifyResult::Done { name }))
}

async fn add(
    cluster: &Cluster,
    name: &str,
    channel: &Channel,
    after: Duration,
    tests: bool,
) -> Result<Report, Failure> {
    notify::add(cluster, name, channel, after).await?;
    if tests {
        notify::test_new(cluster, name).await?;
    }
    let tested = if tests { " A test message was sent." } else { "" };
    Ok(Report::new(
        format!("Added receiver {name}: {channel}.{tested}\n"),
        NotifyResult::Done { name },
    ))
}

async fn list(cluster: &Cluster) -> Result<Report, Failure> {
    let receivers: Vec<_> = notify::list(cluster).await?.iter().map(notify::record).collect();
    let row = |it: &ReceiverRecord| {
        vec![
            it.name.clone(),
            it.channel.clone(),
            span(it.after_ms),
            cell(it.delivered_ms.map(utc), "never"),
            cell(it.error.as_ref(), "-"),
        ]
    };
    let text = match receivers.is_empty() {
        true => "Nobody is told of problems; see 'torusctl notify --help'.\n".to_owned(),
        false => table(
            &["NAME", "CHANNEL", "?AFTER", "?LAST DELIVERED", "ERROR"],
            receivers.iter().map(row),
        ),
    };
    Ok(Report::new(text, NotifyResult::Receivers { receivers }))
}
