//! Scripts of reports.

use super::*;

fn disk() -> VolumeId {
    VolumeId::new(1).unwrap()
}

/// Each step: the second of the leader, an opening, its age in seconds, and its writes of one byte so far.
fn play(mut activity: Activity, steps: &[(u64, u64, u64, u64)]) -> Activity {
    for &(second, opening, age, writes) in steps {
        let mut reading = Reading { opening, open_ms: age * 1000, ..Reading::default() };
        let written = &mut reading.counters[Operation::Write];
        (written.bytes, written.latency.buckets[0]) = (writes, writes);
        activity.clock_ms = second * 1000;
        activity.add(Report::Volume(disk(), Box::new(reading)));
        activity.prune();
    }
    activity
}

fn total(activity: &Activity) -> u64 {
    activity.volumes[&disk()].total.all().bytes
}

#[test]
fn each_write_is_counted_once() {
    let check = |steps: &[_]| total(&play(Activity::default(), steps));
    assert_eq!(check(&[(1, 1, 1, 5), (2, 1, 1, 5)]), 5, "a repeated report");
    assert_eq!(check(&[(2, 1, 2, 7), (3, 1, 1, 5), (4, 1, 4, 9)]), 9, "a late one");
    assert_eq!(check(&[(1, 1, 1, 5), (9, 2, 1, 3)]), 8, "another client");
    assert_eq!(check(&[(1, 1, 1, 5), (4000, 2, 1, 0), (4001, 1, 4001, 5)]), 5, "a forgotten one");
    assert_eq!(check(&[(1, 1, 1, u64::MAX), (1, 2, 1, u64::MAX)]), u64::MAX, "nonsense");
}

#[test]
fn a_new_leader_goes_on_from_an_old_copy() {
    let copy = play(Activity::default(), &[(1, 1, 1, 5)]);
    let mut shown = copy.clone();
    shown.keep_up_with(&play(copy.clone(), &[(9, 1, 9, 50)]));
    assert_eq!([total(&shown), total(&play(copy, &[(12, 1, 12, 60)]))], [50, 60]);
}

#[test]
fn rates_use_the_clock_of_the_client() {
    let work = |now: &Activity, before| -> Vec<_> {
        now.work(disk(), before).iter().map(|(work, ms)| (work.all().bytes, *ms)).collect()
    };
    let before = play(Activity::default(), &[(1, 1, 1, 10)]);
    let now = play(before.clone(), &[(3, 1, 2, 20), (7, 1, 4, 60)]);
    assert_eq!([work(&now, None), work(&now, Some(&before))], [[(40, 2000)], [(50, 3000)]]);
    assert_eq!(work(&Activity { clock_ms: 13_000, ..now }, None), [], "the client is gone");
}

#[test]
fn memory_is_bounded() {
    let steps: Vec<_> = (0..1000).map(|step| (step * 6, step, 1, 1)).collect();
    let activity = play(Activity::default(), &steps);
    let volume = &activity.volumes[&disk()];
    assert_eq!((volume.openings.len(), volume.minutes.len()), (OPENINGS_MAX, 60));
    assert!(activity.last_hour(disk()).all(|minute| minute.written_bytes == 10));
}

#[test]
fn a_dropped_request_leaves_the_queue() {
    let meter = Meter::start().unwrap();
    let [failed, dropped] = [8, 8].map(|bytes| meter.begin(Operation::Read, bytes));
    assert_eq!(meter.lock().queue, 2);
    failed(false);
    drop(dropped);
    let Reading { queue, counters, .. } = &*meter.lock();
    assert_eq!((*queue, counters.all().errors, counters.all().bytes), (0, 1, 0));
}
