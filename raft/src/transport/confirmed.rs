//! What the followers have confirmed to this leader.
//!
//! A follower that lacks an entry that it had confirmed has lost a part of its log: probably its disk
//! was restored from an older copy, or the snapshot of a virtual machine. openraft would never send it
//! anything again. So such an answer does not reach openraft until the follower was
//! [taken back](crate::node).

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::config::{LeaderId, LogId};

#[derive(Default)]
pub(crate) struct Confirmed {
    followers: Mutex<BTreeMap<u64, Follower>>,
    noticed: Notify,
}

/// What one follower has confirmed.
struct Follower {
    /// The leader ID that this node had when the follower confirmed the entries.
    leader: LeaderId,
    /// The last entry that the follower has confirmed.
    last: LogId,
    has_lost: bool,
}

impl Confirmed {
    /// Records that the follower `node` has all entries up to `last`.
    pub(super) fn confirm(&self, node: u64, leader: LeaderId, last: LogId) {
        let mut followers = self.followers.lock();
        match followers.get_mut(&node).filter(|known| known.leader >= leader) {
            // openraft still reads the responses to the requests of an earlier term.
            Some(known) if known.leader > leader => {}
            Some(known) => known.last = known.last.max(last),
            None => {
                followers.insert(node, Follower { leader, last, has_lost: false });
            }
        }
    }

    /// Whether `node` has confirmed anything to `leader`. Then it has the same history.
    pub(crate) fn follows(&self, node: u64, leader: LeaderId) -> bool {
        self.followers.lock().get(&node).is_some_and(|known| known.leader == leader)
    }

    /// Records that the follower `node` lacks `entry`. Returns whether it had confirmed that entry before.
    pub(super) fn miss(&self, node: u64, leader: LeaderId, entry: LogId) -> bool {
        let mut followers = self.followers.lock();
        let known = followers.get_mut(&node);
        let Some(known) = known.filter(|it| it.leader == leader && entry <= it.last) else {
            return false;
        };
        known.has_lost = true;
        self.noticed.notify_one();
        true
    }

    /// Waits until a follower lacks entries that it had confirmed to this leader. Returns all such
    /// followers. Those that are not [forgotten](Self::forget) are returned again.
    pub(crate) async fn lost(&self) -> Vec<(u64, LeaderId)> {
        self.noticed.notified().await;
        self.lost_now()
    }

    pub(crate) fn lost_now(&self) -> Vec<(u64, LeaderId)> {
        let followers = self.followers.lock();
        let lost = followers.iter().filter(|(_, follower)| follower.has_lost);
        lost.map(|(node, follower)| (*node, follower.leader)).collect()
    }

    /// Forgets what `node` has confirmed.
    pub(crate) fn forget(&self, node: u64) {
        self.followers.lock().remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn only_a_confirmed_entry_can_be_lost() {
        let leader = |term| LeaderId { term, node_id: 1 };
        let entry = |index| LogId::new(leader(1), index);
        let confirmed = Confirmed::default();
        assert!(!confirmed.miss(2, leader(1), entry(5)));
        confirmed.confirm(2, leader(1), entry(5));
        confirmed.confirm(2, leader(1), entry(3));
        assert!(!confirmed.miss(2, leader(1), entry(6)), "it may still be missing");
        assert!(!confirmed.miss(2, leader(3), entry(5)), "it has confirmed nothing in this term");
        assert_eq!(confirmed.lost().now_or_never(), None);
        assert!(confirmed.miss(2, leader(1), entry(5)));
        assert_eq!(confirmed.lost().now_or_never(), Some(vec![(2, leader(1))]));
        confirmed.forget(2);
        assert!(!confirmed.miss(2, leader(1), entry(5)));
    }

    #[test]
    fn a_late_response_from_an_earlier_term_changes_nothing() {
        let [old, new] = [1, 2].map(|term| LeaderId { term, node_id: 1 });
        let confirmed = Confirmed::default();
        confirmed.confirm(2, new, LogId::new(new, 6));
        confirmed.confirm(2, old, LogId::new(old, 5));
        assert!(confirmed.follows(2, new));
        assert!(confirmed.miss(2, new, LogId::new(new, 6)));
    }
}
