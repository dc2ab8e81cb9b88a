//! The figures that the console draws. They are no interface for other programs, which use the API.

pub(super) mod volume;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use torus_blockstore::ErasureCode;
use torus_client::peers::network::{HostPath, paths_of};
use torus_client::records::backups::{MirrorRecord, mirror};
use torus_client::records::status::{
    self, DefaultRecord, HostsRecord, JobRecord, PeersRecord, RedundancyRecord,
};
use torus_client::records::to_json;
use torus_client::status::events::Event;
use torus_client::status::group::Group;
use torus_client::status::overview::Store;
use torus_client::status::peers::Row;
use torus_client::status::problems::{Problem, ProblemCode, Severity};
use torus_client::status::trends::{Point, Span};
use torus_client::volumes::settings::{self, DefaultsRecord, Json, Setting};
use torus_metadata::Activity;
use uuid::Uuid;

use self::volume::VolumeRow;
use super::sample::Sample;

/// The whole list comes from the API.
const EVENTS: usize = 12;

#[derive(Serialize)]
struct Page<'a> {
    at_ms: u64,
    /// The address of the one that serves this.
    daemon: &'a str,
    cluster_name: Option<&'a str>,
    health: &'static str,
    problems: Vec<Card<'a>>,
    group: Option<&'a Group>,
    quorum: Option<String>,
    events: &'a [Event],
    /// What forms offer.
    settings: Vec<SettingRow>,
    codes: [String; ErasureCode::ALL.len()],
    #[serde(flatten)]
    storage: Option<Storage<'a>>,
}

#[derive(Serialize)]
struct Card<'a> {
    #[serde(flatten)]
    problem: &'a Problem,
    subject: &'a str,
    since_ms: Option<u64>,
    hosts: &'a [String],
    volumes: &'a [String],
}

#[derive(Serialize)]
struct SettingRow {
    option: String,
    field: &'static str,
    kind: &'static str,
    help: &'static str,
    /// Whether the cluster has a default for it.
    has_default: bool,
    /// The value of the option that removes it.
    off: String,
}

/// What is known only while the metadata answers.
#[derive(Serialize)]
struct Storage<'a> {
    peers: &'a [Row],
    space: String,
    copies: String,
    redundancy: RedundancyRecord,
    summary: StoreSummary,
    paths: Vec<HostPath>,
    /// When that of each host ends.
    maintenance: &'a BTreeMap<String, u64>,
    /// Bytes that all volumes have read and written in each minute of the last hour.
    load: Vec<[u64; 2]>,
    /// For each peer, when its last scrub ended and how long the next one will take.
    scrubs: BTreeMap<Uuid, [Option<u64>; 2]>,
    volumes: Vec<VolumeRow<'a>>,
    /// The backups, restores and imports in progress.
    transfers: Vec<JobRecord>,
    mirrors: Vec<MirrorRecord>,
    defaults: Defaults,
}

/// What a new volume gets.
#[derive(Serialize)]
struct Defaults {
    replication: u32,
    #[serde(flatten)]
    settings: DefaultsRecord,
    schedules: Vec<DefaultRecord>,
}

#[derive(Serialize)]
struct StoreSummary {
    #[serde(flatten)]
    peers: PeersRecord,
    hosts: Option<HostsRecord>,
    receivers: usize,
    balanced: bool,
    blocks_to_move: u64,
}

#[derive(Serialize)]
struct Charts<'a> {
    from_ms: u64,
    until_ms: u64,
    step_ms: u64,
    points: Vec<Point>,
    /// Those that are warnings or worse.
    events: Vec<&'a Event>,
}

