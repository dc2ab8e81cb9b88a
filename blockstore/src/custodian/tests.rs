//! Each file of a store is deleted, while it is open and while it is not.

use std::path::Path;

use super::*;
use crate::small_file::replace_file;
use crate::{
    BlockIndex, BlockKind, BlockRef, BlockStore, Disk, Epoch, INodeIndex, Mfile, MfileOptions,
    PeerId, Piece, ScrubPosition, Seal, SimDisk, VolumeId,
};

const DIR: &str = "/data";

struct Daemon {
    custodian: Custodian,
    store: Mfile,
    fences: Arc<FenceTable>,
}

fn path(file: DataFile) -> std::path::PathBuf {
    file.path(Path::new(DIR))
}

fn volume() -> VolumeId {
    VolumeId::new(1).unwrap()
}

fn block(index: u64) -> BlockRef {
    let (inode, index) = (INodeIndex(1), BlockIndex(index));
    BlockRef { volume: volume(), kind: BlockKind::Data, inode, index }
}

fn piece() -> BlockRef {
    Piece::all().last().unwrap().of(block(9))
}

impl Daemon {
    fn start(disk: &SimDisk) -> Result<Self, Error> {
        let identity = PeerIdentity::open(disk.shared(), Path::new(DIR), PeerId::random())?;
        let identity = Arc::new(identity);
        let options = MfileOptions { block_size: 4096, capacity_bytes: 8 * 4096 };
        let store = Mfile::open(Arc::clone(&identity), options)?;
        let fences = Arc::new(FenceTable::open(&identity)?);
        identity.bind_cluster(uuid::Uuid::from_u128(1))?;
        let custodian = Custodian::new(identity);
        custodian.add_store(Arc::clone(&fences));
        Ok(Self { custodian, store, fences })
    }

    /// One that has every file that can be written again.
    fn with_all_files() -> (SimDisk, Self) {
        let disk = SimDisk::new(1, 1 << 20);
        let daemon = Self::start(&disk).unwrap();
        let Self { custodian, store, fences } = &daemon;
        store.start_intent_log().unwrap();
        store.put(block(1), &[1; 100]).unwrap();
        store.put_piece(piece(), Seal { length: 4000, crc: 7 }, &[2; 1024]).unwrap();
        store.write_back().unwrap();
        store.save_stamp(3).unwrap();
        store.save_damage(&[block(1)]).unwrap();
        store.save_scrub(&ScrubPosition::default()).unwrap();
        fences.raise(volume(), Epoch(2)).unwrap();
        for file in [DataFile::Authority, DataFile::LostNames, DataFile::SpareLostNames] {
            custodian.identity.replace(file, b"text".to_vec()).unwrap();
        }
        custodian.rename_fences().unwrap();
        daemon.restore_all().unwrap();
        (disk, daemon)
    }

    fn restore_all(&self) -> Result<(), Error> {
        self.custodian.lost()?.into_iter().try_for_each(|file| self.custodian.restore(file))
    }

    #[track_caller]
    fn assert_has(&self, blocks: &[BlockRef]) {
        for &block in blocks {
            assert!(self.store.state(block).is_some_and(|it| it.seal().is_some()), "{block}");
        }
    }
}

fn restorable() -> impl Iterator<Item = DataFile> {
    let files = DataFile::iter().filter(|it| *it != DataFile::FormerFences);
    files.filter(|it| !matches!(it.source(), Source::Unneeded | Source::Nowhere))
}

#[test]
fn a_file_is_written_again_and_takes_later_changes() {
    for file in restorable() {
        let (disk, daemon) = Daemon::with_all_files();
        let content = disk.content(&path(file));
        disk.remove(&path(file)).unwrap();
        daemon.store.check_files().unwrap();
        assert_eq!(daemon.custodian.lost().unwrap(), [file]);
        daemon.restore_all().unwrap();
        assert_eq!(disk.after_crash(0).content(&path(file)), content, "{file:?}");
        assert_eq!(daemon.custodian.lost().unwrap(), []);

        daemon.store.put(block(2), &[2; 100]).unwrap();
        daemon.store.write_back().unwrap();
        daemon.fences.raise(volume(), Epoch(4)).unwrap();
        let next = Daemon::start(&disk.after_crash(0)).unwrap();
        next.assert_has(&[block(1), block(2), piece()]);
        assert_eq!(next.fences.newest(volume()), Epoch(4), "{file:?}");
    }
}

#[test]
fn no_crash_after_the_loss_of_a_file_loses_blocks() {
    for file in restorable() {
        for operations in 0.. {
            let (disk, daemon) = Daemon::with_all_files();
            disk.remove(&path(file)).unwrap();
            disk.sync_dir(path(file).parent().unwrap()).unwrap();
            disk.crash_after(operations);
            let is_restored = daemon.restore_all().is_ok();
            for seed in 0..4 {
                let next = Daemon::start(&disk.after_crash(seed)).unwrap();
                next.assert_has(&[block(1), piece()]);
                assert!(next.store.may_hide_blocks(), "{file:?}");
                assert_eq!(next.custodian.identity.peer(), daemon.custodian.identity.peer());
                assert!(next.fences.newest(volume()) == Epoch(2) || !next.fences.is_complete());
            }
            if is_restored {
                break;
            }
        }
    }
}

