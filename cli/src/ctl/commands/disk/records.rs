//! The results of `torusctl disk` and `host`, as programs get them.

use serde::{Deserialize, Serialize};
use torus_client::status::peers::DiskFaults;
use uuid::Uuid;

/// What the label of a drive says.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Drive {
    pub(super) model: Option<String>,
    pub(super) serial: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct DiskRecord {
    pub(super) data_dir: String,
    pub(super) device: Option<String>,
    pub(super) service: String,
    pub(super) config: String,
    pub(super) id: Option<u64>,
    pub(super) uuid: Option<Uuid>,
    pub(super) address: Option<String>,
    pub(super) http_address: Option<String>,
    pub(super) drives: Vec<Drive>,
}

#[derive(Debug, Serialize)]
pub(super) struct DiskList {
    pub(super) disks: Vec<Listed>,
    /// `None` unless the user is root: nobody else can read what is on a device.
    pub(super) unused_devices: Option<Vec<UnusedDevice>>,
    /// Those that `disk add` refuses, also with `--wipe`. `None` like the unused ones.
    pub(super) other_devices: Option<Vec<OtherDevice>>,
}

#[derive(Debug, Serialize)]
pub(super) struct OtherDevice {
    pub(super) device: String,
    pub(super) size: u64,
    #[serde(flatten)]
    pub(super) drive: Drive,
    pub(super) reason: String,
    /// How to release it.
    pub(super) hint: Option<String>,
    /// The peer whose data it has, and the cluster of that peer.
    pub(super) peer: Option<Uuid>,
    pub(super) cluster: Option<Uuid>,
}

#[derive(Debug, Serialize)]
pub(super) struct UnusedDevice {
    pub(super) device: String,
    pub(super) size: u64,
    #[serde(flatten)]
    pub(super) drive: Drive,
    /// What only `--wipe` erases.
    pub(super) content: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Listed {
    #[serde(flatten)]
    pub(super) disk: DiskRecord,
    pub(super) service_state: String,
    pub(super) state: Option<String>,
    pub(super) size: Option<u64>,
    pub(super) used: Option<u64>,
    pub(super) faults: Option<DiskFaults>,
}

/// What a command has changed, and what is left to do for the administrator.
#[derive(Debug, Default, Serialize)]
pub(super) struct DiskChange {
    #[serde(skip)]
    pub(super) text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) added: Option<DiskRecord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) removed: Option<DiskRecord>,
    pub(super) to_do: Vec<String>,
}

impl From<DiskChange> for crate::report::Report {
    fn from(change: DiskChange) -> Self {
        Self::new(change.text.clone() + &tasks(&change.to_do), change)
    }
}

/// The result of `host init` and `host join`.
#[derive(Debug, Serialize)]
pub(super) struct HostAdded {
    pub(super) host: String,
    pub(super) added: Option<DiskRecord>,
    pub(super) hosts: usize,
    pub(super) replication: u32,
    /// The file with those of the user.
    pub(super) credentials: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ticket: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) console: Option<String>,
    pub(super) to_do: Vec<String>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct HostLeft {
    pub(super) removed: Vec<DiskRecord>,
    pub(super) to_do: Vec<String>,
}

pub(super) fn tasks(to_do: &[String]) -> String {
    to_do.iter().map(|task| format!("To do: {task}\n")).collect()
}
