//! Classes of peers and volumes, changes of copies, and the time after which data is cold.

use std::time::Duration;

use expect_test::{Expect, expect};
use torus_blockstore::{BlockIndex, BlockKind, BlockRef, BlockSpec, INodeIndex, VolumeId};

use super::snapshots::WRITTEN;
use super::{State, parse, prepared};
use crate::fixtures;
use crate::model::{
    Command, FeatureLevel, Feed, Forwarding, Obstacle, Presence, Site, Transaction, Volume,
    VolumeEdit, VolumeFormat, VolumeSetting, layouts, obstacle,
};

const ID: VolumeId = VolumeId::new(1).unwrap();

/// Volume 1 is open, with its head at block 8 of generation 1. Peers 1 and 2 have SSDs, 3 and 4 hard disks. Blocks have two copies.
fn state() -> State {
    let script =
        format!("{WRITTEN} register 1\nregister 2\nregister 3\nregister 4\nring 2 1 2 3 4");
    let mut state = State { level: FeatureLevel::CLASSES, ..prepared(&script) };
    state.volumes.get_mut(&ID).unwrap().format = VolumeFormat::Upgradable;
    for step in ["peer 1 ssd", "peer 2 ssd", "peer 3 hdd", "peer 4 hdd"] {
        state.apply(command(step)).0.unwrap();
    }
    state
}

fn command(line: &str) -> Command {
    let setting = |word: &&str| match word.split_once('=').unwrap() {
        ("class", class) => VolumeSetting::Class(class.parse().ok()),
        ("cold", class) => VolumeSetting::ColdClass(class.parse().ok()),
        ("code", code) => VolumeSetting::ColdCode(code.parse().ok()),
        ("after", seconds) => VolumeSetting::ColdAfterMs(1000 * seconds.parse::<u64>().unwrap()),
        (_, copies) => VolumeSetting::Copies(copies.parse().ok()),
    };
    match &line.split(' ').collect::<Vec<_>>()[..] {
        ["peer", peer, class] => {
            let site = Site { class: class.parse().ok(), ..Site::default() };
            Command::DescribePeer { peer: fixtures::peer_id(peer.parse().unwrap()), site }
        }
        ["set", settings @ ..] => {
            Command::ChangeVolume { volume: ID, settings: settings.iter().map(setting).collect() }
        }
        _ => parse(line),
    }
}

/// Where volume 1 has its data blocks 7 and 8, the target of a forwarding, and an INode.
fn places(state: &State) -> String {
    let (volume, ring) = (&state.volumes[&ID], &state.rings[&state.ring]);
    let blocks = [
        (BlockKind::Data, 1, 7),
        (BlockKind::Data, 1, 8),
        (BlockKind::Data, Forwarding::FLAG | 9, 0),
        (BlockKind::INode, 1, 0),
    ];
    let class = |(kind, inode, index)| {
        let block =
            BlockRef { volume: ID, kind, inode: INodeIndex(inode), index: BlockIndex(index) };
        volume.layout_of(&block, ring).class.map_or("any".to_owned(), |class| class.to_string())
    };
    format!(
        "ring {}, {} copies on {}",
        ring.version,
        volume.copies(ring),
        blocks.map(class).join(" ")
    )
}

/// `wait SECONDS` lets the leader count.
#[track_caller]
fn check(script: &str, expected: Expect) {
    let (mut state, mut uncounted, mut out) = (state(), Duration::ZERO, String::new());
    for line in script.lines().map(str::trim) {
        let (before, mut result) = (state.clone(), Ok(()));
        match line.strip_prefix("wait ") {
            Some(seconds) => (0..seconds.parse().unwrap()).for_each(|_: u32| {
                uncounted += Duration::from_secs(1);
                if let Some(command) = state.next_cooling_command(&mut uncounted) {
                    state.apply(command).0.unwrap();
                }
            }),
            None => result = state.apply(command(line)).0.map(drop),
        }
        assert!(
            result.is_ok() || state == before,
            "a rejected command must not change anything: {line}"
        );
        out += &format!(
            "{line}: {}\n",
            result.map_or_else(|refusal| refusal.to_string(), |()| places(&state))
        );
    }
    expected.assert_eq(&out);
}

