//! Problems of the metadata group.

use std::process::Command;

use torus_tests::{Process, binary, free_port, run};

use super::*;
use crate::backup::{back_up, lose_the_metadata, restore};
use crate::failed_store::wait_for_status;
use crate::metadata_disk::{SmallDisk, inject};

const HANGING_SYNCS: &str = "fdatasync,fsync:delay_enter=600000000";

/// Runs the `torusd` command that a message quotes. Variables stand in for the configuration file of a host.
fn start_quoted(cluster: &Cluster, message: &str, index: usize) -> Process {
    let line = message.split('\'').find_map(|part| part.strip_prefix("torusd ")).unwrap();
    let mut torusd = Command::new(binary("torusd"));
    for word in line.split(' ') {
        match word {
            "DIR" => torusd.arg(cluster.data_dir(index)),
            "HOST:PORT" => torusd.arg(cluster.address(index)),
            "TOKEN" => torusd.arg(cluster.token()),
            _ => torusd.arg(word),
        };
    }
    torusd.env("TORUS_PEER_ADDRESS", format!("127.0.0.1:{}", free_port()));
    torusd.env("TORUS_DATA_DIR", cluster.data_dir(index));
    torusd.envs((!line.contains("--no-storage")).then_some(("TORUS_SIZE", "64MiB")));
    Process::start("torusd", &mut torusd, &cluster.folder().join(format!("quoted-{index}.log")))
}

fn inject_each(cluster: &mut Cluster, daemons: [usize; 2], what: &str) -> [Process; 2] {
    daemons.map(|index| {
        let fault = inject(cluster, index, None, what);
        // Otherwise the next tracer would seem to be attached at once.
        fs::remove_file(cluster.folder().join("strace.log")).unwrap();
        fault
    })
}

#[test]
fn a_first_and_a_third_daemon_are_started() {
    let cluster = &mut start(&[1], 1);
    let mut daemons = Vec::new();
    cluster.stop(0);
    follow(cluster, "unreachable", "start one with", |cluster, message| {
        daemons.push(start_quoted(cluster, message, 0));
    });
    cluster.add_daemon();
    follow(cluster, "no-spare-voter", "add a third daemon", |cluster, message| {
        daemons.push(start_quoted(cluster, message, 2));
    });
    wait_for_status(cluster, "3 copies, 1 can fail safely");
}

#[test]
fn a_majority_is_started_again() {
    let cluster = &mut start(&[1, 1, 1], 3);
    wait_for_status(cluster, "3 copies, 1 can fail safely");
    let words = "start hosts until 2 of the 3 disks with a vote are up";
    let start_in_turn = |cluster: &mut Cluster, [first, second]: [usize; 2]| {
        cluster.restart(first);
        cluster.wait_for_health(1);
        cluster.restart(second);
    };

    let leader = cluster.leader();
    let down = [(leader + 1) % 3, (leader + 2) % 3];
    down.iter().for_each(|index| cluster.kill9(*index));
    follow(cluster, "no-quorum", words, |cluster, _| start_in_turn(cluster, down));

    let leader = cluster.leader();
    let down = [leader, (leader + 1) % 3];
    down.iter().for_each(|index| cluster.kill9(*index));
    follow(cluster, "no-leader", words, |cluster, _| start_in_turn(cluster, down));
}

#[test]
fn disks_that_are_too_slow_for_an_election_are_relieved() {
    let cluster = &mut start(&[1, 1, 1], 3);
    wait_for_status(cluster, "3 copies, 1 can fail safely");
    let leader = cluster.leader();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let faults = inject_each(cluster, others, "fdatasync,fsync:delay_enter=600000");
    cluster.kill9(leader);
    follow(cluster, "no-leader", "take other load off these disks", |cluster, _| {
        drop(faults);
        cluster.wait_for_health(1);
        cluster.restart(leader);
    });
}

#[test]
fn votes_are_spread() {
    let cluster = &mut start_with_one_voter(&[1, 2, 3], 2);
    follow_command(cluster, "no-spare-voter", "member voters");

    let cluster = &mut start_with_one_voter(&[1, 1, 2, 3], 2);
    cluster.stop(3);
    cluster.torusctl("member voters 3").success();
    let words = "once those are up";
    follow(cluster, "votes-on-one-host", words, |cluster, _| cluster.restart(3));
}

#[test]
fn an_interrupted_change_of_the_voters_is_finished() {
    let cluster = &mut start_with_one_voter(&[1, 1, 1], 1);
    let faults = inject_each(cluster, [1, 2], HANGING_SYNCS);
    let change = cluster.ctl_begin(&["member", "voters", "3"]);
    follow(cluster, "voters-changing", "wait a few seconds", |_, _| drop((change, faults)));
    wait_for_status(cluster, "3 copies, 1 can fail safely");
}

