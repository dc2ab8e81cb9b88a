//! Values that several operations take.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::error::Error;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, from_value};
use torus_backup::DayStart;
use torus_client::Failure;
use torus_client::backups::schedules::{NewSchedule, NewSchedules, changed_day_start};
use torus_client::peer_name::PeerName;
use torus_client::size::Bytes;
use torus_client::volumes::settings::{Json, Setting, TABLE, removal};
use torus_metadata::VolumeSetting;

/// Declares the parameters or the bodies of requests. A misspelt field is refused.
macro_rules! inputs {
    ($($item:item)*) => {$(
        #[derive(serde::Deserialize, schemars::JsonSchema)]
        #[serde(deny_unknown_fields)]
        $item
    )*};
}
pub(crate) use inputs;

/// No parameters, no body, or no result.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Empty {}

/// One name, never a pattern. A volume can also be named by its ID, like `id:42`.
#[derive(Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(inline, extend("pattern" = "^[A-Za-z0-9._:-]+$", "maxLength" = 255))]
pub(crate) struct Name(pub(crate) String);

impl TryFrom<String> for Name {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._:-".contains(&byte);
        let is_valid = (1..=255).contains(&name.len()) && name.bytes().all(is_allowed);
        is_valid.then_some(Self(name)).ok_or("a name consists of letters, digits, '.', '_' and '-'")
    }
}

/// A number of bytes, or a text like `10GiB`.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = "a size is a number of bytes, or a text like \"10GiB\"")]
#[schemars(inline)]
pub(crate) enum Size {
    Bytes(u64),
    Text(String),
}

impl Size {
    pub(crate) fn bytes(self) -> Result<Bytes, Failure> {
        match self {
            Self::Bytes(bytes) => Ok(Bytes(bytes)),
            Self::Text(text) => text.parse().map_err(Failure::usage),
        }
    }
}

/// A peer by its ID, UUID or address, or all peers of a host by its name.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = "a peer is a number or a text")]
#[schemars(inline)]
pub(crate) enum Peers {
    Id(u64),
    Name(String),
}

impl Peers {
    pub(crate) fn name(&self) -> Result<PeerName, Failure> {
        let text = match self {
            Self::Id(id) => &id.to_string(),
            Self::Name(name) => name,
        };
        // Only scripts for torusctl mean the peer at the default port.
        Ok(match text.parse().map_err(Failure::usage)? {
            PeerName::Host(address) => PeerName::WholeHost(address),
            name => name,
        })
    }
}

/// A field of a change. It needs `#[serde(default)]`.
#[derive(Default)]
pub(crate) enum Patch<T> {
    #[default]
    Missing,
    Null,
    Value(T),
}

impl<T> Patch<T> {
    /// `Some(None)` removes the setting.
    pub(crate) fn given(self) -> Option<Option<T>> {
        match self {
            Self::Missing => None,
            Self::Null => Some(None),
            Self::Value(value) => Some(Some(value)),
        }
    }

    /// With the value that stands for no setting.
    pub(crate) fn or_reset(self, default: T) -> Option<T> {
        self.given().map(|value| value.unwrap_or(default))
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Patch<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Option::deserialize(deserializer)?.map_or(Self::Null, Self::Value))
    }
}

impl<T: JsonSchema> JsonSchema for Patch<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        Option::<T>::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        Option::<T>::json_schema(generator)
    }
}

/// A field of a change that cannot be removed. It needs `#[serde(default)]`.
pub(crate) struct NotNull<T>(pub(crate) Option<T>);

impl<T: JsonSchema> JsonSchema for NotNull<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        T::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        generator.subschema_for::<T>()
    }
}

impl<T> Default for NotNull<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for NotNull<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(|value| Self(Some(value)))
    }
}

inputs! {
    #[derive(Default)]
    pub(crate) struct Schedules {
        /// Like `hourly:24 daily:7`, or `off`, or `default`.
        #[serde(default)]
        snapshots: Patch<String>,
        /// In the same form.
        #[serde(default)]
        backups: Patch<String>,
        /// By default, the only one.
        store: Option<String>,
        /// When days begin, like `02:30`, or with the zone, like `02:30 Europe/Berlin`.
        at: Option<String>,
        /// The zone of `at`, like `Europe/Berlin`. By default, a schedule keeps its zone, and a new one has UTC.
        time_zone: Option<String>,
        /// Other volumes that get these schedules too, and are taken at the same instant. Only for a volume that exists.
        #[serde(default)]
        pub(crate) together: Vec<Name>,
    }
}

impl Schedules {
    /// `null` is what a field with that value stands for. The time of day is that of a new schedule.
    pub(crate) fn parse(&self, null: Option<&NewSchedule>) -> Result<NewSchedules, Failure> {
        if !self.together.is_empty() {
            let why = "only the schedules of a volume that exists can have `together`";
            return Err(Failure::usage(why).in_field("together"));
        }
        let parse = |field: &Patch<String>, name| match field {
            Patch::Missing => Ok(None),
            Patch::Null => Ok(null.cloned()),
            Patch::Value(text) => {
                text.parse().map(Some).map_err(|why| Failure::usage(why).in_field(name))
            }
        };
        Ok(NewSchedules {
            day_start: self.day_start(None)?,
            snapshots: parse(&self.snapshots, "snapshots")?,
            backups: parse(&self.backups, "backups")?,
            store: self.store.clone(),
        })
    }

