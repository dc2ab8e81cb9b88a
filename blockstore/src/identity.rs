//! The identity of a data directory: the peer's UUID, the cluster that its blocks belong to, and
//! the lock against a second process.
//!
//! It is separate from the store, because a daemon needs its UUID to join a cluster, and learns the
//! block size only after that. The store's superblock has the UUID too, so a missing file `peer` is restored.
//! A missing file `cluster` is written when the daemon opens its store as a member of a cluster.
//!
//! The [files](SmallFile) `peer` and `cluster` contain 16 bytes each: a UUID in network order.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::data_file::{BLOCK_DIR, Source};
use crate::disk::{DirLock, Disk, Inode};
use crate::small_file::{SmallFile, length_of, replace_file};
use crate::superblock::owner;
use crate::{DataFile, Error, PeerId};

const PEER: SmallFile<[u8; 16]> = SmallFile::new(b"TORUSPID", 1);
const CLUSTER: SmallFile<[u8; 16]> = SmallFile::new(b"TORUSCLU", 1);

/// A data directory that this process has locked.
pub struct PeerIdentity {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    peer: PeerId,
    /// The inode of the locked directory.
    inode: Option<Inode>,
    /// The content of the small files. The mutex is held while one of them is written.
    contents: Mutex<BTreeMap<DataFile, Vec<u8>>>,
    _lock: Box<dyn Send + Sync>,
}

