//! Which members vote.

use super::*;
use expect_test::{Expect, expect};

fn choice(voters: &[u64], ready: &[u64]) -> VoterChoice {
    let set = |nodes: &[u64]| nodes.iter().copied().collect();
    VoterChoice {
        leader: voters[0],
        voters: set(voters),
        ready: set(ready),
        matched: BTreeMap::new(),
        voters_max: 5,
        domains: FailureDomains::default(),
        given_up: BTreeSet::new(),
    }
}

#[track_caller]
fn check(voters: &[u64], ready: &[u64], expected: Expect) {
    expected.assert_eq(&format!("{:?}", choice(voters, ready).balanced()));
}

#[test]
fn voters_are_added_up_to_an_odd_number() {
    check(&[1], &[], expect!["None"]);
    check(&[1], &[7], expect!["Some({1, 7})"]);
    check(&[1], &[7, 9], expect!["Some({1, 7, 9})"]);
    check(&[1, 7, 9], &[11], expect!["None"]);
    check(&[1, 7, 9], &[11, 12, 13], expect!["Some({1, 7, 9, 11, 12})"]);
    check(&[1], &[7, 9, 11, 12], expect!["Some({1, 7, 9, 11, 12})"]);
    check(&[1, 7, 9, 11, 12], &[13, 14], expect!["None"]);
}

/// `members` has a word for each, from node 1, the leader: its zone and host, `~` if its disk is slow, then `*` if it votes and `!` if it is
/// given up.
fn placed(members: &str) -> VoterChoice {
    let (mut choice, mut peers) = (choice(&[1], &[]), Vec::new());
    for (node, word) in (1..).zip(members.split_whitespace()) {
        let place = word.trim_end_matches(['~', '*', '!']);
        let (zone, host) = place.rsplit_once('/').unwrap_or(("", place));
        let id = crate::fixtures::peer_id(node.into());
        let mut peer = crate::model::Peer::new(id, format!("{host}:{node}"), zone.to_owned(), 1);
        peer.site.get_or_insert_default().class =
            Some(torus_blockstore::DiskClass::of_disk(word.contains('~')));
        peers.push((node, peer));
        if word.contains('*') { &mut choice.voters } else { &mut choice.ready }.insert(node);
        choice.given_up.extend(word.contains('!').then_some(node));
    }
    let members: Vec<_> = peers.iter().map(|(node, it)| (*node, &*it.address, Some(it))).collect();
    VoterChoice { domains: FailureDomains::new(&members), ..choice }
}

#[track_caller]
fn check_placed(members: &str, expected: Expect) {
    let choice = placed(members);
    let voters = choice.balanced();
    expected.assert_eq(&format!("{voters:?}"));
    if let Some(voters) = voters {
        let ready = choice.ready.union(&choice.voters).filter(|it| !voters.contains(it));
        let next = VoterChoice { ready: ready.copied().collect(), voters, ..choice.clone() };
        assert_eq!(next.balanced(), None, "one change is enough");
    }
}

#[test]
fn no_host_gets_the_majority() {
    check_placed("a* b* c* a a", expect!["None"]);
    check_placed("a* b* c* a a b", expect!["Some({1, 2, 3, 4, 6})"]);
    check_placed("a* b* c* a* a*", expect!["Some({1, 2, 3})"]);
    check_placed("a* a* a* b* b* b c c c", expect!["Some({1, 2, 4, 5, 7})"]);
    check_placed("a* a* b* b* c* d e", expect!["Some({1, 3, 5, 6, 7})"]);
    check_placed("a* a* b* b* c* d", expect!["None"]);
}

#[test]
fn one_or_two_hosts_have_as_many_voters_as_possible() {
    check_placed("a* a a a a", expect!["Some({1, 2, 3, 4, 5})"]);
    check_placed("a* a b", expect!["Some({1, 2, 3})"]);
    check_placed("a* a* a* b", expect!["Some({1, 2, 4})"]);
}

#[test]
fn no_zone_gets_the_majority() {
    check_placed("r/a* r/b* r/c* s/d* t/e*", expect!["Some({1, 4, 5})"]);
    check_placed("r/a* r/b* r/c* s/d* t/e* t/f", expect!["Some({1, 2, 4, 5, 6})"]);
    check_placed("r/a* r/b* s/c* s/d* s/e*", expect!["None"]);
}

#[test]
fn a_peer_that_is_given_up_hands_its_vote_over() {
    check_placed("a* b* c*! a b c", expect!["Some({1, 2, 4, 5, 6})"]);
    check_placed("a* b* c*! c", expect!["Some({1, 2, 4})"]);
    check_placed("a* a* a*! a", expect!["Some({1, 2, 4})"]);
    check_placed("a* b* c*!", expect!["None"]);
    check_placed("a* a* b* b* c*! a b c!", expect!["None"]);
}