#[test]
fn a_member_catches_up_when_its_disk_works() {
    let cluster = &mut start_with_one_voter(&[1, 1], 1);
    (0..32).for_each(|number| cluster.create_volume(&format!("v{number}"), "1MiB"));
    // A daemon ends if its disk hangs for long, so the fault begins after the changes.
    cluster.pause(1);
    for round in 0..32 {
        let line = format!("-C {} volume set v* --label round={round}", cluster.address(0));
        run(&binary("torusctl"), line.split(' '), BOUND).success();
    }
    let fault = inject(cluster, 1, None, HANGING_SYNCS);
    cluster.resume(1);
    follow(cluster, "peer-behind", "check its hardware", |_, _| drop(fault));
}

#[test]
#[ignore = "needs root"]
fn space_is_freed_for_the_metadata() {
    let cluster = &mut Cluster::bare("32MiB");
    let _disk = SmallDisk::mount(cluster.data_dir(0), "160m");
    cluster.add_daemon();
    cluster.form(&ClusterOptions { replication: 1, ..ClusterOptions::default() });
    let filler = cluster.data_dir(0).join("filler");
    fs::write(&filler, vec![1; 74 << 20]).unwrap();
    let words = "free some space there";
    follow(cluster, "metadata-disk-full", words, |_, _| fs::remove_file(filler).unwrap());
}

#[test]
fn restored_metadata_finds_its_blocks_or_gives_them_up() {
    let cluster = &mut start(&[1, 1, 1], 1);
    cluster.fill("db", 16, "d");
    let file = back_up(cluster, "first");
    lose_the_metadata(cluster);
    cluster.restart(0);
    cluster.ctl(&["metadata", "restore", &file]).success();
    follow(cluster, "blocks-not-found", "join all disks", |cluster, _| cluster.restart_all());
    cluster.assert_filled("db", 16, "d");
    follow(cluster, "credentials-unconfirmed", "check them", |cluster, message| {
        let listed = cluster.torusctl(command(message, "credentials review")).success();
        assert!(listed.stdout.contains("add --confirm"), "{listed}");
        cluster.torusctl("credentials review --confirm").success();
    });

    let file = back_up(cluster, "second");
    cluster.torusctl("volume delete db --now").success();
    cluster.wait_for_space(0);
    lose_the_metadata(cluster);
    restore(cluster, &file);
    follow(cluster, "blocks-not-found", "ends the search", |cluster, message| {
        cluster.torusctl(command(message, "metadata forget-lost")).success();
        wait_until("the search has ended", BOUND, || {
            let health = cluster.torusctl("--json health");
            if messages(&health, "blocks-not-found").is_empty() { Ok(()) } else { Err(health) }
        });
        crate::states::wait_for_state(cluster, "db", "damaged");
        cluster.torusctl("volume delete db --now").success();
    });
}

#[test]
fn a_tiebreaker_is_moved_out_of_the_zone_of_a_host() {
    let cluster = &mut Cluster::bare("64MiB");
    cluster.add_daemon_on(2, &["--zone", "cellar"]);
    cluster.add_daemon_on(3, &["--zone", "attic"]);
    cluster.form(&ClusterOptions { replication: 2, ..ClusterOptions::default() });
    let join = format!("--join {} --token TOKEN", cluster.address(0));
    let join = format!("{join} --peer-address 127.0.0.1:{}", free_port());
    let line = |zone| format!("'torusd --no-storage --zone {zone} {join}'");
    let mut tiebreaker = start_quoted(cluster, &line("cellar"), 2);
    follow(cluster, "no-spare-voter", "zone cellar has 2 of 3 votes", |cluster, _| {
        tiebreaker.stop(BOUND);
        tiebreaker = start_quoted(cluster, &line("garage"), 2);
    });
}

#[test]
fn a_tiebreaker_gives_up_the_lead() {
    let cluster = &start(&[1, 1], 2);
    let line = format!("'torusd --no-storage --join {} --token TOKEN'", cluster.address(0));
    let _tiebreaker = start_quoted(cluster, &line, 2);
    wait_until("the tiebreaker leads", BOUND, || {
        let outcome = cluster.torusctl("member transfer-leader 3");
        if outcome.code == 0 { Ok(()) } else { Err(outcome) }
    });
    wait_until("another voter leads", BOUND, || {
        let group = cluster.ctl_json(&["member", "status"]);
        if (0..2).any(|index| group["leader"] == cluster.address(index)) {
            Ok(())
        } else {
            Err(group)
        }
    });
}
