//! The table of the settings of a volume, and their fields in JSON output.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::num::NonZero;

use torus_metadata::VolumeSetting::{
    self, BurstMs, BytesPerSecond, Class, ColdAfterMs, ColdClass, ColdCode, Compress, Copies,
    HistoryBudget, HistoryMinMs, HistoryMs, Home, Iops, Label,
};
use torus_metadata::{Classes, HomePolicy, Limits, Volume, VolumeDefaults};

use super::row::{ClusterDefault, Field, Form, Group, Json, Setting};
use super::values::{
    boolean, bytes, bytes_per_second, copies, history, home, label, milliseconds, number, optional,
    or_off, or_word,
};
use crate::clock::span;
use crate::declare::record;
use crate::size::Bytes;

/// Each row has a variant of [`VolumeSetting`], its value as plain text, and its [`Setting`]. A variant without a row does
/// not compile. The CSI driver stores a digest of the plain texts, so they never change.
macro_rules! table {
    ($($variant:ident $values:tt => $plain:expr, $setting:expr;)*) => {
        /// All settings, in the order in which they are shown.
        pub const TABLE: &[Setting] = &[$($setting),*];

        /// The row of a setting, and its value as plain text.
        pub(super) fn find(setting: &VolumeSetting) -> (&'static Setting, String) {
            enum Row {
                $($variant),*
            }
            match setting {
                $(VolumeSetting::$variant $values => (&TABLE[Row::$variant as usize], $plain),)*
            }
        }
    };
}