#[test]
fn fences_that_were_cut_short_are_noticed_also_after_another_raise() {
    let dir = tempfile::tempdir().unwrap();
    let identity = PeerIdentity::open(crate::OsDisk::shared(), dir.path(), PeerId::random());
    let identity = Arc::new(identity.unwrap());
    let options = MfileOptions { block_size: 512, capacity_bytes: 512 };
    drop(Mfile::open(Arc::clone(&identity), options).unwrap());
    let fences = FenceTable::open(&identity).unwrap();
    let file = identity.path(DataFile::FormerFences);
    std::fs::write(&file, []).unwrap();
    assert!(fences.has_lost(&file).unwrap());
    fences.raise(volume(), Epoch(2)).unwrap();
    assert!(fences.has_lost(&file).unwrap());
    fences.store().unwrap();
    assert!(!fences.has_lost(&file).unwrap());
    assert_eq!(FenceTable::open(&identity).unwrap().newest(volume()), Epoch(2));
}

#[test]
fn fences_count_under_either_name_but_not_under_both() {
    let disk = SimDisk::new(1, 1 << 20);
    let daemon = Daemon::start(&disk).unwrap();
    let former = path(DataFile::FormerFences);
    let outdated = disk.content(&former);
    disk.remove(&former).unwrap();
    daemon.custodian.rename_fences().unwrap();
    assert_eq!(daemon.custodian.lost().unwrap().last(), Some(&DataFile::FormerFences));
    daemon.restore_all().unwrap();
    daemon.custodian.rename_fences().unwrap();
    daemon.fences.raise(volume(), Epoch(2)).unwrap();
    assert!(!disk.exists(&former).unwrap());
    for seed in 0..8 {
        assert_eq!(Daemon::start(&disk.after_crash(seed)).unwrap().fences.newest(volume()).0, 2);
    }
    drop(daemon);
    replace_file(&disk, &former, &outdated).unwrap();
    assert!(!Daemon::start(&disk).unwrap().fences.is_complete());
}

#[test]
fn a_spare_that_is_only_a_copy_is_replaced() {
    let (disk, daemon) = Daemon::with_all_files();
    drop(daemon);
    let spare = path(DataFile::SpareSeals);
    replace_file(&disk, &spare, &disk.content(&spare)).unwrap();
    let daemon = Daemon::start(&disk).unwrap();
    daemon.restore_all().unwrap();
    daemon.store.put(block(2), &[2; 100]).unwrap();
    daemon.store.write_back().unwrap();
    let disk = disk.after_crash(0);
    disk.remove(&path(DataFile::Seals)).unwrap();
    Daemon::start(&disk).unwrap().assert_has(&[block(1), block(2)]);
}

#[test]
fn a_file_that_takes_a_name_of_a_table_costs_no_blocks() {
    for file in [DataFile::Seals, DataFile::SpareSeals] {
        let (disk, daemon) = Daemon::with_all_files();
        let outdated = disk.content(&path(file));
        daemon.store.put(block(2), &[2; 100]).unwrap();
        daemon.store.write_back().unwrap();
        for content in [&outdated[..], &[]] {
            replace_file(&disk, &path(file), content).unwrap();
            let stopped = disk.after_crash(0);
            let error = Daemon::start(&stopped).err().unwrap().to_string();
            assert!(error.contains("spare-seals is damaged: it differs from its table"), "{error}");
            stopped.remove(&path(file)).unwrap();
            Daemon::start(&stopped).unwrap().assert_has(&[block(1), block(2)]);

            assert_eq!(daemon.custodian.lost().unwrap(), [file]);
            daemon.restore_all().unwrap();
            Daemon::start(&disk.after_crash(0)).unwrap().assert_has(&[block(1), block(2)]);
        }
    }
}

#[test]
fn a_store_without_its_blocks_fails_and_gets_no_files() {
    for files in [[DataFile::Data, DataFile::Stamp], [DataFile::Map, DataFile::SpareMap]] {
        let (disk, daemon) = Daemon::with_all_files();
        files.iter().for_each(|file| disk.remove(&path(*file)).unwrap());
        assert_eq!(daemon.custodian.lost().unwrap(), []);
        let error = daemon.store.check_files().unwrap_err();
        assert_eq!(error.lost_file(), Some(&*path(files[0])));
        daemon.store.put(block(2), &[2; 100]).unwrap_err();
        drop(daemon);
        let error = Daemon::start(&disk).err().unwrap();
        assert_eq!(error.lost_file(), Some(&*path(files[0])));
    }
}

#[test]
fn another_directory_in_its_place_gets_no_files() {
    let (disk, daemon) = Daemon::with_all_files();
    disk.rename(Path::new(DIR), Path::new("/away")).unwrap();
    disk.create_dir(Path::new(DIR)).unwrap();
    assert_eq!(daemon.custodian.lost().unwrap(), []);
    daemon.custodian.identity.check_present().unwrap_err();
}

#[test]
fn no_name_but_that_of_older_versions_looks_like_rubbish() {
    let endings = [".log", ".old", ".bak", ".tmp", ".gz", "~"];
    let looks_so = |file: &DataFile| endings.iter().any(|it| file.name().ends_with(it));
    assert_eq!(Vec::from_iter(DataFile::iter().filter(looks_so)), [DataFile::FormerFences]);
}
