//! The points of a history, what they cover, and clones and rewinds.

mod holds;

use std::ops::RangeInclusive;

use torus_blockstore::{Epoch, VolumeId};

use super::{State, parse, prepared};
use crate::model::{
    Clock, Command, FeatureLevel, Head, Past, Provision, Refusal, SessionId, Shortening,
    SnapshotId, Transaction, Volume, VolumeEdit, VolumeSetting,
};

const ID: VolumeId = VolumeId::new(1).unwrap();
const HOUR_MS: u64 = 3_600_000;
const NOW: u64 = 10_000;

/// Volume 1 has a history of a day, and a writer.
struct Writer {
    state: State,
    /// Of its last checkpoint.
    inode: u64,
}

impl Writer {
    fn new() -> Self {
        let state =
            State { level: FeatureLevel::OWN, ..prepared("create v 4096\nopen alice 1000") };
        let mut it = Self { state, inode: 1 };
        it.set(24 * HOUR_MS).unwrap();
        assert!(it.apply(parse("lock 1 3")).is_err(), "an older writer would delete the log");
        it.lock(Some(FeatureLevel::OWN)).unwrap();
        it.apply(parse("reserve 1 1 999")).unwrap();
        it
    }

    /// It has a point at each of these seconds, with ten blocks of log before each.
    fn with_points(seconds: &[u64]) -> Self {
        let mut it = Self::new();
        seconds.iter().for_each(|second| it.point(*second).unwrap());
        it
    }

    fn lock(&mut self, level: Option<FeatureLevel>) -> Result<(), Refusal> {
        let session = SessionId(3);
        self.apply(Command::LockPlacedVolume {
            volume: ID,
            session,
            writer: None,
            former: None,
            level,
        })
    }

    fn apply(&mut self, command: Command) -> Result<(), Refusal> {
        self.state.apply(command).0.map(drop)
    }

    fn volume(&self) -> &Volume {
        &self.state.volumes[&ID]
    }

    fn set(&mut self, period_ms: u64) -> Result<(), Refusal> {
        let settings = vec![VolumeSetting::HistoryMs(period_ms)];
        self.apply(Command::ChangeVolume { volume: ID, settings })
    }

    fn checkpoint(&mut self, second: u64) {
        self.inode += 1;
        let line = format!("head 1 1 {0} 1 {0} 0", self.inode);
        let Command::CommitHead { volume, mut head } = parse(&line) else { unreachable!() };
        let series = self.volume().kept_series().unwrap_or(0);
        head.clock =
            Some(Clock { series, second, blocks: 10 * self.inode, written: 0, trimmed: 0 });
        self.apply(Command::CommitHead { volume, head }).unwrap();
    }

    fn point(&mut self, second: u64) -> Result<(), Refusal> {
        self.checkpoint(second);
        self.apply(parse("snapshot 1 1 .history-"))
    }

    fn age(&mut self, hours: u64) {
        self.apply(Command::AgeHistory { elapsed_ms: hours * HOUR_MS, now: NOW }).unwrap();
    }

    fn shorten(&mut self, shortening: Shortening) {
        self.apply(Command::ShortenHistory(ID, shortening)).unwrap();
    }

    fn rewind(&mut self, second: u64, now: u64) -> Result<(), Refusal> {
        let volumes = vec![(ID, self.volume().epoch, Past::Second(second))];
        self.apply(Command::Rewind { volumes, now, keeps_size: None })
    }

    fn end_replay(&mut self, volume: VolumeId, result: Result<u64, String>) {
        let epoch = self.state.volumes[&volume].epoch;
        self.apply(Command::EndReplay { volume, epoch, result, now: 500 }).unwrap();
    }

    fn clone_as_of(&mut self, second: u64) -> Result<VolumeId, Refusal> {
        self.apply(Command::Provision(Box::new(Provision {
            name: "then".to_owned(),
            size: 0,
            spec: None,
            source: Some((ID, SnapshotId(0))),
            settings: Vec::new(),
            tenancy: None,
            key: None,
            as_of: Some(second),
        })))?;
        Ok(self.state.names["then"])
    }

    fn covered(&self) -> Vec<RangeInclusive<u64>> {
        self.volume().covered(NOW)
    }

    /// The checkpoint that the head is.
    fn content(&self) -> u64 {
        self.volume().head.as_ref().unwrap().inode.0
    }
}

#[test]
fn a_point_expires_when_the_next_one_is_as_old_as_the_period() {
    let mut it = Writer::with_points(&[100]);
    it.age(10);
    it.point(200).unwrap();
    it.age(24);
    assert_eq!(it.covered(), [101..=NOW]);
    it.age(1);
    assert_eq!((it.covered(), it.volume().snapshots.len()), (vec![201..=NOW], 1));
    it.age(10_000);
    assert_eq!(it.covered(), [201..=NOW], "the last point is the content of the whole period");
}

#[test]
fn thinning_loses_no_second() {
    let it = Writer::with_points(&Vec::from_iter(100..400));
    assert_eq!((it.covered(), it.volume().snapshots.len()), (vec![101..=NOW], 48));
    let seconds = Vec::from_iter(it.volume().points().map(|it| it.clock().second));
    assert!(seconds.windows(2).all(|it| it[1] - it[0] <= 16), "{seconds:?}");
}

