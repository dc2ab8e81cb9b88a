//! `torusctl status` and `health`: the whole cluster on one screen, and what to do about problems.

use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::peers::rings::copies;
use torus_client::records::status::{health, status};
use torus_client::size::Bytes;
use torus_client::status::hosts::Hosts;
use torus_client::status::overview::{Overview, Store};
use torus_client::status::peers::share;
use torus_client::status::problems::{ProblemCode, Severity, problems};
use torus_client::status::survival::protected;
use torus_client::status::volumes::summary;
use torus_client::text::{count, some_names};
use torus_metadata::VolumeState;

use crate::ctl::tables;
use crate::ctl::tables::peers::Columns;
use crate::report::{Report, Tone, cell, table};

pub(super) async fn run(cluster: &Cluster) -> Result<Report, Failure> {
    Ok(report(&Overview::read(cluster).await?))
}

/// Prints only the problems. The exit code is the health of the cluster.
pub(super) async fn check(cluster: &Cluster) -> Report {
    let problems = match Overview::read(cluster).await {
        Ok(overview) => problems(&overview),
        Err(failure) => vec![ProblemCode::Unreachable.problem(failure.line())],
    };
    let severity = Severity::of(&problems);
    let mut text = format!("{}\n", Tone::from(severity).paint(severity.health()));
    text.extend(problems.iter().map(|problem| format!("- {}\n", problem.message)));
    Report { exit_code: severity as u8, ..Report::new(text, health(&problems)) }
}

fn report(overview: &Overview) -> Report {
    let problems = problems(overview);
    let severity = Severity::of(&problems);
    let verdicts = overview.store.as_ref().map(Store::verdicts).unwrap_or_default();
    let has = |holds: fn(VolumeState) -> bool| verdicts.iter().any(|(_, it)| holds(it.state()));
    let cluster = match severity {
        Severity::Notice => "is healthy",
        Severity::Warning if has(|it| it == VolumeState::Unknown) => {
            "is degraded: see below what to do"
        }
        Severity::Warning => "is degraded: it works, but needs attention",
        Severity::Critical
            if has(|it| it != VolumeState::Unavailable) && has(VolumeState::is_critical) =>
        {
            "needs attention now: see below what to do"
        }
        Severity::Critical => "is unavailable: see below what to do",
    };
    let volumes = if verdicts.is_empty() { String::new() } else { summary(&verdicts) + ".\n" };
    let mut text =
        volumes + &Tone::from(severity).paint(format!("The cluster {cluster}.")) + "\n\n";
    let quorum = overview.quorum();
    if let Some(store) = &overview.store {
        let hosts = Hosts::of(&store.metadata);
        // Then the advice is to start the disks that have a vote.
        let has_votes = !overview.group.has_quorum();
        if overview.is_old {
            text.push_str(
                "(the last state that one host knows; too few others are up to confirm it)\n",
            );
        }
        text.extend(store.metadata.name.iter().map(|name| format!("Cluster   {name}\n")));
        text.push_str(&format!(
            "{}{quorum}Hosts     {}\n\n{}{}{}{}",
            capacity(store),
            hosts.line(&overview.group, store),
            protection(store),
            layouts(store),
            tables::peers::classes(&store.peers),
            tables::peers::list(&store.peers, Columns::Overview { has_votes })
        ));
        text.push_str(&tables::backups::summary(&store.backups));
    } else {
        text.push_str(&format!("{quorum}\n{}", tables::members::list(&overview.group)));
    }
    text.push_str(&tables::problems(&problems));
    Report::new(text, status(overview, &problems))
}

/// What each volume survives, once some have a code.
fn protection(store: &Store) -> String {
    if store.metadata.codings().is_empty() && store.peers.safety.redundancy.coded == 0 {
        return String::new();
    }
    let rows = protected(store).into_iter().map(|group| {
        vec![
            some_names(group.volumes.iter().map(String::as_str)),
            group.replication.to_string(),
            cell(group.cold_code, "-"),
            group.survives.to_string(),
        ]
    });
    table(&["VOLUMES", ">COPIES", "COLD CODE", "DATA SURVIVES"], rows) + "\n"
}

/// The space for each layout in use, unless all volumes have the default.
fn layouts(Store { metadata, peers, .. }: &Store) -> String {
    if metadata.layouts().len() == 1 && metadata.codings().is_empty() {
        return String::new();
    }
    let rows = peers.layouts.iter().map(|it| {
        let [usable, free] = [it.usable, it.free].map(|bytes| Bytes(bytes).to_string());
        vec![it.name.clone(), usable, free, it.volumes.to_string()]
    });
    table(&["LAYOUT", ">USABLE", ">FREE", ">VOLUMES"], rows) + "\n"
}

fn capacity(store: &Store) -> String {
    let (size, used) = (store.peers.size, store.peers.used);
    let history = match store.metadata.volumes.iter().filter(|it| it.history.is_some()).count() {
        0 => String::new(),
        volumes => format!(
            "History   about {} per copy, for {}\n",
            Bytes(store.history_bytes()),
            count(volumes, "volume")
        ),
    };
    format!(
        "Capacity  {}, {} used\n\
         Usable    {} with {} of each block\n\
         Free      {}\n\
         Volumes   {}, {} in use, {} in size\n\
         {history}Copies    {}\n",
        Bytes(size),
        share(used, size),
        Bytes(store.usable()),
        count(copies(&store.metadata.ring), "copy"),
        store.peers.free.line(),
        store.metadata.volumes.len(),
        store.in_use(),
        Bytes(store.provisioned()),
        store.copies_line(),
    )
}

#[cfg(test)]
mod tests;
