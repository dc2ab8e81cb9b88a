//! Reduces JSON values to the paths and types of their fields.
//!
//! Whether a field is null or a list is empty often depends on timing. The types of such fields are
//! declared here, and the types that were seen are added to them. So the result is the same in each
//! run, and still changes if a field goes away or gets another type.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

/// Objects that have a table of their own: its heading, and how the paths to them end.
const SHARED: &[(&str, &[&str])] = &[
    ("Backup", BACKUPS),
    ("Default schedule", &["defaults[]"]),
    ("Head", &["head"]),
    ("Job", &["jobs[]"]),
    ("Client", &["lost_client"]),
    ("Problem", &["problems[]"]),
    ("Rate", &["read", "write", "flush", "trim"]),
    ("Ring", &["torusctl peer:ring", "torusctl metadata:ring", "torusctl watch:ring"]),
    ("Snapshot", SNAPSHOTS),
    ("Window", &["windows[]"]),
];
const BACKUPS: &[&str] = &[
    "torusctl backup delete:backups[]",
    "torusctl backup list:backups[]",
    "torusctl backup offline delete:backups[]",
    "torusctl backup offline list:backups[]",
    "torusctl backup offline prune:backups[]",
    "torusctl backup offline verify:backups[]",
    "torusctl backup prune:backups[]",
    "torusctl backup restore:backups[]",
    "torusctl backup verify:backups[]",
];
const SNAPSHOTS: &[&str] = &[
    "torusctl volume:snapshots[]",
    "volume.snapshots[]",
    "volumes[].snapshots[]",
    "deleted_volumes[].snapshots[]",
];

/// Objects whose keys are data.
const MAPS: &[&str] = &["labels", "scrubs", "maintenance_until_ms"];

/// Fields that may be null: their type otherwise, and how their paths end.
#[rustfmt::skip]
const NULLABLE: &[(&str, &[&str])] = &[
    ("number", &[
        "members[].applied", "members[].feature_level", "lag", "snapshot_age_ms", "unsaved",
        "quorum_acked_ms", "peer.id", "blocks[].length", "peers[].left_ms", "frees", "own",
        "write_amplification", "compression_ratio", "volumes[].left_ms", "backups[].sent",
        "peers[].id", "peers[].size", "peers[].used", "reserve", "counted_revision",
        "damaged_volume", "days_left", "seconds_left", "ended_ms", "scrubs.*[]", "rebuild_rate", "min_rebuild_rate",
        "limits.iops", "limits.bytes_per_second", "burst_ms", "stores[].bytes_per_second",
        "latency_micros", "last_ms", "copy_ms", "backup_ms", "verified_ms", "verify_every_ms",
        "lock_for_ms", "as_of_ms", "locked_until_ms", "delivered_ms", "last_error_age_ms", "last_success_age_ms",
        "state_since_ms", "reserve_lent_until_ms", "hosts_may_fail", "history_ms",
        "Web page:volumes[].iops", "throughput", "latency", "used_ms",
    ]),
    ("string", &[
        "changes[].id", "members[].version", "peers[].version", "peers[].uuid", "peers[].host", "host_name",
        "data_dir",
        "class", "cold_class", "cold_code", "home_host", "torusctl ring explain:code", "device",
        "machine", "vote", "in_use_by", "client", "parent", "feed", "last", "schedule",
        "Job:error", "Job:store", "evicted", "endpoint", "region", "current_volume",
        "volumes[].at", "time_zone", "Default schedule:at", "Default schedule:label", "Default schedule:store",
        "mirrors[].snapshot", "torusctl volume import:snapshot",
        "since", "group.leader", "torusctl status:leader", "torusctl member list:leader",
        "torusctl member status:leader", "volumes[].store", "Web page:volumes[].limits",
        "volumes[].mirror", "deleted_volumes[].mirror", "volume.mirror", "torusctl volume:mirror",
        "cluster_name", "snapshots[].owner", "Snapshot:owner", "receivers[].error",
        "torusctl peer workers:peers[].error", "workers[].last_error", "workers[].reason", "state_reason", "undo",
    ]),
    ("Head", &["volumes[].head", "deleted_volumes[].head", "torusctl volume:head"]),
    ("Client", &["lost_client"]),
    ("object", &["torusctl volume info:space", "torusctl volume repair:left"]),
];

/// Lists and maps that may be empty: the type of their elements, and how their paths end.
const ELEMENTS: &[(&str, &[&str])] = &[
    ("number", &["requests[]", "minutes[]", "maintenance_until_ms.*", "rewinds_ms[]"]),
    (
        "string",
        &[
            "open_volumes[]",
            "cleared[]",
            "clones[]",
            "excluded[]",
            "labels.*",
            "warnings[]",
            "left_out[]",
            "still_listed[]",
            "shared_by[]",
            "together[]",
            "waits_for[]",
            "without_backup[]",
        ],
    ),
    ("array", &["lost_volumes[]", "load[]"]),
    ("object", &["lost_blocks[]", "paths[]", "gaps[]"]),
    ("Backup", BACKUPS),
    ("Default schedule", &["defaults[]"]),
    ("Snapshot", SNAPSHOTS),
    ("Job", &["jobs[]"]),
    ("Problem", &["problems[]"]),
    ("Window", &["windows[]"]),
];

