//! Records how much of a log was acknowledged, so that a starting node can tell a torn write from lost data.
//!
//! The record is changed only after the sync that it describes, so it never claims too much. It is synced within a second
//! after that, and no write waits for it. So a loss goes unnoticed here only if the disk damages the writes of that second
//! and the power fails in it too. The leader then notices that entries are missing, and
//! [takes the node back](crate::node).
//!
//! It is a [small file](crate::small_file) within one sector, and is overwritten in place. Integers are little-endian.
//!
//! | offset | size | field        | meaning                                             |
//! |-------:|-----:|--------------|-----------------------------------------------------|
//! |      0 |    8 | sequence     | RocksDB's sequence number of the last synced change |
//! |      8 |    8 | manifest     | the number of the manifest                          |
//! |     16 |    8 | manifest len | how many of its bytes are synced                    |

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use parking_lot::Mutex;

use crate::small_file;

pub(super) const NAME: &str = "ACKNOWLEDGED";
const MAGIC: &[u8; 8] = b"TorusAck";

/// The part of the log that must survive a crash. The default requires nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Acknowledged {
    pub(super) sequence: u64,
    pub(super) manifest: ManifestEnd,
}

/// A position in the manifests. RocksDB deletes files based on the changes before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ManifestEnd {
    pub(super) number: u64,
    pub(super) len: u64,
}

impl Acknowledged {
    /// Reads the record. `None` if the file is missing or damaged. Versions up to 0.3.0 do not write it.
    pub(super) fn read(dir: &Path) -> io::Result<Option<Self>> {
        let content = small_file::read(MAGIC, &dir.join(NAME))?.unwrap_or_default();
        let ([sequence, number, len], []) = content.as_chunks() else { return Ok(None) };
        let [sequence, number, len] = [*sequence, *number, *len].map(u64::from_le_bytes);
        Ok(Some(Self { sequence, manifest: ManifestEnd { number, len } }))
    }

    /// Replaces the file; durable on return.
    pub(super) fn store(self, dir: &Path) -> io::Result<()> {
        small_file::replace(&dir.join(NAME), &self.encode())
    }

    fn encode(self) -> Vec<u8> {
        let fields = [self.sequence, self.manifest.number, self.manifest.len];
        small_file::encode(MAGIC, fields.map(u64::to_le_bytes).as_flattened())
    }
}

/// The file `ACKNOWLEDGED` of an open log.
pub(super) struct AcknowledgedFile {
    file: File,
    written: Mutex<Acknowledged>,
    synced: Mutex<Acknowledged>,
}

impl AcknowledgedFile {
    /// Opens the file, and creates it if it is missing or damaged.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let found = Acknowledged::read(dir)?;
        let nothing = Acknowledged::default();
        if found.is_none() {
            nothing.store(dir)?;
        }
        let file = File::options().write(true).open(dir.join(NAME))?;
        // The content counts as unsynced, because a killed process may not have synced it.
        Ok(Self {
            file,
            written: Mutex::new(found.unwrap_or(nothing)),
            synced: Mutex::new(nothing),
        })
    }

    pub(super) fn get(&self) -> Acknowledged {
        *self.written.lock()
    }

    /// Changes the file, without a sync.
    pub(super) fn update(&self, change: impl FnOnce(&mut Acknowledged)) -> io::Result<()> {
        let mut written = self.written.lock();
        change(&mut written);
        self.file.write_all_at(&written.encode(), 0)
    }

    /// Makes the changes durable, if there are any.
    pub(super) fn sync(&self) -> io::Result<()> {
        let mut synced = self.synced.lock();
        let written = self.get();
        if written != *synced {
            self.file.sync_data()?;
            *synced = written;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let dir = tempfile::tempdir().unwrap();
        let manifest = ManifestEnd { number: 5, len: 0x0201 };
        let example = Acknowledged { sequence: 7, manifest };
        let file = AcknowledgedFile::open(dir.path()).unwrap();
        file.update(|now| *now = example).unwrap();
        #[rustfmt::skip]
        let content = [
            7, 0, 0, 0, 0, 0, 0, 0,
            5, 0, 0, 0, 0, 0, 0, 0,
            1, 2, 0, 0, 0, 0, 0, 0,
        ];
        assert_eq!(
            small_file::read(b"TorusAck", &dir.path().join(NAME)).unwrap().unwrap(),
            content
        );
        assert_eq!(Acknowledged::read(dir.path()).unwrap(), Some(example));
    }
}
