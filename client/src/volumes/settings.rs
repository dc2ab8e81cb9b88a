//! The settings of a volume as users write and see them. [`TABLE`] describes each once. The options of commands, the
//! fields of the HTTP API, the parameters of a storage class, the defaults of the cluster and the text all come from it.
//! `torus_metadata::VolumeSetting` says what they mean.

mod options;
mod row;
mod table;
mod values;

pub use options::{Compression, NewDefault, Replication, Settings, Tiers};
pub use row::{ClusterDefault, Field, Form, Group, Json, Parser, Setting, Shown};
use serde_json::json;
pub use table::{
    ClassesRecord, DefaultsRecord, LimitsRecord, SettingsRecord, TABLE, classes, defaults, limits,
    record,
};
use torus_metadata::{Classes, Volume, VolumeDefaults, VolumeSetting};
pub use values::{bytes_per_second, copies, optional, or_word};

/// An array with one value for each row. Constants cannot use iterators.
macro_rules! each_row {
    (|$row:ident| $value:expr, $empty:expr) => {{
        let (mut values, mut index) = ([$empty; TABLE.len()], 0);
        while index < TABLE.len() {
            let $row = &TABLE[index];
            values[index] = $value;
            index += 1;
        }
        values
    }};
}

const OPTION_PAIRS: &[[Option<&str>; 2]] = &each_row!(
    |row| if matches!(row.group, Group::Copies) { [None; 2] } else { row.option_names() },
    [None; 2]
);
const OPTION_CELLS: &[Option<&str>] = OPTION_PAIRS.as_flattened();
const PARAMETER_CELLS: &[Option<(&str, Parser)>] = &each_row!(
    |row| if let Some(name) = row.parameter { Some((name, row.parse)) } else { None },
    None
);
const LINE_CELLS: &[Option<Shown>] = &each_row!(|row| row.line, None);

impl Settings {
    /// The names of its options.
    pub const OPTIONS: [&str; count(OPTION_CELLS)] = filled(OPTION_CELLS, "");
}

/// The settings that a storage class can have.
pub const PARAMETERS: [(&str, Parser); count(PARAMETER_CELLS)] =
    filled(PARAMETER_CELLS, ("", TABLE[0].parse));

/// What the table says about a setting.
pub fn row_of(setting: &VolumeSetting) -> &'static Setting {
    table::find(setting).0
}

/// A setting as a parameter with a plain number. The CSI driver stores a digest of these texts, so they never change.
pub fn as_parameter(setting: &VolumeSetting) -> Option<String> {
    let (row, value) = table::find(setting);
    Some(format!("{}={value}", row.parameter?))
}

/// The name and the value of each kind of setting. The value is `None` if nothing is set.
pub fn describe(volume: &Volume) -> [(&'static str, Option<String>); count(LINE_CELLS)] {
    filled(LINE_CELLS, ("", |_| None)).map(|(name, value)| (name, value(volume)))
}

/// The name and the value of each default of the cluster.
pub fn describe_defaults(defaults: &VolumeDefaults) -> impl Iterator<Item = (String, String)> {
    TABLE.iter().filter_map(|row| Some((row.option(), (row.default?.show)(defaults))))
}

/// The columns that a list of these volumes needs.
pub fn columns(volumes: &[Volume]) -> Vec<Shown> {
    let is_used = |(_, value): &Shown| volumes.iter().any(|volume| value(volume).is_some());
    let rows = TABLE.iter().filter(|row| row.columns.iter().any(is_used));
    rows.flat_map(|row| row.columns).copied().collect()
}

/// What removes a setting from a volume with these labels, or from the defaults.
pub fn removal<'a>(row: &Setting, labels: impl Iterator<Item = &'a String>) -> Vec<VolumeSetting> {
    match row.field.json {
        Json::Bool(setting) => vec![setting(false)],
        Json::U32(setting) => vec![setting(0)],
        Json::U64(setting) if setting(0) == VolumeSetting::ColdAfterMs(0) => {
            vec![setting(Classes::default().period_ms())]
        }
        Json::U64(setting) | Json::Size(setting) => vec![setting(0)],
        Json::Text => Vec::from_iter(row.off.clone()),
        Json::Map(setting) => labels.map(|key| setting(key.clone(), String::new())).collect(),
    }
}

/// The value of an option that removes its setting, if that is not `off`.
pub fn removing_word(row: &Setting) -> Option<String> {
    removal(row, [].iter()).first().map(|it| table::find(it).1).filter(|it| it != "0")
}

/// Whether any setting differs.
pub fn differ(one: &Volume, other: &Volume) -> bool {
    one.block_spec != other.block_spec
        || one.is_history_shortened() != other.is_history_shortened()
        || json!(record(one)) != json!(record(other))
}

const fn count<T>(cells: &[Option<T>]) -> usize {
    match cells {
        [] => 0,
        [first, rest @ ..] => first.is_some() as usize + count(rest),
    }
}

/// The values of the cells that have one. They replace all `N` placeholders.
const fn filled<T: Copy, const N: usize>(cells: &[Option<T>], placeholder: T) -> [T; N] {
    let (mut values, mut rest) = ([placeholder; N], cells);
    while let [first, others @ ..] = rest {
        if let Some(value) = first {
            values[N - count(rest)] = *value;
        }
        rest = others;
    }
    values
}
