//! Values that several operations take.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::error::Error;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, from_value};
use torus_client::Failure;
use torus_client::backups::schedules::{NewSchedule, NewSchedules, day_start};
use torus_client::size::Bytes;
use torus_client::volumes::settings::{Json, Setting, TABLE};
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

inputs! {
    #[derive(Default)]
    pub(crate) struct Schedules {
        /// Like `hourly:24 daily:7`, or `off`, or `default`.
        snapshots: Option<String>,
        /// In the same form.
        backups: Option<String>,
        /// By default, the only one.
        store: Option<String>,
        /// When days begin, like `02:30 Europe/Berlin`.
        at: Option<String>,
    }
}

impl Schedules {
    pub(crate) fn parse(self) -> Result<NewSchedules, Failure> {
        let parse = |text: Option<String>| {
            text.map(|it| it.parse::<NewSchedule>()).transpose().map_err(Failure::usage)
        };
        Ok(NewSchedules {
            day_start: self.at.as_deref().map(day_start).transpose().map_err(Failure::usage)?,
            snapshots: parse(self.snapshots)?,
            backups: parse(self.backups)?,
            store: self.store,
        })
    }
}

/// The settings of a volume, with a field for each row of their table.
#[derive(Default, Deserialize)]
#[serde(try_from = "Map<String, Value>")]
pub(crate) struct Settings(pub(crate) Vec<VolumeSetting>);

impl TryFrom<Map<String, Value>> for Settings {
    type Error = String;

    fn try_from(mut fields: Map<String, Value>) -> Result<Self, String> {
        let mut settings = Vec::new();
        for row in TABLE {
            let name = row.field.name;
            if let Some(value) = fields.remove(name).filter(|value| !value.is_null()) {
                settings.extend(read(row, value).map_err(|why| format!("`{name}`: {why}"))?);
            }
        }
        let Some(unknown) = fields.keys().next() else { return Ok(Self(settings)) };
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
            let entries: BTreeMap<String, String> = from_value(value)?;
            entries.into_iter().map(|(key, value)| setting(key, value)).collect()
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
                Json::Map(_) => generator.subschema_for::<Option<BTreeMap<String, String>>>(),
            };
            if let Some(help) = row.field.help {
                schema.insert("description".to_owned(), help.into());
            }
            (row.field.name.to_owned(), schema.to_value())
        };
        let properties: Map<_, _> = TABLE.iter().map(property).collect();
        json_schema!({
            "description": "The settings of a volume. Those that are missing or null stay as they are.",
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
        let text = |Settings(all)| all.iter().map(|it| format!("{it}; ")).collect();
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
    fn a_wrong_field_is_named() {
        assert!(read(json!({ "iops": "5" })).starts_with("`iops`: invalid type"));
        assert!(read(json!({ "cold_code": "9+9" })).starts_with("`cold_code`: "));
        assert!(read(json!({ "copies": null })).starts_with("unknown field `copies`"));
    }
}
