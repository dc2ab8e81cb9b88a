//! The homes of volumes, and the clients that may write such volumes.

use expect_test::{Expect, expect};
use torus_blockstore::{Epoch, Split, VolumeId};

use super::{State, parse, prepared};
use crate::fixtures;
use crate::model::{
    Command, FeatureLevel, HomePolicy, Presence, SessionId, Site, VolumeFormat, VolumeSetting,
    WriterSite,
};

const ID: VolumeId = VolumeId::new(1).unwrap();

fn command(state: &State, line: &str) -> Command {
    let set = |setting| Command::ChangeVolume { volume: ID, settings: vec![setting] };
    let (volume, session, writer, former) = (ID, SessionId(3), None, None);
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["follow"] => set(VolumeSetting::Home(HomePolicy::Follow)),
        ["home", host] => set(VolumeSetting::Home(HomePolicy::Host(host.to_owned()))),
        ["copies", copies] => set(VolumeSetting::Copies(copies.parse().ok())),
        ["old-lock"] => Command::LockAnyVolume { volume, session, writer, former },
        ["new-lock"] => Command::LockPlacedVolume { volume, session, writer, former, level: None },
        ["runs-on", host] => {
            Command::ReportSite(ID, Epoch(1), WriterSite { host: Some(host.to_owned()) })
        }
        ["move", host] => Command::MoveHomes(state.ring, [(ID, Some(host.to_owned()))].into()),
        ["hosts", hosts] => {
            let mut ring = fixtures::ring(state.ring.0 + 1, &[1, 2, 3, 4]);
            ring.members.iter_mut().zip(hosts.chars()).for_each(|(it, host)| it.zone = host.into());
            ring.split = Some(Split::Even);
            Command::SetRing(ring)
        }
        [kind @ ("old-window" | "new-window"), first] => {
            let line = format!("window 1 {} 1 {} {first} 4", state.volumes[&ID].epoch, state.ring);
            let Command::CommitWindow { mut window, .. } = parse(&line) else { panic!() };
            let layout = state.volumes[&ID].layout(&state.rings[&state.ring]);
            window.layout = Some(if kind == "new-window" { layout } else { layout.unordered() });
            Command::CommitWindow { volume, window }
        }
        _ => parse(line),
    }
}

/// Peers 1 and 2 are on host a, and peer 4 is down.
fn four_peers() -> State {
    let start = "create v 4096\nopen alice 1000\nregister 1\nregister 2\nregister 3\nregister 4";
    let mut state = State { level: FeatureLevel::ROOM, ..prepared(start) };
    state.volumes.get_mut(&ID).unwrap().format = VolumeFormat::Upgradable;
    state.apply(command(&state, "hosts aabc")).0.unwrap();
    state.peers.get_mut(&fixtures::peer_id(4)).unwrap().presence = Presence::Absent { ms: 0 };
    state
}

/// Shows the version of the ring and the home after each step.
#[track_caller]
fn check(script: &str, expected: Expect) {
    let mut state = four_peers();
    let step = |line| match state.apply(command(&state, line)).0 {
        Ok(_) => {
            format!(
                "{line}: {} {}\n",
                state.ring,
                state.volumes.get(&ID).and_then(|it| it.home_host()).unwrap_or("-")
            )
        }
        Err(refusal) => format!("{line}: {refusal}\n"),
    };
    expected.assert_eq(&script.split(", ").map(step).collect::<String>());
}

