//! `torusctl volume bisect`.

use std::io::stderr;
use std::process::Stdio;

use serde::Serialize;
use tokio::process::Command;
use torus_client::clock::{Second, utc};
use torus_client::cluster::Cluster;
use torus_client::name::SnapshotName;
use torus_client::text::count;
use torus_client::volumes::history::bisection::{Bisection, Verdict};
use torus_client::volumes::opening::{interrupted, options};
use torus_client::{Code, Failure};
use torus_frontend::trial::Trial;
use torus_host::{interrupt, output};

use crate::ctl::arguments::Bisect;
use crate::report::Report;

#[derive(Serialize)]
struct Found {
    last_good_ms: u64,
    last_good: String,
    /// Null if the command has never failed.
    first_bad_ms: Option<u64>,
    tries: u32,
}

pub(super) async fn run(cluster: &Cluster, arguments: &Bisect) -> Result<Report, Failure> {
    let mut volumes = Vec::new();
    for name in &arguments.names {
        volumes.push(cluster.volume(name).await?);
    }
    let last = arguments.to.map_or(Second::now(), |it| it.min(Second::now()));
    let mut search = Bisection::new(&volumes, arguments.from.unwrap_or(Second(0))..=last)?;
    let (connection, stop, folder) =
        (cluster.connect_for_blocks().await?, interrupt::token()?, tempfile::tempdir()?);
    while let Some(second) = search.middle() {
        let names = Vec::from_iter(
            volumes
                .iter()
                .map(|it| SnapshotName { volume: it.name.clone(), snapshot: utc(second.ms()) }),
        );
        let socket = (!arguments.attach).then(|| folder.path().join(second.0.to_string()));
        let trial =
            Trial::begin(&connection.services, options(), &names, socket.as_deref()).await?;
        let verdict =
            stop.run_until_cancelled(test(&arguments.good, &trial.addresses, second)).await;
        let ended = trial.end().await;
        let verdict = verdict.ok_or_else(interrupted)??;
        ended?;
        search.record(second, verdict);
        output::print_error(&format!(
            "{second}: {verdict}; {} left to search\n",
            count(search.left(), "second")
        ));
    }
    let mut report = report(&search, &volumes[0].name)?;
    let rewinds =
        volumes.iter().flat_map(|it| it.points()).filter_map(|it| it.point()?.until).map(Second);
    let warning = |at| {
        format!(
            "a volume was rewound after {at}, so the damage may have come and gone; search before that with --to."
        )
    };
    report
        .warnings
        .extend(rewinds.filter(|it| arguments.from <= Some(*it) && *it < last).max().map(warning));
    Ok(report)
}

/// The exit codes are those of `git bisect run` (git-bisect(1)), but 126 and 127 say that the shell cannot run the command.
async fn test(command: &str, views: &[String], second: Second) -> Result<Verdict, Failure> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command, "sh"]).args(views).env("TORUS_SECOND", second.0.to_string());
    let status = shell.stdin(Stdio::null()).stdout(stderr()).kill_on_drop(true).status().await?;
    match status.code() {
        Some(0) => Ok(Verdict::Good),
        Some(1..125) => Ok(Verdict::Bad),
        Some(125) => Ok(Verdict::Skipped),
        _ => Err(Failure::failed(format!("the command has ended with {status} at {second}"))
            .with_hint(
                "it must exit with 0 for good, with 1 to 124 for bad, or with 125 to skip a second",
            )),
    }
}

fn report(
    Bisection { last_good, first_bad, tries, .. }: &Bisection,
    volume: &str,
) -> Result<Report, Failure> {
    let Some(good) = *last_good else {
        return Err(Failure::new(
            Code::NotFound,
            "the command has not succeeded at any second that was tried",
        )
        .with_hint("check the command, and give --from a time at which it succeeds"));
    };
    let after = match first_bad {
        None => "That is the last one that was searched, so nothing has failed.".to_owned(),
        Some(bad) if bad.0 == good.0 + 1 => "The next one is bad.".to_owned(),
        Some(bad) => {
            format!("The first bad one is {bad}; those in between were skipped or are not covered.")
        }
    };
    let text = format!("The last good second is {good}. {after}\n");
    let found = Found {
        last_good_ms: good.ms(),
        last_good: utc(good.ms()),
        first_bad_ms: first_bad.map(Second::ms),
        tries: *tries,
    };
    let next =
        format!("'torusctl snapshot create {volume}@good --as-of @{}' keeps it for good.", good.0);
    Ok(Report::new(text, found).with_next_step(next))
}
