//! Tests what the oracle must accept and refuse.

use super::*;

/// Sector values of a volume with two pages.
fn state(first: u64, second: u64) -> Vec<u64> {
    [vec![first; 8], vec![second; 8]].concat()
}

/// A generation that wrote 1 to both pages, then 2 to the first and 3 to the second. `flushed`
/// effects of one page each were flushed.
fn history(flushed: usize) -> (History, Arc<Mutex<Generation>>) {
    let history = History::new(16);
    let generation = history.begin(state(0, 0)).unwrap();
    {
        let mut generation = lock(&generation);
        for (first, end, value) in [(0, 16, 1), (0, 8, 2), (8, 16, 3)] {
            let span = generation.issue(first, end, value);
            generation.accept(span);
        }
        generation.flushed(flushed).unwrap();
    }
    (history, generation)
}

#[track_caller]
fn check(flushed: usize, found: Vec<u64>, is_right: bool) {
    let begun = history(flushed).0.begin(found);
    assert_eq!(begun.is_ok(), is_right, "{:?}", begun.err());
}

#[test]
fn any_prefix_with_all_flushed_writes_is_accepted() {
    check(0, state(0, 0), true);
    check(0, state(1, 0), true);
    check(0, state(2, 1), true);
    check(0, state(2, 3), true);
    check(3, state(2, 1), true);
}

#[test]
fn lost_flushed_writes_and_gaps_are_refused() {
    check(3, state(1, 1), false);
    check(0, state(1, 3), false);
    check(0, state(0, 1), false);
    check(0, state(9, 0), false);
}

#[test]
fn a_late_flush_must_not_confirm_lost_writes() {
    let (history, old) = history(0);
    history.begin(state(1, 1)).unwrap();
    assert!(lock(&old).flushed(2).is_ok());
    assert!(lock(&old).flushed(3).is_err());
}

#[test]
fn lost_writes_must_not_reappear() {
    let (history, _) = history(0);
    history.begin(state(1, 1)).unwrap();
    assert!(history.begin(state(2, 1)).is_err());
    assert!(history.begin(state(1, 1)).is_ok());
}

#[test]
fn a_read_shows_accepted_or_concurrent_writes() {
    let (_, generation) = history(0);
    let mut generation = lock(&generation);
    let reading = generation.begin_read(0, 16);
    assert!(generation.end_read(&reading, &state(2, 3)).is_ok());
    assert!(generation.end_read(&reading, &state(1, 3)).is_err());
    generation.issue(0, 8, 4);
    assert!(generation.end_read(&reading, &state(4, 3)).is_ok());
    assert!(generation.end_read(&reading, &state(2, 4)).is_err());
}

#[test]
fn torn_or_misplaced_sectors_are_refused() {
    let bytes = content(3, 5, 7);
    assert_eq!(values(3, &bytes), Ok(vec![7, 7]));
    assert!(values(4, &bytes).is_err());
    let mut torn = bytes;
    torn[40] ^= 1;
    assert!(values(3, &torn).is_err());
    assert_eq!(values(3, &[0; 512]), Ok(vec![0]));
}
