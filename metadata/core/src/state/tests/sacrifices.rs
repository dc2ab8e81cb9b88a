//! What the cluster remembers of emergencies.

use super::feeds::{VOLUME, apply};
use super::script::parse;
use crate::fixtures;
use crate::model::{Command, FeatureLevel, LostLog, Outcome, Ring, Sacrifices};
use crate::state::State;

fn run(state: &mut State, script: &str) {
    for line in script.split("; ") {
        state.apply(parse(line)).0.unwrap();
    }
}

/// Three peers with three copies of a volume. Peer 3 is down.
fn state() -> State {
    let mut state = State { level: FeatureLevel::OWN, ..State::default() };
    run(&mut state, "init; register 1; register 2; register 3; attend 1 1000; attend 2 1000");
    set_copies(&mut state, 3);
    run(&mut state, "create v 4096");
    state
}

fn set_copies(state: &mut State, replication: u32) {
    let ring = Ring { replication, ..fixtures::ring(state.ring.0 + 1, &[1, 2, 3]) };
    apply(state, Command::SetRing(ring)).unwrap();
}

fn sacrifices(state: &State) -> Sacrifices {
    state.sacrifices.clone().unwrap_or_default()
}

#[test]
fn copies_are_wanted_until_they_are_back() {
    let state = &mut state();
    for (copies, wanted) in [(2, Some(3)), (1, Some(3)), (2, Some(3)), (3, None)] {
        set_copies(state, copies);
        assert_eq!(sacrifices(state).copies, wanted);
    }
}

#[test]
fn fewer_copies_are_a_choice_only_while_all_could_be_kept() {
    let state = &mut state();
    set_copies(state, 2);
    apply(state, Command::KeepCopies).unwrap();
    assert_eq!(sacrifices(state).copies, Some(3));
    run(state, "attend 3 1000");
    apply(state, Command::KeepCopies).unwrap();
    set_copies(state, 1);
    assert_eq!(sacrifices(state).copies, None);
}

#[test]
fn a_peer_that_was_given_up_is_remembered_until_it_returns() {
    let state = &mut state();
    run(state, "ring 3 1; remove 2; give-up 3");
    assert_eq!(sacrifices(state).peers, [(fixtures::peer_id(3), fixtures::peer(3).address)]);
    run(state, "register 3");
    assert_eq!(sacrifices(state).peers, []);
}

#[test]
fn a_former_member_shows_what_the_fork_has_missed() {
    let mut former = state();
    run(&mut former, "create idle 4096");
    let mut present = former.clone();
    present.begin_generation(1_795_000_000_000);
    let mut report = |former: &State| {
        let command = Command::ReportFormerState(Box::new(former.as_former("b:1".to_owned(), 7)));
        let (response, events) = present.apply(command);
        let Outcome::LaterChanges(later) = response.unwrap().outcome else { panic!() };
        (later.to_string(), events.len())
    };
    assert_eq!(report(&former), (String::new(), 0));

    run(&mut former, "open host 1000");
    let session = former.revision;
    run(
        &mut former,
        &format!(
            "lock 1 {session}; reserve 1 1 2; window 1 1 1 2 0 64; head 1 1 2 1 0 0; create new 4096"
        ),
    );
    let later = "later writes to v, and the later volume new".to_owned();
    assert_eq!(report(&former), (later.clone(), 1));
    assert_eq!(report(&former), (later, 0), "a repeated report changes nothing");
    assert_eq!(present.volumes[&VOLUME].loss().unwrap().log, Some(LostLog::Cut));
}