/// The fields of each table, by its heading and their paths.
#[derive(Default)]
pub(super) struct Shapes(BTreeMap<(String, String), Field>);

#[derive(Default)]
struct Field {
    types: BTreeSet<&'static str>,
    /// How many values were seen, and how many of them were objects.
    count: usize,
    object_count: usize,
}

/// The headings of the shared objects.
pub(super) fn shared() -> Vec<&'static str> {
    SHARED.iter().map(|(heading, _)| *heading).collect()
}

impl Shapes {
    pub(super) fn add(&mut self, heading: &str, value: &Value) {
        self.visit(heading, "", value);
    }

    fn visit(&mut self, heading: &str, path: &str, value: &Value) {
        let shared = look_up(SHARED, heading, path).filter(|_| value.is_object());
        let field = self.field(heading, path);
        field.count += 1;
        field.object_count += usize::from(value.is_object());
        field.types.insert(shared.unwrap_or(type_of(value)));
        match (value, shared) {
            (_, Some(shared)) => self.add(shared, value),
            (Value::Array(items), _) => self.visit_all(heading, &format!("{path}[]"), items),
            (Value::Object(map), _) if MAPS.iter().any(|end| ends_with(heading, path, end)) => {
                self.visit_all(heading, &format!("{path}.*"), map.values());
            }
            (Value::Object(fields), _) => self.visit_fields(heading, path, fields),
            _ => {}
        }
    }

    fn visit_all<'a>(
        &mut self,
        heading: &str,
        path: &str,
        values: impl IntoIterator<Item = &'a Value>,
    ) {
        self.field(heading, path);
        for value in values {
            self.visit(heading, path, value);
        }
    }

    fn visit_fields(&mut self, heading: &str, path: &str, fields: &Map<String, Value>) {
        let dot = if path.is_empty() { "" } else { "." };
        for (name, value) in fields {
            self.visit(heading, &format!("{path}{dot}{name}"), value);
        }
    }

    fn field(&mut self, heading: &str, path: &str) -> &mut Field {
        self.0.entry((heading.to_owned(), path.to_owned())).or_insert_with(|| {
            let nullable = look_up(NULLABLE, heading, path).map(|name| [name, "null"]);
            let element = look_up(ELEMENTS, heading, path);
            let types = nullable.into_iter().flatten().chain(element).collect();
            Field { types, ..Field::default() }
        })
    }

    /// A table in Markdown. Objects and arrays have no row if their content says it all.
    pub(super) fn table(&self, heading: &str) -> String {
        let mut table = "| field | type |\n|---|---|\n".to_owned();
        for ((_, path), field) in self.0.iter().filter(|((table, _), _)| table == heading) {
            let mut types: Vec<_> = field.types.iter().copied().collect();
            types.sort_by_key(|name| *name == "null");
            let is_optional = self.is_optional(heading, path, field);
            assert!(
                !types.is_empty(),
                "{heading}: fill {path} in a scenario, or add it to ELEMENTS"
            );
            if matches!(types[..], ["object" | "array"])
                && !is_optional
                && self.has_content(heading, path)
            {
                continue;
            }
            let types: Vec<_> = types.into_iter().map(link).collect();
            let note = if is_optional { ", optional" } else { "" };
            table += &format!("| `{path}` | {}{note} |\n", types.join(" or "));
        }
        table
    }

    fn has_content(&self, heading: &str, path: &str) -> bool {
        let is_inside =
            |other: &str| other.strip_prefix(path).is_some_and(|rest| rest.starts_with(['.', '[']));
        path.is_empty() || self.0.keys().any(|(table, other)| table == heading && is_inside(other))
    }

    /// Whether some of the objects that could have the field lack it.
    fn is_optional(&self, heading: &str, path: &str, field: &Field) -> bool {
        if path.is_empty() || path.ends_with([']', '*']) {
            return false;
        }
        let parent = path.rsplit_once('.').map_or("", |(parent, _)| parent);
        field.count < self.0[&(heading.to_owned(), parent.to_owned())].object_count
    }
}

fn look_up(list: &[(&'static str, &[&str])], heading: &str, path: &str) -> Option<&'static str> {
    let found = list.iter().find(|(_, ends)| ends.iter().any(|end| ends_with(heading, path, end)));
    found.map(|(name, _)| *name)
}

/// Whether a path ends with these fields. `HEADING:PATH` stands for a whole path, in the tables whose
/// headings start like that.
fn ends_with(heading: &str, path: &str, end: &str) -> bool {
    match end.split_once(':') {
        Some((start, whole)) => heading.starts_with(start) && path == whole,
        None => path.strip_suffix(end).is_some_and(|rest| rest.is_empty() || rest.ends_with('.')),
    }
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn link(name: &str) -> String {
    if shared().contains(&name) {
        format!("[{name}](#{})", name.to_lowercase())
    } else {
        name.to_owned()
    }
}