    /// For a schedule whose days have begun at `former`.
    pub(crate) fn day_start(&self, former: Option<&DayStart>) -> Result<Option<DayStart>, Failure> {
        changed_day_start(former, self.at.as_deref(), self.time_zone.as_deref())
    }
}

/// The settings of a volume, with a field for each row of their table.
#[derive(Default, Deserialize)]
#[serde(try_from = "Map<String, Value>")]
pub(crate) struct Settings {
    pub(crate) given: Vec<VolumeSetting>,
    pub(crate) nulls: Vec<&'static Setting>,
}

impl Settings {
    /// What is given, and the removal of what is null from a volume with these labels.
    pub(crate) fn with_removals(self, labels: &BTreeMap<String, String>) -> Vec<VolumeSetting> {
        let removals = self.nulls.into_iter().flat_map(|row| removal(row, labels.keys()));
        removals.chain(self.given).collect()
    }
}

impl TryFrom<Map<String, Value>> for Settings {
    type Error = String;

    fn try_from(mut fields: Map<String, Value>) -> Result<Self, String> {
        let mut settings = Self::default();
        for row in TABLE {
            let name = row.field.name;
            match fields.remove(name) {
                None => {}
                Some(Value::Null) => settings.nulls.push(row),
                Some(value) => {
                    settings
                        .given
                        .extend(read(row, value).map_err(|why| format!("`{name}`: {why}"))?);
                }
            }
        }
        let Some(unknown) = fields.keys().next() else { return Ok(settings) };
        let known: Vec<_> = TABLE.iter().map(|row| format!("`{}`", row.field.name)).collect();
        Err(format!("unknown field `{unknown}`, expected one of {}", known.join(", ")))
    }
}

fn read(row: &Setting, value: Value) -> Result<Vec<VolumeSetting>, Box<dyn Error>> {
    Ok(match row.field.json {
        Json::Bool(setting) => vec![setting(from_value(value)?)],
        Json::U32(setting) => vec![setting(from_value(value)?)],
        Json::U64(setting) => vec![setting(from_value(value)?)],
        Json::Size(setting) => {
            vec![setting(from_value::<Size>(value)?.bytes().map_err(|it| it.line())?.0)]
        }
        Json::Text => vec![(row.parse)(&from_value::<String>(value)?)?],
        Json::Map(setting) => {
            let entries: BTreeMap<String, Option<String>> = from_value(value)?;
            entries
                .into_iter()
                .map(|(key, value)| setting(key, value.unwrap_or_default()))
                .collect()
        }
    })
}

impl JsonSchema for Settings {
    fn schema_name() -> Cow<'static, str> {
        "Settings".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let property = |row: &Setting| {
            let mut schema = match row.field.json {
                Json::Bool(_) => generator.subschema_for::<Option<bool>>(),
                Json::U32(_) => generator.subschema_for::<Option<u32>>(),
                Json::U64(_) => generator.subschema_for::<Option<u64>>(),
                Json::Size(_) => generator.subschema_for::<Option<Size>>(),
                Json::Text => generator.subschema_for::<Option<String>>(),
                Json::Map(_) => {
                    generator.subschema_for::<Option<BTreeMap<String, Option<String>>>>()
                }
            };
            if let Some(help) = row.field.help {
                schema.insert("description".to_owned(), help.into());
            }
            (row.field.name.to_owned(), schema.to_value())
        };
        let properties: Map<_, _> = TABLE.iter().map(property).collect();
        json_schema!({
            "description": "The settings of a volume. Those that are missing stay as they are. So do those \
                that are null, unless the type of the body is application/merge-patch+json.",
            "type": "object",
            "properties": properties,
            "additionalProperties": false,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(body: Value) -> String {
        let text = |it: Settings| it.given.iter().map(|it| format!("{it}; ")).collect();
        from_value(body).map_or_else(|error| error.to_string(), text)
    }

    #[test]
    fn each_type_of_field_is_read() {
        let body = json!({
            "iops": 5, "bytes_per_second": "1MiB", "burst_ms": null, "labels": { "a": "b", "c": "" },
            "compress": false, "cold_code": "4+2", "replication": 0,
        });
        assert_eq!(
            read(body),
            "5 IOPS; 1.0 MiB/s; label a=b; label c=; no compression; cold code 4+2; the cluster's replication; "
        );
    }

    #[test]
    fn null_can_remove_every_setting() {
        let nulls = TABLE.iter().map(|row| (row.field.name.to_owned(), Value::Null));
        let settings = Settings::try_from(Map::from_iter(nulls)).unwrap();
        assert!(settings.given.is_empty());
        let removals = settings.with_removals(&[("a".to_owned(), "b".to_owned())].into());
        assert_eq!(removals.len(), TABLE.len());
        assert!(removals.contains(&VolumeSetting::Label("a".to_owned(), String::new())));
        assert!(removals.contains(&VolumeSetting::ColdAfterMs(7 * 24 * 3_600_000)));
    }

    #[test]
    fn a_wrong_field_is_named() {
        assert!(read(json!({ "iops": "5" })).starts_with("`iops`: invalid type"));
        assert!(read(json!({ "cold_code": "9+9" })).starts_with("`cold_code`: "));
        assert!(read(json!({ "copies": null })).starts_with("unknown field `copies`"));
    }
}
