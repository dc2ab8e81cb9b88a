//! The options that describe new credentials.

use std::borrow::Cow;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, ValueEnum};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use torus_dial::Access;
use torus_metadata::Volume;

use crate::clock::duration;
use crate::name::id_in;
use crate::size::Bytes;

#[derive(Debug, Args)]
pub struct NewCredentials {
    /// Who gets them, such as the host that mounts the volume: up to 63 letters, digits, '-', '.', '_' and '@'
    pub name: String,
    /// A volume that may be used: V:ro to read it, V:rw or V also to write
    #[arg(long = "volume", value_name = "VOLUME[:ro|:rw]")]
    pub volumes: Vec<Grant>,
    /// Let the client create, use and delete volumes of its own, up to this total size
    #[arg(long, value_name = "SIZE")]
    pub max_size: Option<Bytes>,
    /// What the credentials allow
    #[arg(long, value_name = "ROLE", default_value = "client")]
    pub role: RoleName,
    /// How long they are valid, like 90days
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10years")]
    pub ttl: Duration,
    /// Let them end after --ttl even if they are in use; otherwise each renewal extends them
    #[arg(long, requires = "ttl")]
    pub fixed_end: bool,
    /// The file [default: NAME.pem]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// What credentials allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleName {
    /// Use the given volumes
    Client,
    /// Read the given volumes; create, read and delete their snapshots
    Backup,
    /// For torus-csi: create volumes, and use and delete those that were created under this name
    Controller,
    /// For torus-csi: use a volume of a controller, if Kubernetes shows its ticket
    Node,
    /// Everything except deleting data and managing credentials
    Operator,
    /// Everything
    Admin,
    /// See everything except the content of volumes, and change nothing
    Viewer,
    /// Create, use, back up, restore and delete all volumes, but change nothing else
    Automation,
}

/// The derived one would have a schema for each role, because of their comments.
impl JsonSchema for RoleName {
    fn schema_name() -> Cow<'static, str> {
        "RoleName".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let values = Self::value_variants().iter().filter_map(Self::to_possible_value);
        let names: Vec<_> = values.map(|it| it.get_name().to_owned()).collect();
        json_schema!({ "type": "string", "enum": names })
    }
}

/// A volume that a client may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub volume: String,
    pub access: Access,
}

impl Grant {
    /// Takes no pattern: users would expect it to cover volumes that are created later.
    pub fn is_for(&self, volume: &Volume) -> bool {
        self.volume == volume.name || id_in(&self.volume) == Some(volume.id)
    }
}

impl FromStr for Grant {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (volume, access) = match text.rsplit_once(':').filter(|_| id_in(text).is_none()) {
            None => (text, Access::Write),
            Some((volume, "rw")) => (volume, Access::Write),
            Some((volume, "ro")) => (volume, Access::Read),
            Some(_) => return Err("write VOLUME:ro to allow reading, or VOLUME:rw"),
        };
        Ok(Self { volume: volume.to_owned(), access })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_may_be_read_only() {
        let parse = |text: &str| text.parse::<Grant>().map(|grant| (grant.volume, grant.access));
        assert_eq!(parse("disk"), Ok(("disk".to_owned(), Access::Write)));
        assert_eq!(parse("disk:rw"), Ok(("disk".to_owned(), Access::Write)));
        assert_eq!(parse("disk:ro"), Ok(("disk".to_owned(), Access::Read)));
        assert_eq!(parse("id:7"), Ok(("id:7".to_owned(), Access::Write)));
        assert_eq!(parse("id:7:ro"), Ok(("id:7".to_owned(), Access::Read)));
        assert!(parse("disk:x").is_err());
    }
}
