//! `torusctl events`: what has happened.

use torus_client::Failure;
use torus_client::advice::failed;
use torus_client::clock::utc;
use torus_client::cluster::Cluster;
use torus_client::records::to_json;
use torus_client::records::users::UserResult;
use torus_client::status::events::{Event, Events};
use torus_metadata::Error;

use crate::ctl::arguments::EventsArguments;
use crate::ctl::polling;
use crate::report::{Report, Tone, table};

pub(super) async fn run(
    cluster: &Cluster,
    options: &EventsArguments,
    json: bool,
) -> Result<Option<Report>, Failure> {
    cluster.check_monitoring().await?;
    let (mut events, meta) = (Events::default(), cluster.meta());
    let mut next = async || {
        let mut found = events.next(&*meta).await?;
        found.retain(|it| Some(it.at_ms) >= options.since && Some(it.severity) >= options.severity);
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
    let row = |it: &Event| {
        let mut row = cells(it);
        row[2] = Tone::from(it.severity).paint(it.severity);
        row
    };
    let text = table(&["TIME", "?KIND", "SEVERITY", "WHAT"], events.iter().map(row));
    Ok(Some(Report::new(text, UserResult::Events { events })))
}
