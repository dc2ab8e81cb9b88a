//! Backups, stores and mirrors as programs get them.

use serde::Serialize;
use torus_backup::{Manifest, Mirror, Row, StoreSettings};
use uuid::Uuid;

use super::owned;
use super::status::{BackupsRecord, DefaultRecord};
use super::volumes::TransferRecord;
use crate::backups::jobs::Created;
use crate::clock::utc;
use crate::declare::record;
use crate::status::backups::BackupStatus;
use crate::status::problems::Problem;

/// The result of a command for backups, stores or mirrors.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum BackupResult<'a> {
    Backups {
        backups: Vec<BackupRecord>,
        warnings: &'a [String],
    },
    Created {
        backups: Vec<Created>,
    },
    Status {
        #[serde(flatten)]
        status: BackupsRecord,
        problems: &'a [Problem],
    },
    Defaults {
        defaults: Vec<DefaultRecord>,
    },
    Exported {
        exported: String,
        file: String,
        #[serde(flatten)]
        transfer: TransferRecord,
    },
    Waited {
        jobs: usize,
    },
    Cancelled {
        cancelled: &'a str,
    },
    Stores {
        stores: Vec<StoreRecord>,
    },
    StoreAdded {
        name: &'a str,
        created: bool,
    },
    Mirrors {
        mirrors: Vec<MirrorRecord>,
    },
    Changed {
        name: &'a str,
    },
}

record! {
    pub fn backup(manifest: &Manifest) -> BackupRecord: serde::Deserialize {
        name: String = manifest.name(),
        volume: String = manifest.volume.name.clone(),
        created: String = utc(manifest.point.at_ms),
        created_ms: u64 = manifest.point.at_ms,
        size: u64 = manifest.volume.size,
        sent: u64 = manifest.sent_bytes,
        encrypted: bool = manifest.volume.key.is_some(),
        scheduled: bool = manifest.is_scheduled,
        origin: Uuid = manifest.cluster,
        /// The same for all backups of one volume, whatever its names were.
        series: String = manifest.series().to_owned(),
        current_volume: Option<String> = manifest.current_name.clone(),
        /// The bytes that only this backup needs, before compression. Only if that was asked for.
        #[serde(skip_serializing_if = "Option::is_none")]
        frees: Option<u64> = manifest.frees,
    }
}

record! {
    pub fn store(row: &Row<StoreSettings>) -> StoreRecord {
        name: String = row.key.clone(),
        url: String = row.value.url.clone(),
        endpoint: Option<String> = row.value.endpoint.clone(),
        region: Option<String> = row.value.region.clone(),
        encrypted: bool = row.value.is_encrypted,
        read_only: bool = row.value.is_read_only,
        bytes_per_second: Option<u64> = Some(row.value.rate).filter(|rate| *rate > 0),
        virtual_hosted: bool = row.value.is_virtual_hosted,
        verify_every_ms: Option<u64> = row.value.verify_every_ms,
        append_only: bool = row.value.is_append_only,
        lock_for_ms: Option<u64> = row.value.lock_for_ms,
        as_of_ms: Option<u64> = row.value.as_of_ms,
    }
}

record! {
    pub fn mirror(row: &Row<Mirror>, status: &BackupStatus) -> MirrorRecord {
        name: String = row.key.clone(),
        role: &'static str = row.value.role.name(),
        store: String = row.value.store.clone(),
        volumes: Vec<String> = owned(status.names(&row.value.volumes)),
        every_ms: u64 = row.value.every_ms,
        copy_ms: Option<u64> = row.value.common.as_ref().map(|point| point.at_ms),
        snapshot: Option<String> =
            row.value.common.as_ref().map(|point| Mirror::prefix(&row.key) + &point.name),
    }
}
