//! `torusctl status` and `health`: the whole cluster on one screen, and what to do about problems.

use serde_json::json;
use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_client::peers::rings::copies;
use torus_client::size::Bytes;
use torus_client::status::hosts::Hosts;
use torus_client::status::overview::{Overview, Store};
use torus_client::status::peers::share;
use torus_client::status::problems::{ProblemCode, Severity, problems};
use torus_client::text::count;

use crate::ctl::tables;
use crate::ctl::tables::peers::Columns;
use crate::report::Report;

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
    let mut text = format!("{}\n", severity.health());
    text.extend(problems.iter().map(|problem| format!("- {}\n", problem.message)));
    let json = json!({ "health": severity.health(), "problems": problems });
    Report { exit_code: severity as u8, ..Report::new(text, json) }
}

fn report(overview: &Overview) -> Report {
    let problems = problems(overview);
    let severity = Severity::of(&problems);
    let advice = match severity {
        Severity::Notice => "",
        Severity::Warning => ": it works, but needs attention",
        Severity::Critical => ": see below what to do",
    };
    let mut text = format!("The cluster is {}{advice}.\n\n", severity.health());
    let mut json = json!(overview.group);
    let quorum = overview.quorum();
    if let Some(store) = &overview.store {
        let hosts = Hosts::of(&store.metadata);
        if overview.is_old {
            text.push_str("(as one peer knew it last; no majority confirms it)\n");
        }
        text.push_str(&format!(
            "{}{quorum}Hosts     {}\n\n{}",
            capacity(store),
            hosts.line(&overview.group, store),
            tables::peers::list(&store.peers, Columns::Overview)
        ));
        text.push_str(&tables::backups::summary(&store.backups));
        json["backups"] = store.backups.json();
        let (global, ring) = (&store.metadata.global, &store.metadata.ring);
        json["is_old"] = overview.is_old.into();
        json["block_size"] = global.block_size.into();
        json["block_spec"] = global.block_spec.to_string().into();
        json["peers"] = json!({
            "count": store.peers.peers.len(),
            "up": store.peers.peers.iter().filter(|row| row.is_up()).count(),
            "size": store.peers.size,
            "used": store.peers.used,
            "usable": store.usable(),
            "free": store.peers.free.bytes,
            "days_left": store.peers.free.days_left,
        });
        json["hosts"] = json!({
            "count": hosts.count(&overview.group),
            "may_fail": hosts.may_fail(&overview.group, store),
        });
        json["ring"] = json!({
            "version": ring.version.0,
            "kind": ring.kind.to_string(),
            "replication": ring.replication,
            "peers": ring.members.len(),
            "balanced": store.peers.balanced,
            "blocks_to_move": store.peers.blocks_to_move,
        });
        json["redundancy"] = store.peers.safety.json();
        json["volumes"] = json!({
            "count": store.metadata.volumes.len(),
            "in_use": store.in_use(),
            "size": store.provisioned(),
        });
    } else {
        text.push_str(&format!("{quorum}\n{}", tables::members::list(&overview.group)));
    }
    text.push_str(&tables::problems(&problems));
    json["health"] = severity.health().into();
    json["problems"] = json!(problems);
    Report::new(text, json)
}

fn capacity(store: &Store) -> String {
    let (size, used) = (store.peers.size, store.peers.used);
    format!(
        "Capacity  {}, {} used\n\
         Usable    {} with {} of each block, {} provisioned\n\
         Free      {}\n\
         Volumes   {}, {} in use\n\
         Copies    {}\n",
        Bytes(size),
        share(used, size),
        Bytes(store.usable()),
        count(copies(&store.metadata.ring), "copy"),
        Bytes(store.provisioned()),
        store.peers.free.line(),
        store.metadata.volumes.len(),
        store.in_use(),
        store.peers.safety.line(),
    )
}

#[cfg(test)]
mod tests;
