//! Group commit: callers that arrive during a sync share the next one.
//!
//! One of them performs it as soon as the current sync ends. There is no timer: the slower the
//! disk, the more callers share a sync.

use parking_lot::{Condvar, Mutex, MutexGuard};

#[derive(Default)]
pub(super) struct GroupCommit {
    rounds: Mutex<Rounds>,
    round_ended: Condvar,
}

#[derive(Default)]
struct Rounds {
    started: u64,
    finished: u64,
    failed: bool,
    /// The number of waiting callers. A notification costs a system call even if there are none.
    waiting: usize,
}

/// The result for one caller.
pub(super) enum CommitResult<E> {
    /// The sync has succeeded.
    Done,
    /// This caller performed the sync, and it failed.
    Failed(E),
    /// Another sync failed, now or earlier.
    Poisoned,
}

impl GroupCommit {
    /// The number of the next round.
    pub(super) fn next(&self) -> u64 {
        self.lock().started + 1
    }

    /// Returns when the round with the number `mine` has ended. After a failed round no other
    /// one is started.
    pub(super) fn commit<E>(
        &self,
        mine: u64,
        round: impl FnOnce() -> Result<(), E>,
    ) -> CommitResult<E> {
        let mut rounds = self.lock();
        loop {
            if rounds.failed {
                return CommitResult::Poisoned;
            }
            if mine <= rounds.finished {
                return CommitResult::Done;
            }
            if rounds.started == rounds.finished {
                break;
            }
            rounds.waiting += 1;
            self.round_ended.wait(&mut rounds);
            rounds.waiting -= 1;
        }
        rounds.started += 1;
        drop(rounds);
        let mut guard = RoundGuard { commit: self, succeeded: false };
        let result = round();
        guard.succeeded = result.is_ok();
        drop(guard);
        result.map_or_else(CommitResult::Failed, |()| CommitResult::Done)
    }

    fn lock(&self) -> MutexGuard<'_, Rounds> {
        self.rounds.lock()
    }
}

/// Ends a round, even if it panics, so that other callers do not wait forever.
struct RoundGuard<'a> {
    commit: &'a GroupCommit,
    succeeded: bool,
}

impl Drop for RoundGuard<'_> {
    fn drop(&mut self) {
        let mut rounds = self.commit.lock();
        rounds.finished += 1;
        rounds.failed |= !self.succeeded;
        if rounds.waiting > 0 {
            self.commit.round_ended.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc;

    #[test]
    fn waiting_callers_share_a_round() {
        let commit = GroupCommit::default();
        let performed = AtomicU64::new(0);
        let (running, is_running) = mpsc::channel();
        let (go_on, may_go_on) = mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                commit.commit(commit.next(), move || {
                    running.send(()).unwrap();
                    may_go_on.recv().map_err(|_| ())
                })
            });
            is_running.recv().unwrap();
            // These calls start during the first round, so they need another one.
            let asked: Vec<_> = (0..8)
                .map(|_| {
                    scope.spawn(|| {
                        commit.commit(commit.next(), || {
                            performed.fetch_add(1, Ordering::Relaxed);
                            Ok::<(), ()>(())
                        })
                    })
                })
                .collect();
            go_on.send(()).unwrap();
            for caller in asked {
                assert!(matches!(caller.join().unwrap(), CommitResult::Done));
            }
        });
        assert!((1..=8).contains(&performed.load(Ordering::Relaxed)));
    }

    #[test]
    fn after_a_failure_nothing_succeeds() {
        let commit = GroupCommit::default();
        assert!(matches!(commit.commit(commit.next(), || Ok::<(), u8>(())), CommitResult::Done));
        assert!(matches!(commit.commit(commit.next(), || Err(7)), CommitResult::Failed(7)));
        assert!(matches!(
            commit.commit(commit.next(), || Ok::<(), u8>(())),
            CommitResult::Poisoned
        ));
    }
}