#[test]
fn the_log_gives_way_oldest_first_and_then_the_points_newest_first() {
    let mut it = Writer::with_points(&[100, 200, 300]);
    it.shorten(Shortening::LogBefore(SnapshotId(2)));
    assert_eq!(it.covered(), [100..=100, 201..=NOW]);
    it.shorten(Shortening::WholeLog);
    assert_eq!(it.covered(), [100..=100, 200..=200, 300..=300]);
    assert_eq!(it.point(350), Err(Refusal::NO_HISTORY), "its writer may have dropped blocks");
    it.shorten(Shortening::PointsFrom(SnapshotId(2)));
    assert_eq!(it.covered(), [100..=100]);
    it.age(1);
    it.point(400).unwrap();
    assert_eq!(it.covered(), [100..=100, 401..=NOW]);
}

#[test]
fn users_cannot_touch_points_and_off_deletes_them() {
    let mut it = Writer::with_points(&[100, 200]);
    for line in ["drop! 1 1", "retire@ 1 1", "protect 1 1"] {
        assert_eq!(it.apply(parse(line)), Err(Refusal::POINT));
    }
    let pin =
        Command::PinAnySnapshot { volume: ID, snapshot: SnapshotId(1), session: SessionId(3) };
    assert_eq!(it.apply(pin), Err(Refusal::POINT));
    assert_eq!(it.set(9999), Err(Refusal::HISTORY_PERIOD));
    it.set(0).unwrap();
    assert_eq!((it.volume().snapshots.len(), it.volume().is_clean), (0, false));
}

#[test]
fn a_clone_keeps_its_points_until_it_is_made_and_goes_if_that_fails() {
    let mut it = Writer::with_points(&[100, 200, 300]);
    assert_eq!(it.clone_as_of(100), Err(Refusal::NOT_COVERED));
    let clone = it.clone_as_of(150).unwrap();
    let replay = it.state.volumes[&clone].replay().unwrap();
    assert_eq!((replay.base, replay.end), (SnapshotId(1), SnapshotId(2)));
    it.age(100);
    assert_eq!(it.covered(), [101..=NOW]);
    it.end_replay(clone, Err("a block is lost".to_owned()));
    assert!(!it.state.volumes.contains_key(&clone));
    assert_eq!(it.volume().answers.last().unwrap().error.as_deref(), Some("a block is lost"));
    it.age(0);
    assert_eq!(it.covered(), [301..=NOW]);
}

#[test]
fn a_rewind_can_be_undone_and_undoes_itself_if_it_fails() {
    let mut it = Writer::with_points(&[100, 200]);
    it.checkpoint(250);
    let present = it.content();
    assert!(matches!(it.rewind(100, 300), Err(Refusal::InUse { .. })));
    it.apply(parse("unlock 1 1")).unwrap();
    let head = Head { clock: None, ..it.volume().head.clone().unwrap() };
    let name = "by-an-old-program".to_owned();
    it.apply(Command::SnapshotClosed { volume: ID, head, name, created_ms: 0 }).unwrap();
    let late = Command::Rewind {
        volumes: vec![(ID, Epoch(0), Past::Second(100))],
        now: 300,
        keeps_size: None,
    };
    assert!(matches!(it.apply(late), Err(Refusal::StaleEpoch { .. })));
    it.rewind(101, 300).unwrap();
    it.end_replay(ID, Ok(4096));
    assert_eq!((it.content(), it.covered()), (2, vec![101..=NOW]));
    it.rewind(500, 600).unwrap();
    assert_eq!(it.content(), present);
    it.rewind(150, 700).unwrap();
    assert_eq!(it.set(0), Err(Refusal::REPLAYING));
    let volumes = vec![(ID, VolumeEdit::Release)];
    it.apply(Command::Transact(Transaction { volumes, ..Transaction::default() })).unwrap();
    assert!(it.volume().replay().is_some(), "the removal of a mirror must not end it");
    it.end_replay(ID, Err("no space".to_owned()));
    assert_eq!((it.content(), it.volume().replay()), (present, None));
}

#[test]
fn the_undoing_of_a_rewind_keeps_a_resize_without_writes() {
    let mut it = Writer::with_points(&[100]);
    for line in ["unlock 1 1", "grow 1 8192"] {
        it.apply(parse(line)).unwrap();
    }
    it.rewind(101, 200).unwrap();
    it.rewind(200, 300).unwrap();
    assert_eq!(it.volume().size, 8192);
}

#[test]
fn a_rewind_corrects_a_time_that_is_far_ahead_unless_the_leader_contradicts() {
    const FAR: u64 = 1_000_000;
    for (now, until) in [(NOW, NOW), (NOW - 1, FAR + 1)] {
        let mut it = Writer::with_points(&[100]);
        it.shorten(Shortening::WholeLog);
        it.age(1);
        it.point(FAR).unwrap();
        it.apply(parse("unlock 1 1")).unwrap();
        let present = it.content();
        it.rewind(100, now).unwrap();
        assert_eq!(it.volume().points().find_map(|it| it.point()?.until), Some(until));
        it.rewind(until, now + 1).unwrap();
        assert_eq!(it.content(), present);
    }
}
