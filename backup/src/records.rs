//! What the metadata keeps about stores, schedules and backups, in CBOR. Times are in milliseconds since 1970.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use torus_blockstore::{PeerId, VolumeId};
use torus_metadata_core::{Snapshot, Volume};

use crate::ids::random_name;
use crate::schedule::{CopyTime, stamp};
use crate::world::now_ms;
use crate::{DayStart, Schedule};

/// A backup store. The key is its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct StoreSettings {
    #[n(0)]
    pub url: String,
    #[n(1)]
    pub endpoint: Option<String>,
    #[n(2)]
    pub region: Option<String>,
    /// Bytes per second that the whole cluster may send; 0 is no limit.
    #[n(3)]
    pub rate: u64,
    #[n(4)]
    pub is_read_only: bool,
    /// This and the next are read from the store when it is added.
    #[n(5)]
    pub id: u64,
    #[n(6)]
    pub is_encrypted: bool,
    /// The authorities of the S3 server's certificate, in PEM. They replace those of the system.
    #[n(7)]
    pub authorities: Option<String>,
    /// Whether the bucket is a part of the host name, and not of the path.
    #[n(8)]
    #[cbor(default)]
    pub is_virtual_hosted: bool,
    /// The peers that have tried to open it, each with why it could not.
    #[n(9)]
    #[cbor(default)]
    pub checks: BTreeMap<PeerId, Option<String>>,
    /// How often the peers read all backups of a volume. `None`: never.
    #[n(10)]
    pub verify_every_ms: Option<u64>,
    /// Whether uploads to S3 have a checksum. Buckets with Object Lock demand one, and some servers refuse it.
    #[n(11)]
    #[cbor(default)]
    pub has_checksums: bool,
    /// The cluster deletes nothing in it, as its keys may not.
    #[n(12)]
    #[cbor(default)]
    pub is_append_only: bool,
    /// The peers keep all backups locked for this long ahead.
    #[n(13)]
    pub lock_for_ms: Option<u64>,
    /// It is read as it was at this time. Only for a read-only store in S3.
    #[n(14)]
    pub as_of_ms: Option<u64>,
}

/// What only daemons may read. The key is that of its store or its job.
#[derive(Clone, Default, Encode, Decode)]
pub struct Secret {
    /// The ID of the access key, its secret, and the token of a session.
    #[n(0)]
    pub s3: Option<(String, String, Option<String>)>,
    /// The private key, and lines of `known_hosts`.
    #[n(1)]
    pub ssh: Option<(String, String)>,
    /// Encrypts the objects of a store.
    #[n(2)]
    pub key: Option<[u8; 32]>,
    /// The address of an import, which may contain a password.
    #[n(3)]
    pub url: Option<String>,
    /// The hash of a sample of the imported image.
    #[n(4)]
    pub sample: Option<[u8; 32]>,
}

/// A schedule of volumes that are taken at the same moment. The key is random, and is also that of its job.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Plan {
    #[n(0)]
    pub volumes: Vec<VolumeId>,
    #[n(1)]
    pub schedule: Schedule,
    /// `None`: it takes only snapshots.
    #[n(2)]
    pub store: Option<String>,
    #[n(3)]
    pub created_ms: u64,
    /// When its last snapshots were taken; 0 before the first.
    #[n(4)]
    pub last_ms: u64,
    /// `None`: midnight in UTC.
    #[n(5)]
    pub day_start: Option<DayStart>,
    #[n(6)]
    #[cbor(default)]
    pub kind: PlanKind,
    /// Until when its days had another start, and which.
    #[n(7)]
    pub former_start: Option<(u64, Option<DayStart>)>,
}

/// Defaults and exemptions are plans without volumes, which version 0.1 ignores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum PlanKind {
    /// An admin has set it for its volumes.
    #[default]
    #[n(0)]
    Own,
    /// The defaults have given it to its one volume.
    #[n(1)]
    Inherited,
    /// For the volumes that have this label, as `KEY` or `KEY=VALUE`, or for all.
    #[n(2)]
    Default(#[n(0)] Option<String>),
    /// No default applies to this volume.
    #[n(3)]
    Exemption(#[n(0)] VolumeId),
}

/// A moment at which snapshots were taken.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Point {
    /// The time and random digits.
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub at_ms: u64,
}

/// The backups of one volume in one store.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Series {
    #[n(0)]
    pub store: String,
    #[n(1)]
    pub volume: VolumeId,
    /// Its folder in the store. It is random, so no other cluster adds to it.
    #[n(2)]
    pub folder: String,
    /// The key and the ID of the last job that has begun. Others wait while it exists.
    #[n(3)]
    pub job: (String, u64),
    #[n(4)]
    pub last: Option<LastBackup>,
    /// What went wrong outside of a running job.
    #[n(5)]
    pub problem: Option<String>,
    /// Backups with lower numbers are no base for another, because damage was found.
    #[n(6)]
    pub trusted_from: u64,
    /// When the backup that was then the last one was read completely, and had no damage.
    #[n(7)]
    pub verified_ms: Option<u64>,
    /// When it began, or its backups were last verified, with whatever result. Version 0.1 leaves it 0.
    #[n(8)]
    #[cbor(default)]
    pub checked_ms: u64,
    /// The names of the backups in which damage was found, by their numbers.
    #[n(9)]
    #[cbor(default)]
    pub damaged: BTreeMap<u64, String>,
    /// The manifest of the last job may be on its way to the store, even if that job was cancelled.
    #[n(10)]
    #[cbor(default)]
    pub is_ending: bool,
    #[n(11)]
    pub lock: Option<Lock>,
    /// Why the last attempt to lock its backups failed.
    #[n(12)]
    pub lock_failure: Option<String>,
}

