//! The sessions of peers, and how the leader makes the ring heal.

use std::time::Duration;

use expect_test::expect;

use super::script::{check_on, parse};
use crate::fixtures;
use crate::model::{Command, FeatureLevel};
use crate::state::State;

/// Three peers in the ring, with two copies of each block.
fn prepared() -> State {
    let mut state = State { level: FeatureLevel(2), ..State::default() };
    state.apply(fixtures::init()).0.unwrap();
    for line in ["register 1", "register 2", "register 3", "ring 2 1 2 3"] {
        state.apply(parse(line)).0.unwrap();
    }
    state
}

#[test]
fn a_peer_is_present_as_long_as_its_session() {
    check_on(
        prepared(),
        "attend 9 1000
        attend 1 1
        attend 1 1000
        register 1
        attend 1 1000
        expire 6
        count 5
        expire 7
        count 5
        register 1
        close 7
        attend 1 1000",
        expect![[r#"
            attend 9 1000: there is no such disk
            attend 1 1: the session's timeout is not valid: it must be between 100 ms and 1 hour
            attend 1 1000: r6 session 6 +session 6 +peer 1 present
            register 1: r6 done
            attend 1 1000: r7 session 7 +session 7 +peer 1 present -session 6
            expire 6: r7 done
            count 5: r7 done
            expire 7: r8 done +peer 1 absent for 0 ms -session 7
            count 5: r9 done +peer 1 absent for 5 ms
            register 1: r9 done
            close 7: the session has ended
            attend 1 1000: r10 session 10 +session 10 +peer 1 present
        "#]],
    );
}

#[test]
fn only_a_new_session_with_a_lower_stamp_has_gone_back() {
    check_on(
        State { level: FeatureLevel::STAMPS, ..prepared() },
        "attend 1 1000
        stamp 6 5
        stamp 6 4
        attend 1 1000
        stamp 6 4
        stamp 9 6
        attend 1 1000
        stamp 11 3
        stamp 11 3
        register 1",
        expect![[r#"
            attend 1 1000: r6 session 6 +session 6 +peer 1 present
            stamp 6 5: r7 stamp 5
            stamp 6 4: r8 stamp 5
            attend 1 1000: r9 session 9 +session 9 +peer 1 present -session 6
            stamp 6 4: the session has ended
            stamp 9 6: r10 stamp 6
            attend 1 1000: r11 session 11 +session 11 +peer 1 present -session 9
            stamp 11 3: r12 stamp 6 +peer 1 present +ring 3
            stamp 11 3: r13 stamp 6
            register 1: r13 done
        "#]],
    );
}

#[test]
fn absence_counts_up_to_the_limit_and_not_during_maintenance() {
    check_on(
        prepared(),
        "heal 9999
        heal 10000
        heal 10000
        attend 1 1000
        close 7
        heal 10000 maintenance
        count 6000
        heal 10000
        count 6000
        count 6000
        count 6000
        heal off
        count 6000",
        expect![[r#"
            heal 9999: the delay before healing is not valid: it must be from 10 seconds to 30 days
            heal 10000: r6 done +healing Some(10000)
            heal 10000: r6 done
            attend 1 1000: r7 session 7 +session 7 +peer 1 present
            close 7: r8 done +peer 1 absent for 0 ms -session 7
            heal 10000 maintenance: r9 done +healing Some(10000)
            count 6000: r9 done
            heal 10000: r10 done +healing Some(10000)
            count 6000: r11 done +peer 1 absent for 6000 ms
            count 6000: r12 done +peer 1 absent for 12000 ms
            count 6000: r12 done
            heal off: r13 done +healing None
            count 6000: r13 done
        "#]],
    );
}

/// Executes what the leader decides every second, and returns it with the seconds.
fn lead(state: &mut State, seconds: u64) -> Vec<(u64, Command)> {
    let mut uncounted = Duration::ZERO;
    let mut commands = Vec::new();
    for second in 1..=seconds {
        uncounted += Duration::from_secs(1);
        if let Some(command) = state.next_healing_command(&mut uncounted) {
            state.apply(command.clone()).0.unwrap();
            commands.push((second, command));
        }
    }
    commands
}

#[test]
fn the_leader_counts_in_twenty_steps_and_then_changes_the_ring() {
    let mut state = prepared();
    for line in ["attend 1 1000", "attend 2 1000", "attend 3 1000"] {
        state.apply(parse(line)).0.unwrap();
    }
    assert_eq!(lead(&mut state, 3600), []);
    state.apply(parse("close 8")).0.unwrap();
    let commands = lead(&mut state, 3600);
    let steps = commands.iter().filter(|(_, it)| matches!(it, Command::CountAbsence { .. }));
    assert_eq!((steps.count(), commands.len()), (20, 21));
    let (601, Command::SetRing(ring)) = &commands[20] else { panic!("{commands:?}") };
    let away: Vec<_> = ring.members.iter().map(|member| member.is_away).collect();
    assert_eq!(away, [false, false, true]);
    // It returns.
    state.apply(parse("attend 3 1000")).0.unwrap();
    let commands = lead(&mut state, 3600);
    let [(1, Command::SetRing(ring))] = &*commands else { panic!("{commands:?}") };
    assert!(ring.members.iter().all(|member| !member.is_away));
}

#[test]
fn older_members_never_get_such_a_ring() {
    let mut state = prepared();
    state.apply(parse("attend 3 1000")).0.unwrap();
    state.apply(parse("close 6")).0.unwrap();
    state.level = FeatureLevel(1);
    assert_eq!(lead(&mut state, 3600), []);
}

#[test]
fn a_peer_that_only_votes_is_never_given_up() {
    let absent = crate::model::Presence::Absent { ms: 600_000 };
    let storing = crate::model::Peer { presence: absent, ..crate::fixtures::peer(1) };
    let voting = crate::model::Peer { size_blocks: 0, ..storing.clone() };
    let state = crate::state::State::default();
    assert_eq!([state.is_given_up(&storing), state.is_given_up(&voting)], [true, false]);
}

#[test]
fn maintenance_holds_back_the_healing_of_its_host_until_it_ends() {
    let mut state = prepared();
    for line in ["attend 1 1000", "close 6", "attend 2 1000", "attend 3 1000", "heal 10000"] {
        state.apply(parse(line)).0.unwrap();
    }
    for (peer, host) in state.peers.values_mut().zip(["a", "b", "c"]) {
        peer.address = format!("{host}:40000");
    }
    let begin = |host: &str, ms| Command::SetMaintenance { host: host.into(), until_ms: Some(ms) };
    state.level = FeatureLevel(9);
    assert!(state.apply(begin("a", 100)).0.is_err());
    state.level = FeatureLevel::OWN;
    assert!(state.apply(begin("unknown", 100)).0.is_err());
    state.apply(begin("a", 100)).0.unwrap();
    state.apply(begin("b", 200)).0.unwrap();
    assert_eq!(lead(&mut state, 60), []);
    assert_eq!(state.apply(parse("count 20000")).1, []);

    assert_eq!(state.next_maintenance_command(99), None);
    state.apply(state.next_maintenance_command(100).unwrap()).0.unwrap();
    assert_eq!(state.maintenance, Some([("b".to_owned(), 200)].into()));
    assert!(matches!(lead(&mut state, 60).pop(), Some((11, Command::SetRing(_)))));
}
