//! Chooses the voters of the group. Pure.
//!
//! The number of voters is odd: an even number tolerates no more failures than the odd one below
//! it, but needs one more member for every commit. Only two voters are better than one. Neither
//! group works without both, or the one, but with two every change is on two disks when it is
//! answered.
//!
//! Votes are [spread](super::domains) over zones and hosts, and fewer voters are better than a majority in one of them. They
//! move only if that makes the group safer, or takes a vote from a slow disk. So an operator can choose among equal voters.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::domains::{FailureDomains, Safety};
use crate::model::majority;
use crate::planted::{InjectedBug, is_planted};

/// The members of the group, as the leader sees them.
#[derive(Clone, Debug)]
pub(super) struct VoterChoice {
    pub(super) leader: u64,
    pub(super) voters: BTreeSet<u64>,
    /// Learners that answer and have caught up with the log.
    pub(super) ready: BTreeSet<u64>,
    /// Index up to which the log of each voter is known to match the leader's.
    pub(super) matched: BTreeMap<u64, u64>,
    pub(super) voters_max: usize,
    pub(super) domains: FailureDomains,
    /// Members that have been absent for so long that their blocks are given up. Never the leader.
    pub(super) given_up: BTreeSet<u64>,
}

/// The best number of voters, if `available` members could vote and `max` may.
pub(super) fn best_count(available: usize, max: usize) -> usize {
    match available.min(max) {
        2 if !is_planted(InjectedBug::OddVoters) => 2,
        even if even.is_multiple_of(2) => even.saturating_sub(1),
        odd => odd,
    }
}

/// How many more of `voters` answer than a majority needs.
fn spare(voters: &BTreeSet<u64>, silent: &BTreeSet<u64>) -> Option<usize> {
    voters.difference(silent).count().checked_sub(majority(voters.len()))
}

impl VoterChoice {
    /// The new voters, if they should change.
    pub(super) fn balanced(&self) -> Option<BTreeSet<u64>> {
        let best = self.best();
        let count = self.voters.len();
        let is_due = best_count(count, self.voters_max) != count
            || self.safety(&best) > self.safety(&self.voters);
        (is_due && best != self.voters).then_some(best)
    }

    /// A voter on a fast disk that should lead, so that the vote of this leader can leave its slow one.
    pub(super) fn faster_leader(&self) -> Option<u64> {
        let is_fast = |node: &&u64| !self.domains.is_slow(**node) && !self.given_up.contains(node);
        let fast = self.voters.iter().filter(is_fast).max_by_key(|node| self.matched.get(node));
        let leader = *fast.filter(|_| self.domains.is_slow(self.leader))?;
        let other = Self { leader, ..self.clone() };
        (self.safety(&other.best()) > self.safety(&self.best())).then_some(leader)
    }

    /// Whether the votes would move back from `voters` to faster disks. Not to one of `silent`.
    pub(super) fn would_slow_down(&self, voters: &BTreeSet<u64>, silent: &BTreeSet<u64>) -> bool {
        silent.is_subset(voters)
            && voters.len() == self.voters.len()
            && voters.difference(&self.voters).any(|node| self.domains.is_slow(*node))
            && self.safety(voters) < self.safety(&self.voters)
    }

    /// Whether the group can change to `voters` while those in `silent` do not answer: that must not bring it nearer to
    /// the loss of its majority.
    pub(super) fn can_change_to(&self, voters: &BTreeSet<u64>, silent: &BTreeSet<u64>) -> bool {
        let left = spare(voters, silent);
        voters.is_disjoint(silent) || (left.is_some() && left >= spare(&self.voters, silent))
    }

    /// Whether the votes would move back from `voters`, as they are less safe. Not to one of `silent`.
    pub(super) fn would_undo(&self, voters: &BTreeSet<u64>, silent: &BTreeSet<u64>) -> bool {
        silent.is_subset(voters)
            && self.safety(voters).is_less_spread_than(&self.safety(&self.voters))
    }

    /// The new voters after the removal of `node`. Without those of `silent` if the others would be no majority, unless
    /// that leaves a single voter. The admission check refuses voters without a majority.
    pub(super) fn without(&self, node: u64, silent: &BTreeSet<u64>) -> BTreeSet<u64> {
        let mut others = self.clone();
        others.given_up.insert(node);
        let best = others.best();
        if spare(&best, silent).is_some() {
            return best;
        }
        others.given_up.extend(silent);
        Some(others.best()).filter(|answering| answering.len() > 1).unwrap_or(best)
    }

    /// The new voters with `node`, which is ready. It replaces `instead_of`, or is added together
    /// with another learner, or replaces one of `unreachable`, the voters that do not answer.
    /// `None`: the number would be even, and not two.
    pub(super) fn with(
        &self,
        node: u64,
        instead_of: Option<u64>,
        unreachable: &BTreeSet<u64>,
    ) -> Option<BTreeSet<u64>> {
        let mut voters = self.voters.clone();
        let is_new = voters.insert(node);
        if let Some(other) = instead_of {
            voters.remove(&other);
            // Both were voters.
            return (is_new || !voters.len().is_multiple_of(2)).then_some(voters);
        }
        if !is_new {
            return Some(voters);
        }
        if best_count(voters.len(), self.voters_max) != voters.len() {
            let another = self.ready.iter().find(|ready| !voters.contains(ready));
            let has_room = voters.len() < self.voters_max;
            match (another.filter(|_| has_room), unreachable.first()) {
                (Some(another), _) => voters.insert(*another),
                (None, Some(unreachable)) => voters.remove(unreachable),
                (None, None) => return None,
            };
        }
        Some(voters)
    }

    /// The safest voters. Of equal ones, it keeps the leader, then fast disks, then the voters whose logs are longest, as others may be
    /// dead, then the oldest members.
    fn best(&self) -> BTreeSet<u64> {
        let members = self.voters.union(&self.ready).filter(|node| !self.given_up.contains(node));
        let mut candidates: Vec<u64> = members.copied().collect();
        candidates.sort_by_key(|node| {
            (
                *node != self.leader,
                self.domains.is_slow(*node),
                !self.voters.contains(node),
                Reverse(self.matched.get(node)),
            )
        });
        let counts = (1..=candidates.len()).filter(|&it| best_count(it, self.voters_max) == it);
        let choices = counts.map(|count| self.domains.choose(&candidates, count));
        choices.max_by_key(|voters| self.safety(voters)).unwrap_or_else(|| self.voters.clone())
    }

    fn safety(&self, voters: &BTreeSet<u64>) -> Safety {
        self.domains.safety(voters, &self.given_up)
    }
}

#[cfg(test)]
mod tests;
