//! Digests of the application's state at a chosen entry, and their comparison across members.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::machine::{SnapshotWriter, StateMachine};
use crate::storage::Blocking;
use crate::wire::proto::Digest;

/// How long to wait until the entry is applied.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(5);

/// The application, and the entry at which its state is wanted.
pub(crate) struct App {
    pub(crate) machine: Box<dyn StateMachine>,
    applied: Option<u64>,
    wanted: Option<(u64, oneshot::Sender<(String, SnapshotWriter)>)>,
}

impl App {
    pub(crate) fn new(machine: Box<dyn StateMachine>) -> Self {
        Self { machine, applied: None, wanted: None }
    }

    /// Records that the entry `applied` was applied, and captures the state if a digest was requested there.
    pub(crate) fn reach(&mut self, applied: Option<u64>) {
        self.applied = applied;
        if let Some((index, answer)) = self.wanted.take_if(|(index, _)| Some(*index) <= applied)
            && Some(index) == applied
            && !answer.is_closed()
        {
            // The requester may have timed out.
            drop(answer.send((self.machine.version(), self.machine.snapshot())));
        }
    }
}

/// Makes the digests of one node.
#[derive(Clone)]
pub(crate) struct Digests {
    pub(crate) app: Arc<Mutex<App>>,
    pub(crate) blocking: Blocking,
}

impl Digests {
    /// The digest of the state after the entry `index`. `None` if the node is past it, or does not get there in time.
    pub(crate) async fn at(&self, index: u64) -> Option<Digest> {
        let (answer, captured) = oneshot::channel();
        let app = Arc::clone(&self.app);
        // The lock is held for long while a snapshot is restored.
        let ask = move || {
            let mut app = app.lock();
            app.wanted = Some((index, answer));
            let applied = app.applied;
            app.reach(applied);
        };
        self.blocking.run(ask).await.ok()?;
        let (version, state) = timeout(ENTRY_TIMEOUT, captured).await.ok()?.ok()?;
        let sum = move || {
            let mut sum = Sum(crc32fast::Hasher::new());
            state(&mut sum).map(|()| Digest { version, checksum: sum.0.finalize() })
        };
        self.blocking.run(sum).await.ok()?.ok()
    }
}

struct Sum(crc32fast::Hasher);

impl Write for Sum {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The result of comparing the members' digests at one entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DigestComparison {
    /// A majority of the voters agrees, and these members differ from it.
    Odd(Vec<u64>),
    /// No majority agrees, and these members differ from each other. If there are none, too few have answered.
    Undecided(Vec<u64>),
}

impl DigestComparison {
    /// Compares only digests of the same version, because versions may encode the same state differently.
    pub(crate) fn of(digests: &BTreeMap<u64, Digest>, voters: &BTreeSet<u64>) -> Self {
        let differ = |one: &Digest, other: &Digest| one.version == other.version && one != other;
        let votes =
            |it: &Digest| voters.iter().filter(|node| digests.get(node) == Some(it)).count();
        let members = |is_named: &dyn Fn(&Digest) -> bool| {
            digests.iter().filter(|(_, own)| is_named(own)).map(|(node, _)| *node).collect()
        };
        match digests.values().find(|digest| votes(digest) > voters.len() / 2) {
            Some(right) => Self::Odd(members(&|own| differ(own, right))),
            None => Self::Undecided(members(&|own| digests.values().any(|it| differ(own, it)))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DigestComparison::{Odd, Undecided};
    use super::*;

    /// The digest of each member from 1 on: `-` for none, and a capital letter for another version.
    #[track_caller]
    fn check(voters: u64, digests: &str, expected: DigestComparison) {
        let digest =
            |it: char| Digest { version: it.is_uppercase().to_string(), checksum: it.into() };
        let answered = (1..).zip(digests.chars()).filter(|(_, it)| *it != '-');
        let digests = answered.map(|(node, it)| (node, digest(it))).collect();
        assert_eq!(DigestComparison::of(&digests, &(1..=voters).collect()), expected);
    }

    #[test]
    fn only_a_majority_of_the_voters_makes_a_member_odd() {
        check(3, "aaa", Odd(vec![]));
        check(3, "baa", Odd(vec![1]));
        check(3, "aa-bbb", Odd(vec![4, 5, 6]));
        check(5, "aabac", Odd(vec![3, 5]));
        check(3, "a--a", Undecided(vec![]));
        check(3, "ab-a", Undecided(vec![1, 2, 4]));
        check(2, "ab", Undecided(vec![1, 2]));
    }

    #[test]
    fn other_versions_are_not_compared() {
        check(3, "aaB", Odd(vec![]));
        check(3, "aB-", Undecided(vec![]));
    }
}