#[test]
fn only_the_first_home_needs_no_new_ring() {
    check(
        "follow, new-lock, runs-on a, reserve 1 1 9, runs-on b, move b, move x, home c, move a",
        expect![[r#"
            follow: 3 -
            new-lock: 3 -
            runs-on a: 3 a
            reserve 1 1 9: 3 a
            runs-on b: 3 a
            move b: 4 b
            move x: 4 b
            home c: 5 c
            move a: 5 c
        "#]],
    );
}

#[test]
fn a_home_is_renamed_with_its_last_disk() {
    check(
        "home x, home a, hosts xabc, hosts xxbc",
        expect![[r#"
        home x: no disk stores blocks on the home host "x"
        home a: 3 a
        hosts xabc: 4 a
        hosts xxbc: 5 x
    "#]],
    );
}

#[test]
fn an_old_writer_and_a_home_exclude_each_other() {
    check(
        "old-lock, home a, follow, unlock 1 1, home a, old-lock, new-lock",
        expect![[r#"
            old-lock: 2 -
            home a: the home is not valid: a client may be too old for homes; let one upgraded client open the volume, and stop the others
            follow: 3 -
            unlock 1 1: 3 -
            home a: 4 a
            old-lock: volume "v" is in use by a newer version of Torus, whose format this program cannot read; upgrade it
            new-lock: 4 a
        "#]],
    );
}

#[test]
fn an_old_writer_uses_an_even_ring_unless_it_must_recover_an_even_window() {
    check(
        "copies 4, old-lock, reserve 1 1 9, old-window 0, old-lock, new-lock, new-window 4, old-lock",
        expect![[r#"
            copies 4: 3 -
            old-lock: 3 -
            reserve 1 1 9: 3 -
            old-window 0: 3 -
            old-lock: 3 -
            new-lock: 3 -
            new-window 4: 3 -
            old-lock: volume "v" is in use by a newer version of Torus, whose format this program cannot read; upgrade it
        "#]],
    );
}

#[test]
fn a_dead_disk_holds_up_no_new_name_and_keeps_its_own() {
    check(
        "hosts abcc, home c, hosts abxc, hosts abcc",
        expect![[r#"
            hosts abcc: 3 -
            home c: 4 c
            hosts abxc: 5 x
            hosts abcc: 6 x
        "#]],
    );
}

#[test]
fn daemons_that_restart_together_rename_their_home() {
    let mut state = four_peers();
    for peer in [3, 4].map(fixtures::peer_id) {
        let site = Site { machine: "same".to_owned(), ..Site::default() };
        state.peers.get_mut(&peer).unwrap().site = Some(site);
    }
    // Peer 4 takes the new name first, and has no session yet when peer 3 does.
    for line in ["hosts abcc", "home c", "hosts abcx", "hosts abxx"] {
        state.apply(command(&state, line)).0.unwrap();
    }
    assert_eq!(state.volumes[&ID].home_host(), Some("x"));
}

#[test]
fn a_disk_that_moves_to_another_machine_takes_no_home_along() {
    let mut state = State { level: FeatureLevel::HOLDS, ..four_peers() };
    for (peer, machine) in [(2, "second"), (3, "second"), (4, "third")] {
        let site = Site { machine: machine.to_owned(), ..Site::default() };
        state.peers.get_mut(&fixtures::peer_id(peer)).unwrap().site = Some(site);
    }
    // Peer 4 is absent.
    for line in ["hosts abcc", "home c", "hosts abbc"] {
        state.apply(command(&state, line)).0.unwrap();
    }
    assert_eq!(state.volumes[&ID].home_host(), Some("c"));
}

#[test]
fn a_single_copy_gets_another_first_home_if_its_host_is_down() {
    check(
        "copies 1, follow, new-lock, runs-on c, reserve 1 1 9",
        expect![[r#"
            copies 1: 3 -
            follow: 4 -
            new-lock: 4 -
            runs-on c: 4 -
            reserve 1 1 9: 4 a
        "#]],
    );
}

#[test]
fn a_home_that_has_left_does_not_return_from_the_trash() {
    check(
        "copies 1, home b, trash 1, ring 5 1 2, undelete 1 v",
        expect![[r#"
            copies 1: 3 -
            home b: 4 b
            trash 1: 4 -
            ring 5 1 2: 5 -
            undelete 1 v: 6 -
        "#]],
    );
}