/// The backups of a series up to this number cannot be destroyed before this time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Lock {
    #[n(0)]
    pub number: u64,
    #[n(1)]
    pub until_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LastBackup {
    #[n(0)]
    pub point: Point,
    #[n(1)]
    pub number: u64,
    /// What it has added to the store.
    #[n(2)]
    pub sent_bytes: u64,
}

/// The URL and the endpoint of a store, and the time as of which it is read.
pub(crate) type Address = (String, Option<String>, Option<u64>);

impl Plan {
    /// Its first run is due at once.
    pub fn new(volumes: Vec<VolumeId>, schedule: Schedule, store: Option<String>) -> Self {
        Self {
            volumes,
            schedule,
            store,
            created_ms: now_ms(),
            last_ms: 0,
            day_start: None,
            kind: PlanKind::Own,
            former_start: None,
        }
    }

    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        self.schedule.is_due(self.day_start.as_ref(), self.last_ms, now_ms)
    }

    /// The copies that it does not keep, of all in the order in which they were made. A default leaves those of earlier
    /// schedules alone: nobody has chosen it for them.
    pub(crate) fn expired<T>(&self, mut all: Vec<T>, time: impl Fn(&T) -> CopyTime) -> Vec<T> {
        all.retain(|it| {
            self.kind != PlanKind::Inherited || time(it).0 >= self.created_ms.saturating_sub(999)
        });
        self.schedule.expired(all, time)
    }

    /// The time of a snapshot that it has taken.
    pub(crate) fn time_of(&self, ms: u64) -> CopyTime {
        let former = self.former_start.as_ref().filter(|(until_ms, _)| ms < *until_ms);
        (ms, former.map_or(&self.day_start, |(_, start)| start).clone())
    }

    /// Makes it the successor of another one.
    pub(crate) fn after(self, former: &Self, now_ms: u64) -> Self {
        let changed =
            (self.day_start != former.day_start).then(|| (now_ms, former.day_start.clone()));
        Self { former_start: changed.or_else(|| former.former_start.clone()), ..self }
    }
}

impl StoreSettings {
    /// Why peers cannot open it. Each line names its peer.
    pub fn failures(&self) -> impl Iterator<Item = &String> {
        self.checks.values().flatten()
    }

    pub(crate) fn address(&self) -> Address {
        (self.url.clone(), self.endpoint.clone(), self.as_of_ms)
    }

    /// Until when objects are locked now. It moves in steps of half the period, as each step costs a request for every object.
    pub(crate) fn lock_end_ms(&self, now_ms: u64) -> Option<u64> {
        let step_ms = self.lock_for_ms?.div_ceil(2);
        Some((now_ms.checked_div(step_ms)? + 3).saturating_mul(step_ms))
    }

    pub fn is_s3(&self) -> bool {
        self.url.starts_with("s3://")
    }

    pub fn is_folder(&self) -> bool {
        self.url.starts_with("file:")
    }
}

impl Point {
    pub(crate) fn now() -> Self {
        let at_ms = now_ms();
        Self { name: format!("{}-{}", stamp(at_ms), &random_name()[..6]), at_ms }
    }

    /// Whether a snapshot was taken at a point and named by it. One that a user has named so has another time.
    pub(crate) fn has_named(prefix: &str, snapshot: &Snapshot) -> bool {
        snapshot.name.starts_with(&format!("{prefix}{}-", stamp(snapshot.created_ms)))
    }
}

impl Series {
    pub fn new(store: &str, volume: VolumeId, job: (String, u64)) -> Self {
        Self {
            store: store.to_owned(),
            volume,
            folder: random_name(),
            job,
            last: None,
            problem: None,
            trusted_from: 0,
            verified_ms: None,
            checked_ms: now_ms(),
            damaged: BTreeMap::new(),
            is_ending: false,
            lock: None,
            lock_failure: None,
        }
    }

    /// Whether its backups were last verified more than this long ago, or by a clock that was ahead by as much.
    pub fn is_unchecked_for(&self, ms: u64, now_ms: u64) -> bool {
        self.last.is_some() && self.checked_ms.abs_diff(now_ms) >= ms
    }

    /// The snapshot that its last backup was made from, if the volume still has that.
    pub fn snapshot_in<'a>(&self, volume: &'a Volume) -> Option<&'a Snapshot> {
        let Point { name, at_ms } = &self.last.as_ref().filter(|_| volume.id == self.volume)?.point;
        let name = Self::prefix(&self.store) + name;
        volume.snapshots.iter().find(|it| it.name == name && it.created_ms == *at_ms)
    }

    pub fn key(store: &str, volume: VolumeId) -> String {
        format!("{store}/{volume}")
    }

    /// How the names of the snapshots for this store begin.
    pub(crate) fn prefix(store: &str) -> String {
        format!("{}{store}-", Snapshot::OF_BACKUP)
    }
}