table! {
    Iops(iops) => iops.to_string(), Setting {
        name: "iops",
        group: Group::Usage,
        form: Form::Value("NUMBER"),
        help: "Limit the reads, writes and trims per second, or 'off'",
        parse: |text| or_off(text, number).map(Iops),
        parameter: Some("iops"),
        field: Field {
            name: "iops",
            json: Json::U64(Iops),
            help: Some("The most requests per second; 0 is no limit."),
        },
        default: None,
        // One line has all three limits.
        line: Some(("Limits", |it| it.limits.are_set().then(|| it.limits.to_string()))),
        columns: &[],
        off: None,
    };
    BytesPerSecond(bytes) => bytes.to_string(), Setting {
        name: "bandwidth",
        group: Group::Usage,
        form: Form::Value("SIZE"),
        help: "Limit the bytes per second, like 100MiB, or 'off'",
        parse: |text| bytes_per_second(text).map(BytesPerSecond),
        parameter: Some("bandwidth"),
        field: Field {
            name: "bytes_per_second",
            json: Json::Size(BytesPerSecond),
            help: Some("The most bytes per second; 0 is no limit."),
        },
        default: None,
        line: None,
        columns: &[],
        off: None,
    };
    BurstMs(ms) => ms.to_string(), Setting {
        name: "burst",
        group: Group::Usage,
        form: Form::Value("TIME"),
        help: "Let an idle volume accumulate up to this much burst credit, like 10s, or 'off'",
        parse: |text| or_off(text, milliseconds).map(BurstMs),
        parameter: Some("burst"),
        field: Field { name: "burst_ms", json: Json::U64(BurstMs), help: None },
        default: None,
        line: None,
        columns: &[],
        off: None,
    };
    Label(key, value) => format!("{key}={value}"), Setting {
        name: "label",
        group: Group::Usage,
        form: Form::Values("KEY=VALUE"),
        help: "Add or change a label; KEY= removes it",
        parse: label,
        parameter: None,
        field: Field {
            name: "labels",
            json: Json::Map(Label),
            help: Some("An empty value removes a label."),
        },
        default: None,
        line: Some(("Labels", |it| {
            let labels = it.labels.iter().map(|(key, value)| format!("{key}={value}"));
            labels.reduce(|all, label| format!("{all} {label}"))
        })),
        columns: &[],
        off: None,
    };
    Compress(is_on) => is_on.to_string(), Setting {
        name: "compress",
        group: Group::Compression,
        form: Form::Switch {
            off_name: "no_compress",
            off_help: "Do not compress new data, even if the cluster or the source of a clone does",
        },
        help: "Compress the data that is written from now on. Not for encrypted volumes",
        parse: |text| boolean(text).map(Compress),
        parameter: Some("compress"),
        field: Field { name: "compress", json: Json::Bool(Compress), help: None },
        default: Some(ClusterDefault {
            help: "Whether new volumes are compressed, unless they are encrypted. Existing ones do not change",
            value_help: None,
            show: |it| if it.is_compressed { "on" } else { "off" }.to_owned(),
        }),
        line: Some(("Compression", |it| it.is_compressed.then(|| "zstd".to_owned()))),
        columns: &[],
        off: Some(Compress(false)),
    };
    Class(class) => or_word(class.as_ref(), "any"), Setting {
        name: "class",
        group: Group::Storage,
        form: Form::Value("CLASS"),
        help: "Store new data on disks of this class, like ssd, or on 'any'",
        parse: |text| optional(text).map(Class),
        parameter: Some("class"),
        field: Field { name: "class", json: Json::Text, help: Some("A class of disks, or `any`.") },
        default: Some(ClusterDefault {
            help: "The class of disks that new volumes write to. Existing ones do not change",
            value_help: Some("Such as ssd, or 'any'"),
            show: |it| or_word(it.classes.class.as_ref(), "any"),
        }),
        line: Some(("Class", |it| shown(&it.classes.class))),
        columns: &[
            ("CLASS", |it| shown(&it.classes.class)),
            ("COLD", |it| shown(&it.classes.cold_class)),
        ],
        off: Some(Class(None)),
    };
    ColdClass(class) => or_word(class.as_ref(), "off"), Setting {
        name: "cold_class",
        group: Group::Storage,
        form: Form::Value("CLASS"),
        help: "Move old data to disks of this class, like hdd; 'off' moves it back",
        parse: |text| optional(text).map(ColdClass),
        parameter: Some("coldClass"),
        field: Field {
            name: "cold_class",
            json: Json::Text,
            help: Some("A class of disks, or `off`."),
        },
        default: Some(ClusterDefault {
            help: "The class that the old data of new volumes moves to. Existing ones do not change",
            value_help: Some("Such as hdd, or 'off'"),
            show: |it| or_word(it.classes.cold_class.as_ref(), "off"),
        }),
        line: Some(("Cold class", |it| with_age(&it.classes.cold_class, it))),
        columns: &[],
        off: Some(ColdClass(None)),
    };
    ColdCode(code) => or_word(code.as_ref(), "off"), Setting {
        name: "cold_code",
        group: Group::Storage,
        form: Form::Value("CODE"),
        help: "Store old data with the erasure code 2+1, 2+2 or 4+2; 'off' makes copies again",
        parse: |text| optional(text).map(ColdCode),
        parameter: Some("coldCode"),
        field: Field {
            name: "cold_code",
            json: Json::Text,
            help: Some("`2+1`, `2+2`, `4+2` or `off`."),
        },
        default: Some(ClusterDefault {
            help: "The erasure code for the old data of new volumes. Existing ones do not change",
            value_help: Some("2+1, 2+2, 4+2 or 'off'"),
            show: |it| or_word(it.classes.cold_code.as_ref(), "off"),
        }),
        line: Some(("Cold code", |it| with_age(&it.classes.cold_code, it))),
        columns: &[("CODE", |it| shown(&it.classes.cold_code))],
        off: Some(ColdCode(None)),
    };
    ColdAfterMs(ms) => ms.to_string(), Setting {
        name: "cold_after",
        group: Group::Storage,
        form: Form::Value("TIME"),
        help: "How long after it was written data is old [default: 7d]",
        parse: |text| milliseconds(text).map(ColdAfterMs),
        parameter: Some("coldAfter"),
        field: Field { name: "cold_after_ms", json: Json::U64(ColdAfterMs), help: None },
        default: Some(ClusterDefault {
            help: "How long after it was written the data of new volumes is old",
            value_help: Some("Such as 7d"),
            show: |it| span(it.classes.period_ms()),
        }),
        line: None,
        columns: &[],
        off: None,
    };
    Home(policy) => policy.to_string(), Setting {
        name: "home",
        group: Group::Storage,
        form: Form::Value("HOST"),
        help: "Keep one copy of every block on this host; 'follow' is the host of its client, or 'none'",
        parse: |text| home(text).map(Home),
        parameter: Some("home"),
        field: Field { name: "home", json: Json::Text, help: Some("A host, `follow` or `none`.") },
        default: Some(ClusterDefault {
            help: "Whether new volumes keep a copy on the host of their client. Existing ones do not change",
            value_help: Some("'follow' or 'none'"),
            show: |it| it.home_policy().to_string(),
        }),
        line: Some(("Home", home_line)),
        columns: &[("HOME", |it| shown(&it.home_host()))],
        off: Some(Home(HomePolicy::None)),
    };
    HistoryMs(ms) => ms.to_string(), Setting {
        name: "history",
        group: Group::Storage,
        form: Form::Value("TIME"),
        help: "Keep all writes for this long, like 24h, so that the volume can go back to any \
               second; 'off' deletes them",
        parse: |text| or_off(text, history).map(HistoryMs),
        parameter: Some("history"),
        field: Field {
            name: "history_ms",
            json: Json::U64(HistoryMs),
            help: Some("How far back the volume can be cloned or rewound; 0 deletes its history."),
        },
        default: Some(ClusterDefault {
            help: "How long new volumes keep their history. Existing ones do not change",
            value_help: Some("Such as 24h, or 'off'"),
            show: |it| or_word(period(it.history_ms.unwrap_or(0)).as_ref(), "off"),
        }),
        line: Some(("History", |it| period(it.history_ms()))),
        columns: &[("HISTORY", |it| period(it.history_ms()))],
        off: Some(HistoryMs(0)),
    };
    HistoryMinMs(ms) => ms.to_string(), Setting {
        name: "history_min",
        group: Group::Usage,
        form: Form::Value("TIME"),
        help: "Never give up this much of the history, like 1h: writes fail first; or 'off'",
        parse: |text| or_off(text, history).map(HistoryMinMs),
        parameter: Some("historyMin"),
        field: Field {
            name: "history_min_ms",
            json: Json::U64(HistoryMinMs),
            help: Some("How much of the history never gives way; 0 is none."),
        },
        default: None,
        line: Some(("History minimum", |it| period(it.history.as_ref()?.min_ms?))),
        columns: &[],
        off: None,
    };
    HistoryBudget(bytes) => bytes.to_string(), Setting {
        name: "history_budget",
        group: Group::Usage,
        form: Form::Value("SIZE"),
        help: "Keep this much history per copy when other volumes need space, and count it as used; \
               'off' is as much as the volume has data",
        parse: |text| or_off(text, bytes).map(HistoryBudget),
        parameter: Some("historyBudget"),
        field: Field {
            name: "history_budget",
            json: Json::Size(HistoryBudget),
            help: Some("The bytes of history that stay when other volumes need space; 0 is as many as it has data."),
        },
        default: None,
        line: Some(("History budget", |it| shown(&it.history.as_ref()?.budget.map(Bytes)))),
        columns: &[],
        off: None,
    };
    Copies(copies) => or_word(copies.as_ref(), "default"), Setting {
        name: "replication",
        group: Group::Copies,
        form: Form::Value("COPIES"),
        help: "Change how many copies of the data are kept; 'default' is the cluster's number",
        parse: |text| Ok(copies(text)?),
        // A storage class has it among the layers.
        parameter: None,
        field: Field {
            name: "replication",
            json: Json::U32(|copies| Copies((copies > 0).then_some(copies))),
            help: Some("The number of copies; 0 is that of the cluster."),
        },
        default: None,
        // It is always shown, and depends on the ring.
        line: None,
        columns: &[],
        off: None,
    };
}

