//! The members that a client can call: their addresses, their connections, and the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use torus_dial::Dial;

use crate::client::attempts::AttemptError;
use crate::model::host_of;
use crate::rpc::link::{Link, Links, OwnCluster};

/// How long the other members pass calls on, before the leader is called itself again.
const RELAY_TIME: Duration = Duration::from_secs(10);

/// The members that a client knows.
pub(super) struct Contacts {
    /// Addresses from the user; never removed.
    seeds: Vec<String>,
    /// Addresses from the members.
    learned: BTreeSet<String>,
    leader: Option<String>,
    /// The leader could not be reached; until then the others are asked to pass calls on to it.
    relay_until: Option<Instant>,
    /// Comes first while no leader is known: the member that has last answered a query.
    preferred: Option<String>,
    /// The member of the last watch, unless that failed.
    pub(super) watched: Option<String>,
    channels: BTreeMap<String, Link>,
    /// Rotates the order, so that an unresponsive member is not always tried first.
    rotation: usize,
    links: Links,
}

impl Contacts {
    pub(super) fn new(addresses: impl IntoIterator<Item = String>, dial: Dial) -> Self {
        let seeds: Vec<String> = addresses.into_iter().collect();
        let learned = BTreeSet::new();
        Self {
            seeds,
            learned,
            leader: None,
            preferred: None,
            watched: None,
            relay_until: None,
            channels: BTreeMap::new(),
            rotation: 0,
            links: Links { dial, cluster: None },
        }
    }

    /// Accepts only daemons of this cluster from now on.
    pub(super) fn stay_in(&mut self, cluster: Option<OwnCluster>) {
        self.links.cluster = cluster;
        self.channels.clear();
    }

    /// All addresses once: the leader first, then the others.
    pub(super) fn order(&self) -> Vec<String> {
        by_turns(self.rotated())
    }

    fn rotated(&self) -> Vec<String> {
        let others: BTreeSet<&String> = self.learned.iter().chain(&self.seeds).collect();
        let mut order = by_turns(others.into_iter().cloned().collect());
        if !order.is_empty() {
            let rotation = self.rotation % order.len();
            order.rotate_left(rotation);
        }
        if let Some(leader) = self.leader.as_ref().or(self.preferred.as_ref()) {
            move_to_front(&mut order, leader);
        }
        order
    }

    /// All addresses once: `first`, then the others in their order.
    pub(super) fn order_from(&self, first: &str) -> Vec<String> {
        let mut order = self.rotated();
        move_to_front(&mut order, first);
        by_turns(order)
    }

    /// Lets another member come first from now on.
    fn rotate(&mut self) {
        self.rotation = self.rotation.wrapping_add(1);
    }

    /// The members to watch. Any can serve a watch, so the leader comes last. A watch that only gets another filter
    /// stays with its member, as the next one may hang.
    pub(super) fn watch_order(&mut self) -> Vec<String> {
        if self.watched.is_none() {
            self.rotate();
        }
        let mut order = self.rotated();
        order.reverse();
        self.watched.iter().for_each(|address| move_to_front(&mut order, address));
        by_turns(order)
    }

    pub(super) fn leader(&self) -> Option<&str> {
        self.leader.as_deref()
    }

    pub(super) fn set_leader(&mut self, address: &str) {
        self.leader = Some(address.to_owned());
    }

    /// Whether a member other than this one has last answered for the leader.
    pub(super) fn has_other_leader(&self, address: &str) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader != address)
    }

    pub(super) fn prefer(&mut self, address: &str) {
        self.preferred = Some(address.to_owned());
    }

    /// `address` is not the leader.
    pub(super) fn not_leader(&mut self, address: &str) {
        if self.leader.as_deref() == Some(address) {
            self.leader = None;
        }
    }

    /// Whether members should pass calls on to the leader.
    pub(super) fn needs_relay(&self) -> bool {
        self.relay_until.is_some_and(|until| Instant::now() < until)
    }

    pub(super) fn begin_relaying(&mut self) {
        self.relay_until = Some(Instant::now() + RELAY_TIME);
    }

    /// `address` did not answer.
    pub(super) fn unreachable(&mut self, address: &str) {
        if self.leader.as_deref() == Some(address) {
            self.begin_relaying();
        }
        self.not_leader(address);
        self.preferred.take_if(|preferred| preferred == address);
        self.rotate();
    }

    /// Replaces the list of members by that of a member. A daemon without a cluster sends an empty
    /// one.
    pub(super) fn learn(&mut self, members: Vec<String>) {
        if members.is_empty() {
            return;
        }
        self.learned = members.into_iter().collect();
        let learned = &self.learned;
        let seeds = &self.seeds;
        self.channels.retain(|address, _| learned.contains(address) || seeds.contains(address));
    }

    /// The channel to `address`, which connects when it is used.
    pub(super) fn channel(&mut self, address: &str) -> Result<Link, AttemptError> {
        if let Some(channel) = self.channels.get(address) {
            return Ok(channel.clone());
        }
        let channel = self.links.to(address).ok_or(AttemptError::Address)?;
        self.channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

/// Lets the hosts take turns, from the first address on. Each member of a dead host takes a timeout, so it must not be
/// followed by the next.
fn by_turns(order: Vec<String>) -> Vec<String> {
    let mut turns: BTreeMap<String, usize> = BTreeMap::new();
    let with_turn = order.into_iter().map(|address| {
        let turn = turns.entry(host_of(&address).to_owned()).and_modify(|turn| *turn += 1);
        (*turn.or_default(), address)
    });
    let mut order: Vec<_> = with_turn.collect();
    order.sort_by_key(|(turn, _)| *turn);
    order.into_iter().map(|(_, address)| address).collect()
}

fn move_to_front(order: &mut Vec<String>, address: &str) {
    order.retain(|other| other != address);
    order.insert(0, address.to_owned());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_take_turns() {
        let all = ["a:1", "a:2", "a:3", "b:1", "b:2", "c:1"].map(str::to_owned);
        let mut contacts = Contacts::new(all, Dial::default());
        contacts.set_leader("a:2");
        assert_eq!(contacts.order(), ["a:2", "b:1", "c:1", "a:1", "b:2", "a:3"]);
        contacts.not_leader("a:2");
        let first: Vec<_> = (0..6).map(|_| contacts.watch_order().remove(0)).collect();
        assert_eq!(first, ["a:1", "b:1", "c:1", "a:2", "b:2", "a:3"]);
    }

    #[tokio::test]
    async fn the_leader_comes_first_and_seeds_are_kept() {
        let mut contacts = Contacts::new(["b:1".to_owned(), "c:1".to_owned()], Dial::default());
        assert_eq!(contacts.order(), ["b:1", "c:1"]);
        contacts.learn(vec!["a:1".to_owned(), "b:1".to_owned()]);
        contacts.set_leader("b:1");
        assert_eq!(contacts.order(), ["b:1", "a:1", "c:1"]);
        assert_eq!(contacts.order_from("c:1"), ["c:1", "b:1", "a:1"]);
        contacts.unreachable("b:1");
        assert_eq!(contacts.order(), ["b:1", "c:1", "a:1"]);
        contacts.learn(Vec::new());
        contacts.learn(vec!["d:1".to_owned()]);
        assert_eq!(contacts.order(), ["c:1", "d:1", "b:1"]);
        assert!(contacts.channel("no address").is_err());
    }
}
