//! Metrics of the cluster and its peers.

use std::collections::BTreeMap;

use serde_json::json;
use torus_client::status::problems::{ProblemCode, Severity};

use super::{Metrics, Sample, Value};

pub(super) fn add(metrics: &mut Metrics, sample: Option<&Sample>) {
    let (store, group) =
        (sample.and_then(Sample::store), sample.and_then(|it| Some(&it.overview.as_ref()?.group)));
    metrics.one(sample).add(
        "cluster_health",
        "As 'torusctl health': 0 healthy, 1 degraded, 2 unavailable",
        |it| Severity::of(&it.problems) as u64,
    );
    let mut problems = BTreeMap::new();
    for it in sample.iter().flat_map(|sample| &sample.problems) {
        let labels = [json!(it.code), json!(it.severity)]
            .map(|it| it.as_str().unwrap_or_default().to_owned());
        *problems.entry(labels).or_insert(0_u64) += 1;
    }
    metrics.each(["code", "severity"], problems).add(
        "cluster_problems",
        "Problems that 'torusctl status' names",
        |it| *it,
    );
    metrics.one(group).add(
        "cluster_term",
        "Term of the Raft group; it grows with each election",
        |it| it.term,
    );
    metrics
        .one(store)
        .add("cluster_usable_bytes", "What volumes can store", |it| it.usable())
        .add("cluster_free_bytes", "What can still be written", |it| it.peers.free.bytes)
        .add_known(
            "cluster_space_left_seconds",
            "Time until it is full, at the recent rate",
            |it| Some(Value::Seconds((it.peers.free.days_left? * 86_400.0).round())),
        )
        .add_known(
            "cluster_hosts_may_fail",
            "How many more hosts may fail while all volumes work",
            |it| sample?.hosts(|hosts, group| hosts.may_fail(group, it) as u64),
        )
        .add(
            "cluster_blocks_on_one_host",
            "Blocks that would not survive the loss of a host",
            |it| it.peers.safety.on_one_host,
        )
        .add("cluster_blocks_coded", "Blocks that are stored in pieces", |it| {
            it.peers.safety.redundancy.coded
        })
        .add("cluster_blocks_unreadable", "Blocks with too few pieces on peers that answer", |it| {
            it.peers.safety.redundancy.unreadable
        })
        .add("cluster_provisioned_bytes", "Size of all volumes", |it| it.provisioned())
        .add("cluster_blocks_incomplete", "Blocks that lack copies", |it| {
            it.peers.safety.redundancy.incomplete
        })
        .add("cluster_blocks_to_move", "Copies still to be moved", |it| it.peers.blocks_to_move);
    let blocks = store.iter().flat_map(|it| {
        ["1", "2", "3", "4+"]
            .map(|it| [it.to_owned()])
            .into_iter()
            .zip(it.peers.safety.redundancy.blocks)
    });
    metrics.each(["copies"], blocks).add(
        "cluster_blocks",
        "Blocks by their number of copies",
        |it| *it,
    );
    add_classes(metrics, sample);
    add_peers(metrics, sample);
    add_expiry(metrics, sample);
    add_sickness(metrics, sample);
}

fn add_sickness(metrics: &mut Metrics, sample: Option<&Sample>) {
    // A disk that hangs shows as one of these.
    let codes = [ProblemCode::StoreFailed, ProblemCode::VoterLate];
    let all = sample.into_iter().flat_map(|it| &it.problems);
    let problems =
        all.filter(|it| it.code.is_about_sickness() || codes.contains(&it.code)).cloned();
    let hosts = problems
        .flat_map(|it| it.hosts.into_iter().map(move |host| ([host, it.code.to_string()], ())));
    metrics.each(["host", "code"], BTreeMap::from_iter(hosts)).add(
        "host_sick",
        "1 while a disk or the network of the host has this problem",
        |()| 1_u64,
    );
}

fn add_expiry(metrics: &mut Metrics, sample: Option<&Sample>) {
    let now_ms = sample.map_or(0, |sample| sample.at_ms);
    let left = |end_ms: &u64| Value::Seconds(((*end_ms as f64 - now_ms as f64) / 1000.0).round());
    let members =
        sample.and_then(|it| it.overview.as_ref()).into_iter().flat_map(|it| &it.group.members);
    let certificates = members.flat_map(|member| {
        member
            .certificates
            .iter()
            .map(|(name, it)| ([member.id.to_string(), name.clone()], it.end_ms))
    });
    metrics.each(["peer", "certificate"], certificates).add(
        "peer_certificate_expiry_seconds",
        "Time until its certificate for HTTPS or NBD expires; negative afterwards",
        left,
    );
    let credentials = sample.and_then(Sample::store).into_iter().flat_map(|it| &it.credentials);
    let credentials =
        credentials.map(|it| ([it.user.to_string(), it.id.to_string()], it.expires_ms));
    metrics.each(["user", "id"], credentials).add(
        "credentials_expiry_seconds",
        "Time until credentials expire; negative afterwards",
        left,
    );
}

fn add_classes(metrics: &mut Metrics, sample: Option<&Sample>) {
    let store = sample.and_then(Sample::store);
    let classes = store.iter().flat_map(|it| &it.peers.classes).map(|it| ([it.name.clone()], it));
    metrics
        .each(["class"], classes)
        .add("class_usable_bytes", "What volumes can store on a class of disks", |it| it.usable)
        .add("class_free_bytes", "What can still be written to it", |it| it.free);
}

fn add_peers(metrics: &mut Metrics, sample: Option<&Sample>) {
    let peers = sample.and_then(Sample::store).into_iter().flat_map(|it| &it.peers.peers);
    let scrub = |peer| sample?.activity.as_ref()?.scrubs.get(&peer);
    let sites = peers.clone().map(|it| {
        let [host, data_dir, device] =
            [&it.host, &it.data_dir, &it.device].map(|it| it.clone().unwrap_or_default());
        ([it.daemon.handle(), host, data_dir, device], ())
    });
    metrics.each(["peer", "host", "data_dir", "device"], sites).add(
        "peer_info",
        "Always 1",
        |()| 1_u64,
    );
    let member = |id| sample?.overview.as_ref()?.group.members.iter().find(|it| it.id == id);
    metrics
        .each(
            ["peer", "address"],
            peers.map(|it| {
                ([it.daemon.handle(), it.daemon.address.clone().unwrap_or_default()], it)
            }),
        )
        .add("peer_up", "Whether the peer works", |it| it.is_up())
        .add_known("peer_size_bytes", "Size of its store", |it| it.size)
        .add_known("peer_used_bytes", "Used part of its store", |it| it.used)
        .add("peer_damaged_copies", "Copies that its disk has damaged in the last 28 days", |it| {
            it.faults.damaged_copies
        })
        .add("peer_failed_reads", "Reads that its disk has failed in the last 28 days", |it| {
            it.faults.failed_reads
        })
        .add("peer_sick_hours", "Hours of the last 28 days in which its disk was sick", |it| {
            it.faults.sick_hours
        })
        .add("peer_disk_failing", "Whether its disk should be replaced", |it| it.faults.is_failing)
        .add_known("peer_lag_entries", "Number of Raft log entries by which it lags", |it| {
            member(it.daemon.id?)?.lag
        })
        .add_known(
            "peer_scrub_end_timestamp_seconds",
            "When it last finished verifying all copies",
            |it| Some(scrub(it.daemon.peer()?)?.ended_ms? / 1000),
        )
        .add_known("peer_scrub_left_seconds", "Time until the current scrub ends", |it| {
            Some(scrub(it.daemon.peer()?)?.left_ms? / 1000)
        });
}