fn shown(value: &Option<impl Display>) -> Option<String> {
    value.as_ref().map(ToString::to_string)
}

fn period(ms: u64) -> Option<String> {
    (ms > 0).then(|| span(ms))
}

fn home_line(volume: &Volume) -> Option<String> {
    if !volume.follows_client() {
        return shown(&volume.home_host());
    }
    let client = volume.wanted_home().map(|host| format!(", which is on {host}"));
    let host = volume.home_host().unwrap_or("none yet");
    Some(format!("{host}; follows its client{}", client.unwrap_or_default()))
}

fn with_age(value: &Option<impl Display>, volume: &Volume) -> Option<String> {
    Some(format!("{}, after {}", value.as_ref()?, span(volume.classes.period_ms())))
}

record! {
    pub fn record(volume: &Volume) -> SettingsRecord {
        limits: LimitsRecord = limits(volume.limits),
        labels: BTreeMap<String, String> = volume.labels.clone(),
        compress: bool = volume.is_compressed,
        home: String = volume.home_policy().to_string(),
        home_host: Option<String> = shown(&volume.home_host()),
        history_ms: Option<NonZero<u64>> = NonZero::new(volume.history_ms()),
        history_min_ms: Option<u64> = volume.history.as_ref().and_then(|it| it.min_ms),
        history_budget: Option<u64> = volume.history.as_ref().and_then(|it| it.budget),
        #[serde(flatten)]
        classes: ClassesRecord = classes(&volume.classes),
    }
}

