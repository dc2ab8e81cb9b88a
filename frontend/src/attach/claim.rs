//! Only one process of a host serves a volume or a snapshot as a device. It locks a file in `/run/torus`.
//!
//! The file also says what the device belongs to. A device waits if its process is gone, and another volume or
//! snapshot may get the name meanwhile.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use torus_base::poll_until;
use torus_blockstore::VolumeId;
use torus_client::Failure;
use torus_client::clock::{Second, utc};
use torus_client::name::{SnapshotName, Source};
use torus_client::volumes::history::second_named;
use torus_dial::small_file;
use torus_metadata::Volume;
use torus_volume::HolderId;

const FOLDER: &str = "/run/torus";
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Another process of this host serves it.
#[derive(Debug, thiserror::Error)]
#[error("process {process} of this host serves {name} already; 'torusblk list' shows its device")]
pub(super) struct Served {
    name: String,
    process: u32,
}

/// The ID of a volume, and of its snapshot if that is attached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    volume: u64,
    snapshot: Option<u64>,
    /// Set for a second of its history.
    #[serde(default)]
    pub(super) second: Option<u64>,
}

impl Identity {
    /// `None` if there is no such snapshot.
    pub(super) fn of(volume: &Volume, source: &Source) -> Option<Self> {
        let whole = Self { volume: volume.id.get(), ..Self::default() };
        let Source::Snapshot(name) = source else { return Some(whole) };
        if let Some(Second(second)) = second_named(volume, &name.snapshot) {
            return Some(Self { second: Some(second), ..whole });
        }
        let snapshot = volume.snapshots.iter().find(|it| it.name == name.snapshot)?;
        Some(Self { snapshot: Some(snapshot.id.0), ..whole })
    }

    pub(super) fn volume(&self) -> Option<VolumeId> {
        VolumeId::new(self.volume)
    }

    /// The name that it has now; `None` if the snapshot was deleted.
    pub(super) fn name(&self, volume: &Volume) -> Option<Source> {
        let name = volume.name.clone();
        if let Some(second) = self.second {
            return Some(Source::Snapshot(SnapshotName {
                volume: name,
                snapshot: utc(Second(second).ms()),
            }));
        }
        let Some(id) = self.snapshot else { return Some(Source::Volume(name)) };
        let snapshot = volume.snapshots.iter().find(|snapshot| snapshot.id.0 == id)?;
        Some(Source::Snapshot(SnapshotName { volume: name, snapshot: snapshot.name.clone() }))
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Record {
    process: u32,
    source: Identity,
    /// The [`HolderId`] of the device. Older versions had none.
    #[serde(default)]
    holder: u64,
}

/// The right to serve a volume on this host, until it is dropped or the process ends.
#[derive(Debug)]
pub(super) struct Claim {
    file: File,
    record: Record,
}

impl Claim {
    /// Waits up to `limit` for a process that is about to end.
    pub(super) async fn take(source: &Source, limit: Duration) -> Result<Self, Failure> {
        let path = path(source);
        fs::create_dir_all(path.parent().unwrap_or(Path::new(FOLDER)))?;
        let mut file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path)?;
        let locked = poll_until(POLL_INTERVAL, limit, async || match file.try_lock() {
            Ok(()) => Ok(Some(())),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        });
        if locked.await?.is_none() {
            let process = read(&mut file)?.process;
            return Err(Served { name: source.to_string(), process }.into());
        }
        let record = read(&mut file)?;
        Ok(Self { file, record })
    }

    /// What the device belongs to.
    pub(super) fn source(&self) -> Identity {
        self.record.source
    }

    /// The device as a user of the volume.
    pub(super) fn holder(&self) -> HolderId {
        HolderId(self.record.holder)
    }

    /// Records what the device belongs to from now on.
    pub(super) fn record(&mut self, source: Identity, holder: HolderId) -> io::Result<()> {
        self.record = Record { process: std::process::id(), source, holder: holder.0 };
        self.file.rewind()?;
        self.file.set_len(0)?;
        self.file.write_all(&serde_json::to_vec(&self.record)?)
    }
}

/// What the device with this name belongs to, according to the process that served it last.
pub(super) fn source(name: &Source) -> io::Result<Identity> {
    Ok(read(&mut File::open(path(name))?)?.source)
}

/// The process that serves a volume on this host.
pub(super) fn server(source: &Source) -> io::Result<Option<u32>> {
    let mut file = match File::open(path(source)) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(None),
        Err(TryLockError::WouldBlock) => Ok(Some(read(&mut file)?.process)),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// An empty file is from a process that was killed before it could write.
fn read(file: &mut File) -> io::Result<Record> {
    file.rewind()?;
    let text = small_file::text_from(file)?;
    if text.is_empty() { Ok(Record::default()) } else { Ok(serde_json::from_str(&text)?) }
}

/// No name contains an `@`, so the volume's own file differs from those of its snapshots.
fn path(source: &Source) -> PathBuf {
    let file = match source {
        Source::Volume(_) => "@",
        Source::Snapshot(name) => &name.snapshot,
    };
    Path::new(FOLDER).join(source.volume()).join(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_and_snapshots_have_files_of_their_own() {
        let path = |name: &str| path(&name.parse().unwrap()).display().to_string();
        assert_eq!(path("disk"), "/run/torus/disk/@");
        assert_eq!(path("disk@mon"), "/run/torus/disk/mon");
    }
}
