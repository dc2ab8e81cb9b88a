//! `torusctl events`: what has happened.

use torus_client::Failure;
use torus_client::advice::failed;
use torus_client::clock::{now_ms, utc};
use torus_client::cluster::Cluster;
use torus_client::records::to_json;
use torus_client::records::users::UserResult;
use torus_client::status::events::{Event, Events};
use torus_metadata::Error;

use crate::ctl::arguments::EventsArguments;
use crate::ctl::polling;
use crate::report::{Report, table};

pub(super) async fn run(
    cluster: &Cluster,
    options: &EventsArguments,
    json: bool,
) -> Result<Option<Report>, Failure> {
    cluster.check_monitoring().await?;
    let since_ms =
        options.since.map_or(0, |it| u128::from(now_ms()).saturating_sub(it.as_millis()));
    let (mut events, meta) = (Events::default(), cluster.meta());
    let mut next = async || {
        let mut found = events.next(&*meta).await?;
        found.retain(|event| {
            u128::from(event.at_ms) >= since_ms && Some(event.severity) >= options.severity
        });
        Ok::<_, Error>(found)
    };
    let cells = |it: &Event| {
        vec![utc(it.at_ms), it.kind.clone(), it.severity.to_string(), it.message.clone()]
    };
    if options.follow {
        let line = |it: &Event| {
            if json { format!("{}\n", to_json(it)) } else { cells(it).join("  ") + "\n" }
        };
        let lines = async || Ok(next().await?.iter().map(line).reduce(|all, line| all + &line));
        return polling::print(lines).await.map(|()| None);
    }
    let events = next().await.map_err(|error| failed(&error))?;
    let text = table(&["TIME", "KIND", "SEVERITY", "WHAT"], events.iter().map(cells));
    Ok(Some(Report::new(text, UserResult::Events { events })))
}