impl PeerIdentity {
    /// Locks the data directory. Creates it with the identity `fresh` if it does not exist.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, fresh: PeerId) -> Result<Self, Error> {
        Self::open_or(disk, dir, |disk| {
            let blocks = dir.join(BLOCK_DIR);
            let has_blocks = disk.exists(&blocks).map_err(Error::io("access", &blocks))?;
            // The ring places these blocks by the old UUID, so a new one would orphan them.
            if has_blocks { owner(disk, &blocks) } else { Ok(fresh) }
        })
    }

    /// Locks a data directory that has lost all files with its peer ID, and gives it the ID `known`.
    pub fn restore(disk: Arc<dyn Disk>, dir: &Path, known: PeerId) -> Result<Self, Error> {
        Self::open_or(disk, dir, |_| Ok(known))
    }

    fn open_or(
        disk: Arc<dyn Disk>,
        dir: &Path,
        without_file: impl FnOnce(&dyn Disk) -> Result<PeerId, Error>,
    ) -> Result<Self, Error> {
        disk.create_dir(dir).map_err(Error::io("create", dir))?;
        let lock = match disk.lock_dir(dir).map_err(Error::io("lock", dir))? {
            DirLock::Held(lock) => lock,
            DirLock::Taken { pid } => return Err(Error::InUse { dir: dir.to_owned(), pid }),
        };
        let path = DataFile::Peer.path(dir);
        let peer = if disk.exists(&path).map_err(Error::io("access", &path))? {
            Self::peer_in(&*disk, dir)?
        } else {
            let peer = without_file(&*disk)?;
            replace_file(&*disk, &path, &PEER.encode(&peer.encode()))?;
            peer
        };
        let inode = disk.inode(dir).map_err(Error::io("access", dir))?;
        let contents = Mutex::new([(DataFile::Peer, PEER.encode(&peer.encode()))].into());
        Ok(Self { disk, dir: dir.to_owned(), peer, inode, contents, _lock: lock })
    }

    /// Reads the peer ID of a data directory without locking it, so its daemon may be running.
    pub fn peer_in(disk: &dyn Disk, dir: &Path) -> Result<PeerId, Error> {
        PEER.read(disk, &DataFile::Peer.path(dir)).map(PeerId::decode)
    }

    pub fn peer(&self) -> PeerId {
        self.peer
    }

    /// The data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The path of a file in the data directory.
    pub fn path(&self, file: DataFile) -> PathBuf {
        file.path(&self.dir)
    }

    /// The disk that the data directory is on.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// The cluster that the blocks belong to. `None` if the data directory never had blocks.
    pub fn cluster(&self) -> Result<Option<uuid::Uuid>, Error> {
        if !self.has(DataFile::Cluster)? {
            return Ok(None);
        }
        CLUSTER
            .read(&*self.disk, &self.path(DataFile::Cluster))
            .map(uuid::Uuid::from_bytes)
            .map(Some)
    }

    /// Fails if the blocks belong to another cluster or are missing. Without its blocks the peer
    /// would report them as never written.
    pub fn check_cluster(&self, cluster: uuid::Uuid) -> Result<(), Error> {
        let Some(found) = self.cluster()? else { return Ok(()) };
        if found != cluster {
            return Err(Error::OtherCluster { dir: self.dir.clone(), found, expected: cluster });
        }
        if self.lacks_blocks()? {
            let what = "it is missing; mount its disk, or, if the disk is lost, start a new peer in \
                        another data directory ('torusctl recover' restores the metadata if no other \
                        daemon has it)";
            return Err(Error::Damaged { path: self.block_dir(), what });
        }
        Ok(())
    }

    /// Fails if the data directory was deleted, moved or unmounted after it was opened.
    pub fn check_present(&self) -> Result<(), Error> {
        self.is_in_place()?.then_some(()).ok_or_else(|| Error::deleted(self.dir.clone()))
    }

    /// Whether the path of the data directory still refers to the directory that was locked.
    pub(crate) fn is_in_place(&self) -> Result<bool, Error> {
        let found = self.disk.inode(&self.dir).map_err(Error::io("access", &self.dir))?;
        Ok(found == self.inode)
    }

    /// Whether the data directory had a store that is now missing.
    pub fn lacks_blocks(&self) -> Result<bool, Error> {
        let blocks = self.block_dir();
        let exists = self.disk.exists(&blocks).map_err(Error::io("access", &blocks))?;
        Ok(self.cluster()?.is_some() && !exists)
    }

    /// Durably records that the data directory contains blocks of `cluster`.
    pub fn bind_cluster(&self, cluster: uuid::Uuid) -> Result<(), Error> {
        let bytes = CLUSTER.encode(cluster.as_bytes());
        if self.cluster()? == Some(cluster) {
            self.remember(DataFile::Cluster, bytes);
            return Ok(());
        }
        self.replace(DataFile::Cluster, bytes)
    }

    /// Keeps what was read from a small file, so that it can be written again.
    pub fn remember(&self, file: DataFile, content: Vec<u8>) {
        assert_eq!(file.source(), Source::Memory, "{file:?}");
        self.contents.lock().insert(file, content);
    }

    /// Replaces a small file atomically and durably, and [remembers](Self::remember) it.
    pub fn replace(&self, file: DataFile, content: Vec<u8>) -> Result<(), Error> {
        self.write_with(file, content, replace_file)
    }

    /// Like [`replace`](Self::replace), but writes the file with `write`.
    pub(crate) fn write_with(
        &self,
        file: DataFile,
        content: Vec<u8>,
        write: impl FnOnce(&dyn Disk, &Path, &[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        assert_eq!(file.source(), Source::Memory, "{file:?}");
        let mut contents = self.contents.lock();
        write(&*self.disk, &self.path(file), &content)?;
        contents.insert(file, content);
        Ok(())
    }

    /// Whether a remembered small file is missing or empty. Other content is left alone: an older
    /// stamp must stay, because it shows that older files were restored.
    pub(crate) fn has_lost(&self, file: DataFile) -> Result<bool, Error> {
        let is_known = self.contents.lock().contains_key(&file);
        Ok(is_known && length_of(&*self.disk, &self.path(file))?.unwrap_or(0) == 0)
    }

    /// Rewrites a small file from its remembered content.
    pub(crate) fn write_again(&self, file: DataFile) -> Result<(), Error> {
        let contents = self.contents.lock();
        contents.get(&file).map_or(Ok(()), |it| replace_file(&*self.disk, &self.path(file), it))
    }

    pub(crate) fn inode(&self, file: DataFile) -> Result<Option<Inode>, Error> {
        let path = self.path(file);
        self.disk.inode(&path).map_err(Error::io("access", &path))
    }

    pub(crate) fn has(&self, file: DataFile) -> Result<bool, Error> {
        let path = self.path(file);
        self.disk.exists(&path).map_err(Error::io("access", &path))
    }

    pub(crate) fn block_dir(&self) -> PathBuf {
        self.dir.join(BLOCK_DIR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{OsDisk, SimDisk};

    const FRESH: PeerId = PeerId(uuid::Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10));

    #[test]
    fn blocks_of_another_cluster_and_missing_blocks_are_detected() {
        let disk = SimDisk::new(1, 1 << 20).shared();
        let dir = Path::new("/data");
        let identity = PeerIdentity::open(Arc::clone(&disk), dir, FRESH).unwrap();
        let (ours, theirs) = (uuid::Uuid::from_u128(1), uuid::Uuid::from_u128(2));
        identity.check_cluster(ours).unwrap();
        disk.create_dir(&dir.join(BLOCK_DIR)).unwrap();
        identity.bind_cluster(ours).unwrap();
        identity.check_cluster(ours).unwrap();
        let refused = identity.check_cluster(theirs);
        assert!(matches!(refused, Err(Error::OtherCluster { .. })), "{refused:?}");
        let without = SimDisk::new(2, 1 << 20).shared();
        let identity = PeerIdentity::open(without, dir, FRESH).unwrap();
        identity.bind_cluster(ours).unwrap();
        let refused = identity.check_cluster(ours);
        assert!(matches!(refused, Err(Error::Damaged { .. })), "{refused:?}");
    }

    #[test]
    fn golden_bytes() {
        #[rustfmt::skip]
        let bytes = [
            b'T', b'O', b'R', b'U', b'S', b'P', b'I', b'D',
            1, 0, 0, 0,
            1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16,
        ];
        let file = PEER.encode(&FRESH.encode());
        assert_eq!(file, [&bytes[..], &crc32fast::hash(&bytes).to_le_bytes()].concat());
        assert_eq!(PEER.decode(Path::new("peer"), &file).unwrap(), FRESH.encode());
    }

    #[test]
    fn the_peer_id_does_not_change() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        let first = PeerIdentity::open(OsDisk::shared(), &path, FRESH).unwrap();
        let second = PeerIdentity::open(OsDisk::shared(), &path, PeerId::random());
        let error = second.err().unwrap();
        assert!(matches!(error, Error::InUse { .. }), "{error}");
        drop(first);
        let again = PeerIdentity::open(OsDisk::shared(), &path, PeerId::random()).unwrap();
        assert_eq!(again.peer(), FRESH);
    }

    #[test]
    fn a_returned_peer_id_survives_a_crash() {
        let dir = Path::new("/data");
        for operations in 0.. {
            let disk = SimDisk::new(1, 1 << 20);
            disk.crash_after(operations);
            let acknowledged =
                PeerIdentity::open(disk.shared(), dir, FRESH).map(|identity| identity.peer());
            for seed in 0..8 {
                let other = PeerId::random();
                let after = disk.after_crash(seed);
                let found = PeerIdentity::open(after.shared(), dir, other).unwrap().peer();
                assert!(found == FRESH || acknowledged.is_err() && found == other);
            }
            if acknowledged.is_ok() {
                return;
            }
        }
    }
}