/// `cut_off_ms`: since when this daemon has had no majority. Nobody can record that while it lasts.
pub(super) fn json(sample: &Sample, daemon: &str, cut_off_ms: Option<u64>) -> Bytes {
    let activity = sample.activity.clone().unwrap_or_default();
    let cards = sample.problems.iter().map(|problem| Card {
        problem,
        subject: &problem.subject,
        since_ms: match problem.code {
            ProblemCode::NoLeader | ProblemCode::NoQuorum => cut_off_ms,
            _ => sample.history.since_ms(problem),
        },
        hosts: &problem.hosts,
        volumes: &problem.volumes,
    });
    let page = Page {
        at_ms: sample.at_ms,
        daemon,
        cluster_name: sample.store().and_then(|store| store.metadata.name.as_deref()),
        health: Severity::of(&sample.problems).health(),
        problems: cards.collect(),
        group: sample.overview.as_ref().map(|it| &it.group),
        quorum: sample.overview.as_ref().map(|it| it.quorum()),
        events: &sample.events[..sample.events.len().min(EVENTS)],
        settings: settings::TABLE.iter().map(setting).collect(),
        codes: ErasureCode::ALL.map(|it| it.to_string()),
        storage: sample.store().map(|store| storage(sample, store, &activity)),
    };
    to_json(page).to_string().into()
}

pub(super) fn charts_json(sample: &Sample, span: Span) -> Bytes {
    let (until_ms, step_ms) = (sample.at_ms, span.step_ms());
    let from_ms = until_ms.saturating_sub(span.steps() * step_ms);
    let is_marked = |it: &&Event| it.severity > Severity::Notice && it.at_ms >= from_ms;
    let events = sample.events.iter().filter(is_marked).collect();
    let points = sample.history.trends().chart(span, until_ms);
    to_json(Charts { from_ms, until_ms, step_ms, points, events }).to_string().into()
}

fn setting(row: &Setting) -> SettingRow {
    let kind = match row.field.json {
        Json::Bool(_) => "switch",
        Json::U64(_) if row.field.name.ends_with("_ms") => "time",
        Json::U32(_) | Json::U64(_) => "number",
        Json::Size(_) => "size",
        Json::Text => "text",
        Json::Map(_) => "labels",
    };
    SettingRow {
        option: row.option(),
        field: row.field.name,
        kind,
        help: row.help,
        has_default: row.default.is_some(),
        off: settings::removing_word(row).unwrap_or("off".to_owned()),
    }
}

fn storage<'a>(sample: &Sample, store: &'a Store, activity: &Activity) -> Storage<'a> {
    let hosts = sample.hosts(|hosts, group| hosts.line(group, store)).unwrap_or_default();
    let Store { metadata, peers, backups, .. } = store;
    let (verdicts, scrubs) = (store.verdicts(), activity.scrubs.iter());
    Storage {
        peers: &peers.peers,
        space: format!("{}. Free: {}. Hosts: {hosts}.", peers.summary(), peers.free.line()),
        copies: store.copies_line(),
        redundancy: status::redundancy(&peers.safety),
        summary: StoreSummary {
            peers: status::peers(store),
            hosts: sample.hosts(|hosts, group| status::hosts(hosts, group, store)),
            receivers: store.receivers.len(),
            balanced: peers.balanced,
            blocks_to_move: peers.blocks_to_move,
        },
        paths: paths_of(&metadata.peers, &store.symptoms),
        maintenance: &metadata.maintenance,
        load: volume::load(activity, activity.volumes.keys().copied()),
        scrubs: scrubs.map(|(peer, it)| (peer.0, [it.ended_ms, it.left_ms])).collect(),
        volumes: verdicts.iter().map(|it| VolumeRow::new(it, store, activity)).collect(),
        transfers: backups.jobs.iter().map(|it| status::job(&it.value, backups)).collect(),
        mirrors: backups.mirrors.iter().map(|it| mirror(it, backups)).collect(),
        defaults: Defaults {
            replication: metadata.ring.replication,
            settings: settings::defaults(&metadata.defaults),
            schedules: backups.defaults.iter().map(status::default).collect(),
        },
    }
}