#[test]
fn votes_do_not_move_while_that_endangers_the_majority() {
    let (choice, three) = (placed("a* b* c* a* a*"), [1, 2, 3].into());
    let can = |silent: &[u64]| choice.can_change_to(&three, &silent.iter().copied().collect());
    assert_eq!([can(&[]), can(&[4, 5]), can(&[2]), can(&[2, 3])], [true, true, false, false]);
}

#[test]
fn an_operator_chooses_among_equally_safe_voters() {
    let choice = placed("a* b* c* a c");
    assert!(choice.would_undo(&[1, 2, 4].into(), &[].into()));
    assert!(!choice.would_undo(&[1, 2, 4].into(), &[3].into()), "the former voter is down");
    assert!(!choice.would_undo(&[1, 2, 5].into(), &[].into()));
}

#[test]
fn a_removal_leaves_a_majority_that_answers() {
    let choice = placed("a* a* b* c* d*");
    assert_eq!(choice.without(5, &[3].into()), [1, 3, 4].into());
    assert_eq!(choice.without(5, &[3, 4].into()), [1, 2].into());
    assert_eq!(placed("a* b* c*").without(3, &[2].into()), [1, 2].into());
}

#[test]
fn an_even_number_becomes_odd() {
    check(&[1, 7], &[9], expect!["Some({1, 7, 9})"]);
    check(&[1, 7, 9, 11], &[], expect!["Some({1, 7, 9})"]);
}

#[test]
fn two_voters_stay_so_that_each_change_is_on_two_disks() {
    check(&[7, 1], &[], expect!["None"]);
    assert_eq!(choice(&[1, 7, 9], &[]).without(9, &[].into()), [1, 7].into());
    // Unless only one may vote.
    assert_eq!(VoterChoice { voters_max: 1, ..choice(&[7, 1], &[]) }.balanced(), Some([7].into()));
}

#[test]
fn a_removed_voter_is_replaced_if_possible() {
    let without = |voters, ready, node| choice(voters, ready).without(node, &[].into());
    assert_eq!(without(&[1, 7, 9], &[11], 7), [1, 9, 11].into());
    assert_eq!(without(&[1, 7, 9], &[7], 7), [1, 9].into());
    assert_eq!(without(&[1, 7, 9, 11, 12], &[], 7), [1, 9, 11].into());
    assert_eq!(without(&[1, 7], &[9], 7), [1, 9].into());
    assert_eq!(without(&[1, 7], &[], 7), [1].into());
}

#[test]
fn excess_voters_are_removed_and_those_that_lag_first() {
    let mut five = choice(&[1, 7, 9, 11, 12], &[13, 14]);
    five.voters_max = 3;
    assert_eq!(five.balanced(), Some([1, 7, 9].into()));
    five.matched = [(1, 50), (9, 50), (7, 20), (11, 49), (12, 50)].into();
    assert_eq!(five.balanced(), Some([1, 9, 12].into()));
    five.voters_max = 1;
    assert_eq!(five.balanced(), Some([1].into()));
}

#[test]
fn a_promotion_keeps_the_number_odd() {
    let with = |voters: &[u64], ready: &[u64], instead_of, unreachable: &[u64]| {
        let unreachable = unreachable.iter().copied().collect();
        choice(voters, ready).with(20, instead_of, &unreachable)
    };
    assert_eq!(with(&[1], &[20], None, &[]), Some([1, 20].into()));
    assert_eq!(with(&[1, 2, 3], &[20], None, &[]), None);
    assert_eq!(with(&[1, 2, 3], &[20], None, &[2]), Some([1, 3, 20].into()));
    assert_eq!(with(&[1, 2, 3], &[20], Some(3), &[2]), Some([1, 2, 20].into()));
    assert_eq!(with(&[1, 2], &[20], None, &[]), Some([1, 2, 20].into()));
    assert_eq!(with(&[1, 2, 3, 4, 5], &[20, 21], None, &[]), None);
    assert_eq!(with(&[1, 20], &[], None, &[]), Some([1, 20].into()));
    assert_eq!(with(&[1, 20], &[], Some(1), &[]), Some([20].into()));
    assert_eq!(with(&[1, 3, 20], &[], Some(3), &[]), None);
}

#[test]
fn votes_go_to_fast_disks_where_that_is_as_safe() {
    let best = |members| VoterChoice { voters_max: 3, ..placed(members) }.balanced();
    assert_eq!(best("a* b~* c~* a~ b c"), Some([1, 5, 6].into()));
    assert_eq!(best("a* b* c~* a b"), None, "host c has no other");
    assert_eq!(best("a~* b~* c~* a~"), None);
}

#[test]
fn a_slow_leader_hands_over_only_if_its_vote_can_move() {
    let leader = |members| VoterChoice { voters_max: 3, ..placed(members) }.faster_leader();
    assert_eq!(
        [leader("a~* b* c~* a"), leader("a~* b* c* b"), leader("a* b* c~* a")],
        [Some(2), None, None]
    );
}