record! {
    pub fn defaults(defaults: &VolumeDefaults) -> DefaultsRecord {
        compress: bool = defaults.is_compressed,
        home: String = defaults.home_policy().to_string(),
        history_ms: Option<NonZero<u64>> = defaults.history_ms.and_then(NonZero::new),
        #[serde(flatten)]
        classes: ClassesRecord = classes(&defaults.classes),
    }
}

record! {
    pub fn classes(classes: &Classes) -> ClassesRecord {
        class: Option<String> = shown(&classes.class),
        cold_class: Option<String> = shown(&classes.cold_class),
        cold_code: Option<String> = shown(&classes.cold_code),
        cold_after_ms: u64 = classes.period_ms(),
    }
}

record! {
    pub fn limits(limits: Limits) -> LimitsRecord {
        iops: Option<NonZero<u64>> = NonZero::new(limits.iops),
        bytes_per_second: Option<NonZero<u64>> = NonZero::new(limits.bytes_per_second),
        burst_ms: Option<NonZero<u64>> = NonZero::new(limits.burst_ms),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect_file;
    use serde_json::json;

    use super::*;
    use crate::fixtures::volume;

    /// For each row, a value that a new volume does not have.
    const EXAMPLES: [&str; TABLE.len()] = [
        "2000", "100MiB", "10s", "team=web", "true", "ssd", "hdd", "4+2", "30d", "follow", "24h",
        "1h", "5GiB", "3",
    ];

    const INTRODUCTION: &str = "\
# Settings of a volume

<!-- Generated from client/src/volumes/settings/table.rs. Update it with UPDATE_EXPECT=1 make check. -->

Each setting is an option of `torusctl volume create`, `clone` and `set`, and a field of the [API](../api.md).
Most are parameters of a [storage class](../kubernetes.md), and some have a default for new volumes, which
`torusctl cluster set` changes.

| option | field | parameter | has a default | meaning |
|---|---|---|---|---|
";

    fn examples() -> impl Iterator<Item = (&'static Setting, VolumeSetting)> {
        TABLE.iter().zip(EXAMPLES).map(|(row, text)| (row, (row.parse)(text).unwrap()))
    }

    #[test]
    fn each_setting_shows_in_the_json_and_in_the_text() {
        let lines = |volume: &Volume| -> Vec<_> {
            TABLE.iter().filter_map(|row| row.line?.1(volume)).collect()
        };
        let mut volume = volume(1, "disk", None);
        for (row, setting) in examples().filter(|(row, _)| row.group != Group::Copies) {
            assert_eq!(find(&setting).0.name, row.name);
            let before = volume.clone();
            volume.apply(vec![setting]).unwrap();
            assert_ne!(json!(record(&before)), json!(record(&volume)), "{}", row.name);
            assert_ne!(lines(&before), lines(&volume), "{}", row.name);
        }
    }

    #[test]
    fn each_default_is_stored_and_shown() {
        for (row, setting) in examples() {
            let (before, mut after) = (VolumeDefaults::default(), VolumeDefaults::default());
            after.apply(setting);
            let is_shown = row.default.is_some_and(|it| (it.show)(&before) != (it.show)(&after));
            let is_recorded = json!(defaults(&before)) != json!(defaults(&after));
            let found = [before != after, is_shown, is_recorded];
            assert_eq!(found, [row.default.is_some(); 3], "{}", row.name);
        }
    }

    #[test]
    fn the_reference_lists_all_settings() {
        let line = |row: &Setting| {
            let parameter = match row.group {
                Group::Copies => Some(row.name),
                _ => row.parameter,
            };
            let parameter = parameter.map_or("–".to_owned(), |name| format!("`{name}`"));
            let default = if row.default.is_some() { "yes" } else { "no" };
            let (option, field, help) = (row.option(), row.field.name, row.help);
            format!("| `--{option}` | `{field}` | {parameter} | {default} | {help} |\n")
        };
        let page = INTRODUCTION.to_owned() + &TABLE.iter().map(line).collect::<String>();
        expect_file!["../../../../docs/reference/settings.md"].assert_eq(&page);
    }
}
