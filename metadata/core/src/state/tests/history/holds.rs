//! What a history keeps although it expires or gives way.

use super::*;
use crate::model::Holder;

impl Writer {
    fn hold(&mut self, second: u64) -> Result<(), Refusal> {
        let moment = self.volume().moment_at(second).unwrap();
        self.apply(Command::HoldMoment(ID, moment, SessionId(3)))
    }

    fn keep(&mut self, name: &str, second: u64) -> Result<(), Refusal> {
        let moment = self.volume().moment_at(second).unwrap();
        self.apply(Command::KeepMoments(name.to_owned(), vec![(ID, moment, 4096)]))
    }

    /// The IDs of its snapshots, and how many parts of the log are held beyond the history.
    fn held(&self) -> (Vec<u64>, usize) {
        (self.volume().snapshots.iter().map(|it| it.id.0).collect(), self.volume().held_log().len())
    }
}

#[test]
fn a_reader_holds_its_span_and_nothing_else() {
    let mut it = Writer::with_points(&[100, 200, 300, 400]);
    let moment = it.volume().moment_at(150).unwrap();
    it.hold(250).unwrap();
    it.shorten(Shortening::PointsFrom(SnapshotId(1)));
    assert_eq!((it.covered(), it.held()), (vec![], (vec![2, 3], 1)));
    assert_eq!(it.apply(Command::HoldMoment(ID, moment, SessionId(3))), Err(Refusal::NOT_COVERED));
    it.apply(Command::CloseSession(SessionId(3))).unwrap();
    assert_eq!(it.held(), (vec![], 0));
}

#[test]
fn a_clone_holds_its_span_until_it_is_gone() {
    let mut it = Writer::with_points(&[100, 200, 300]);
    let clone = it.clone_as_of(150).unwrap();
    it.end_replay(clone, Ok(4096));
    it.set(0).unwrap();
    assert_eq!(it.held(), (vec![1, 2], 1));
    it.apply(Command::TrashVolume { volume: clone, force: false, now_ms: 0 }).unwrap();
    assert_eq!(it.held(), (vec![1, 2], 1));
    it.apply(Command::PurgeVolume(clone)).unwrap();
    assert_eq!(it.held(), (vec![], 0));
}

#[test]
fn a_kept_second_is_a_snapshot_that_outlives_the_history() {
    let mut it = Writer::with_points(&[100, 200]);
    it.keep("before", 150).unwrap();
    assert!(matches!(it.apply(parse("snapshot 1 1 before")), Err(Refusal::SnapshotExists { .. })));
    it.set(0).unwrap();
    it.apply(parse("protect 1 3")).unwrap();
    assert_eq!(it.apply(parse("drop! 1 3")), Err(Refusal::PROTECTED));
    let clone = it.clone_as_of(150).unwrap();
    it.apply(Command::ProtectSnapshot { volume: ID, snapshot: SnapshotId(3), is_protected: false })
        .unwrap();
    it.apply(parse("drop! 1 3")).unwrap();
    assert_eq!(it.volume().listed_snapshots().count(), 0);
    assert_eq!(it.volume().holds()[0].holder, Holder::Clone(clone));
}

#[test]
fn an_older_writer_never_meets_a_log_that_is_only_held() {
    let mut it = Writer::with_points(&[100, 200, 300]);
    it.lock(None).unwrap();
    assert_eq!(it.keep("before", 150), Err(Refusal::HOLDS_OLD_CLIENT));
    let clone = it.clone_as_of(150).unwrap();
    assert_eq!(it.volume().holds()[0].holder, Holder::Replay(clone), "it gets copies");
    it.shorten(Shortening::WholeLog);
    assert_eq!((it.covered(), it.set(0)), (vec![101..=NOW], Err(Refusal::HOLDS_OLD_CLIENT)));
    it.end_replay(clone, Ok(4096));
    assert_eq!(it.volume().holds, None);

    it.lock(Some(FeatureLevel::OWN)).unwrap();
    it.keep("before", 150).unwrap();
    assert!(matches!(it.lock(None), Err(Refusal::InUse { .. })));
}

#[test]
fn the_minimum_never_gives_way() {
    let mut it = Writer::new();
    let settings = vec![VolumeSetting::HistoryMinMs(2 * HOUR_MS)];
    it.apply(Command::ChangeVolume { volume: ID, settings }).unwrap();
    assert_eq!(it.set(HOUR_MS), Err(Refusal::HISTORY_MIN));
    for second in [100, 200, 300, 400, 500] {
        it.point(second).unwrap();
        it.age(1);
    }
    it.shorten(Shortening::LogBefore(SnapshotId(5)));
    assert_eq!(it.covered(), [100..=100, 200..=200, 301..=NOW]);
    it.shorten(Shortening::PointsFrom(SnapshotId(1)));
    assert_eq!(it.covered(), [301..=NOW]);
}

#[test]
fn a_rewind_keeps_the_size_and_can_be_undone_after_a_shortage() {
    let mut it = Writer::with_points(&[100, 200]);
    for line in ["unlock 1 1", "grow 1 8192"] {
        it.apply(parse(line)).unwrap();
    }
    let (present, volumes) = (it.content(), vec![(ID, it.volume().epoch, Past::Second(150))]);
    it.apply(Command::Rewind { volumes, now: 300, keeps_size: Some(true) }).unwrap();
    it.end_replay(ID, Ok(4096));
    assert_eq!((it.volume().size, &it.volume().holds), (8192, &None));
    it.shorten(Shortening::PointsFrom(SnapshotId(1)));
    it.rewind(500, 600).unwrap();
    assert_eq!(it.content(), present);
}

#[test]
fn a_writer_cannot_hide_seconds_that_are_recorded() {
    let mut it = Writer::with_points(&[100, 200]);
    it.checkpoint(50);
    let (epoch, name) = (it.volume().epoch, ".history-".to_owned());
    let created_ms = 300_000;
    it.apply(Command::CommitSnapshot {
        volume: ID,
        epoch,
        name,
        size: 4096,
        created_ms,
        request: None,
    })
    .unwrap();
    assert_eq!(it.volume().moment_at(150).map(|it| it.base), Some(SnapshotId(1)));
}