#[test]
fn the_ring_changes_only_for_volumes_that_have_a_class() {
    check(
        "peer 4 nvme
        set class=hdd
        set class=tape
        set class=ssd
        set class=ssd
        peer 4 hdd
        ring 5 1 2 3 4
        set class=hdd
        set copies=3
        set class=any copies=3
        set copies=5
        set copies=default",
        expect![[r#"
            peer 4 nvme: ring 2, 2 copies on any any any any
            set class=hdd: the class hdd has 1 disk, too few for 2 copies
            set class=tape: no disk that stores blocks has the class tape
            set class=ssd: ring 3, 2 copies on ssd ssd ssd ssd
            set class=ssd: ring 3, 2 copies on ssd ssd ssd ssd
            peer 4 hdd: ring 4, 2 copies on ssd ssd ssd ssd
            ring 5 1 2 3 4: ring 5, 2 copies on ssd ssd ssd ssd
            set class=hdd: ring 6, 2 copies on hdd hdd hdd hdd
            set copies=3: the class hdd has 2 disks on 2 hosts, too few for 3 copies
            set class=any copies=3: ring 7, 3 copies on any any any any
            set copies=5: the number of copies is not valid: the cluster has fewer disks that store blocks
            set copies=default: ring 8, 2 copies on any any any any
        "#]],
    );
}

#[test]
fn data_is_cold_after_its_period_but_never_beyond_the_head() {
    check(
        "set class=ssd
        set cold=hdd after=9
        set cold=hdd after=80
        wait 89
        wait 1
        wait 1000
        head 1 1 3 1 9 0
        wait 80
        wait 10
        set cold=off",
        expect![[r#"
            set class=ssd: ring 3, 2 copies on ssd ssd ssd ssd
            set cold=hdd after=9: the time until data is cold is not valid: it must be from 10 seconds to 10 years
            set cold=hdd after=80: ring 4, 2 copies on ssd ssd ssd ssd
            wait 89: ring 4, 2 copies on ssd ssd ssd ssd
            wait 1: ring 4, 2 copies on hdd ssd hdd ssd
            wait 1000: ring 4, 2 copies on hdd ssd hdd ssd
            head 1 1 3 1 9 0: ring 4, 2 copies on hdd ssd hdd ssd
            wait 80: ring 4, 2 copies on hdd ssd hdd ssd
            wait 10: ring 4, 2 copies on hdd hdd hdd ssd
            set cold=off: ring 5, 2 copies on ssd ssd ssd ssd
        "#]],
    );
}

#[test]
fn old_data_does_not_move_twice() {
    check(
        "set class=ssd cold=hdd after=80\nwait 80\nwait 10",
        expect![[r#"
        set class=ssd cold=hdd after=80: ring 3, 2 copies on any ssd any ssd
        wait 80: ring 3, 2 copies on any ssd any ssd
        wait 10: ring 3, 2 copies on hdd ssd hdd ssd
    "#]],
    );
}

#[test]
fn a_window_in_the_present_ring_must_have_the_present_layout() {
    let mut state = state();
    state.apply(command("set copies=3")).0.unwrap();
    let Command::CommitWindow { volume, mut window } = parse("window 1 1 1 3 8 4") else {
        panic!()
    };
    assert!(state.apply(Command::CommitWindow { volume, window: window.clone() }).0.is_err());
    window.layout = Some(torus_blockstore::Layout::anywhere(3));
    state.apply(Command::CommitWindow { volume, window }).0.unwrap();
}

#[test]
fn the_leader_rests_when_all_data_is_cold() {
    let mut state = state();
    for command in [
        command("set cold=hdd after=10"),
        Command::Cool { elapsed_ms: 0 },
        Command::Cool { elapsed_ms: 10_000 },
    ] {
        state.apply(command).0.unwrap();
    }
    assert_eq!(state.next_cooling_command(&mut Duration::from_secs(3600)), None);
}

#[test]
fn older_clients_are_waited_for_and_then_shut_out() {
    let mut state = state();
    state.volumes.get_mut(&ID).unwrap().format = VolumeFormat::Old;
    let mut apply =
        |line| state.apply(command(line)).0.map_or_else(|it| it.to_string(), |_| "done".to_owned());
    expect![[r#"
        a program from before version 0.2 may be using volume "v", and would misplace its blocks
        done
        done
        volume "v" is in use by a newer version of Torus, whose format this program cannot read; upgrade it"#]].assert_eq(
        &["set copies=3", "unlock 1 1", "set copies=3", "lock 1 3"].map(&mut apply).join("\n"),
    );
    let (volume, ring) = (&state.volumes[&ID], &state.rings[&state.ring]);
    assert_eq!((volume.original_layout(ring).copies, volume.layout(ring).copies), (2, 3));
}

#[test]
fn a_restored_volume_is_cold_from_the_start() {
    let mut state = state();
    let id = VolumeId::new(2).unwrap();
    let mut new = Volume {
        feed: Some(Feed::Preparing),
        ..Volume::new(id, "back".to_owned(), 4096, BlockSpec::default())
    };
    new.classes.cold_class = "hdd".parse().ok();
    let volumes = vec![(id, VolumeEdit::Create(Box::new(new)))];
    state.apply(Command::Transact(Transaction { volumes, ..Transaction::default() })).0.unwrap();
    let block =
        BlockRef { volume: id, kind: BlockKind::Data, inode: INodeIndex(1), index: BlockIndex(0) };
    assert!(state.volumes[&id].is_cold(&block) && state.volumes[&id].format == VolumeFormat::New);
    assert!(state.rings[&state.ring].members.iter().all(|member| member.class.is_some()));
}

#[test]
fn a_class_that_cannot_heal_holds_up_no_other_layout() {
    let mut state = state();
    let mut found = |line| {
        state.apply(command(line)).0.unwrap();
        let ring = &state.rings[&state.ring];
        let presence = |peer| {
            if peer == fixtures::peer_id(4) {
                Presence::Absent { ms: 1 }
            } else {
                Presence::Unknown
            }
        };
        let own = state.volumes[&ID].layouts(ring).collect();
        [own, layouts(ring, state.volumes.values())]
            .map(|it| obstacle(ring, presence, &it, &ring.members[3]))
    };
    assert_eq!(found("set class=ssd"), [None, None]);
    assert_eq!(found("set cold=hdd"), [Some(Obstacle::TooFewInClass { left: 1, needed: 2 }), None]);
}

#[test]
fn a_code_needs_a_place_for_each_piece_and_renews_the_ring() {
    check(
        "set code=4+2
        set code=2+2 after=10
        set cold=hdd
        wait 15
        set code=2+1
        set code=off cold=hdd class=ssd",
        expect![[r#"
            set code=4+2: the code 4+2 needs 6 disks, at most 2 of them on one host, and the cluster has 4 on 4 hosts, enough for 2+1 or 2+2
            set code=2+2 after=10: ring 3, 2 copies on any any any any
            set cold=hdd: the code 2+2 needs 4 disks, at most 2 of them on one host, and the class hdd has 2 on 2 hosts, enough for no code
            wait 15: ring 3, 2 copies on any any any any
            set code=2+1: ring 4, 2 copies on any any any any
            set code=off cold=hdd class=ssd: ring 5, 2 copies on hdd ssd hdd ssd
        "#]],
    );
}

#[test]
fn a_peer_that_is_away_prevents_no_new_volume_of_its_class_from_level_10_on() {
    let create = |level, class: &str, away: usize| {
        let mut state = State { level: FeatureLevel(level), ..state() };
        let members = &mut state.rings.get_mut(&state.ring).unwrap().members;
        members[..away].iter_mut().for_each(|member| member.is_away = true);
        state.defaults.classes.class = class.parse().ok();
        state.apply(fixtures::create("new")).0.map(drop).map_err(|refusal| refusal.to_string())
    };
    assert_eq!(create(9, "ssd", 1).unwrap_err(), "the class ssd has 1 disk, too few for 2 copies");
    assert_eq!(create(10, "ssd", 1), Ok(()));
    // It could not be written.
    assert_eq!(create(10, "ssd", 2).unwrap_err(), "no disk that stores blocks has the class ssd");
    assert_eq!(create(10, "tape", 1).unwrap_err(), "no disk that stores blocks has the class tape");
}

#[test]
fn a_peer_that_is_away_prevents_no_code() {
    let mut state = state();
    state.rings.get_mut(&state.ring).unwrap().members[0].is_away = true;
    assert_eq!(state.apply(command("set code=2+2")).0.err(), None);
}
