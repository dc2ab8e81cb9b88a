//! Sick links and disks, in the lab. `make bench-sick` measures the pauses that they cause.

use torus_tests::NbdClient;
use torus_tests::lab::{Fault, Lab, address};

use super::*;

impl Terminal for Lab {
    fn torusctl(&self, line: &str) -> Outcome {
        self.ctl(line)
    }
}

fn fill(disk: &mut NbdClient, mebibytes: u64) {
    (0..mebibytes).for_each(|at| disk.write(at << 20, &vec![7; 1 << 20]).unwrap());
    disk.flush().unwrap();
}

#[track_caller]
fn wait_for_text(lab: &Lab, line: &str, text: &str) {
    wait_until(&format!("'{line}' says {text:?}"), BOUND, || {
        let outcome = lab.ctl(line);
        if outcome.stdout.contains(text) { Ok(()) } else { Err(outcome) }
    });
}

#[test]
#[ignore = "needs root"]
fn a_lossy_link_is_named() {
    let cluster = &mut Lab::start(3);
    cluster.wire.spoil_link(3, Fault::LossPercent(5));
    follow(cluster, "network-slow", "host 10.77.0.3 and 2 other hosts loses", |lab, _| {
        wait_for_text(lab, "network", "lossy");
        wait_for_text(lab, "events", "network-slow");
        lab.wire.mend();
    });
    wait_for_text(cluster, "events", "hardware-ok");
}

#[test]
#[ignore = "needs root"]
fn a_leader_whose_path_drops_large_packets_is_replaced() {
    let cluster = &mut Lab::start(3);
    cluster.let_lead(1);
    cluster.wire.spoil_link(1, Fault::Mtu(1400));
    follow(cluster, "packets-too-large", "passes those of 1400 bytes", |lab, _| {
        let (mut server, mut disk) = lab.serve(lab.client);
        fill(&mut disk, 1);
        drop(disk);
        server.stop(BOUND);
        lab.wire.mend();
    });
}

#[test]
#[ignore = "needs root"]
fn a_flapping_link_is_named() {
    let cluster = &mut Lab::start(3);
    cluster.wire.spoil_link(3, Fault::Flapping(Duration::from_secs(5)));
    follow(cluster, "peer-flapping", "10.77.0.3", |lab, _| lab.wire.mend());
}

#[test]
#[ignore = "needs root"]
fn blocks_move_round_a_cut() {
    let cluster = &mut Lab::bare(4);
    cluster.wire.spoil_path(2, 3, Fault::Cut);
    let created = cluster.ctl_on(1, "init --unattended --replication 3").success();
    assert!(created.stdout.contains("Warning: the network between host 10.77.0.2"), "{created}");
    cluster.ctl("volume create db 64MiB").success();
    let (mut server, mut disk) = cluster.serve(cluster.client);
    fill(&mut disk, 16);
    drop(disk);
    server.stop(BOUND);
    follow(cluster, "path-down", "host 10.77.0.2 and host 10.77.0.3 is down", |lab, _| {
        lab.ctl(&format!("peer drain {}", address(4))).success();
        lab.wire.mend();
    });
}

#[test]
#[ignore = "needs root"]
fn a_client_says_which_peer_it_cannot_reach() {
    let cluster = &mut Lab::start(3);
    let (_server, mut disk) = cluster.serve(cluster.client);
    cluster.wire.spoil_path(cluster.client, 3, Fault::Cut);
    fill(&mut disk, 1);
    follow(cluster, "path-down", "the clients of db cannot reach disk", |lab, message| {
        assert!(message.contains(&address(3)));
        lab.wire.mend();
    });
}

#[test]
#[ignore = "needs root"]
fn a_distant_voter_counts_if_it_answers_in_time() {
    let cluster = &mut Lab::start(3);
    cluster.let_lead(1);
    cluster.wire.spoil_path(1, 3, Fault::RoundTrip(Duration::from_millis(400)));
    follow(cluster, "voter-late", &address(3), |lab, _| {
        assert_eq!(lab.ctl(&format!("peer ok-to-stop {}", address(2))).code, 1);
        lab.wire.spoil_link(3, Fault::RoundTrip(Duration::from_millis(180)));
    });
    cluster.daemons.remove(&1);
    wait_for_text(cluster, "volume create new 16MiB --if-not-exists", "new");
}

#[test]
#[ignore = "needs root"]
fn a_full_link_is_blamed_on_no_peer() {
    let lab = Lab::start(3);
    let (server, mut disk) = lab.serve(lab.client);
    lab.wire.spoil_link(lab.client, Fault::Mbit(30));
    fill(&mut disk, 12);
    // Now a single request takes longer than a peer may be silent.
    lab.wire.spoil_link(lab.client, Fault::Mbit(4));
    fill(&mut disk, 1);
    assert!(!server.log().contains("peers failed"), "{}", server.log());
}

#[test]
#[ignore = "needs root"]
fn writes_skip_a_slow_disk_unless_they_are_to_wait() {
    let lab = Lab::start(3);
    lab.ctl("cluster set slow-peers wait").success();
    let (server, mut disk) = lab.serve(lab.client);
    let mut write_until = |text| {
        wait_until(text, BOUND, || {
            disk.write_through(0, &[1; 4096]).unwrap();
            if server.log().contains(text) { Ok(()) } else { Err(server.log()) }
        });
    };
    let fault = lab.slow_down(3, "fdatasync", Duration::from_millis(1500));
    write_until("avoiding a peer");
    assert!(!server.log().contains("continuing without them"), "{}", server.log());
    lab.ctl("cluster set slow-peers skip").success();
    write_until("continuing without them");
    wait_for_text(&lab, "status", "get no timely answers from disk");
    drop(fault);
    lab.ctl("wait --healthy").success();
}

#[test]
#[ignore = "needs root"]
fn a_dead_switch_leaves_no_volume_healthy_and_is_named() {
    let cluster = &mut Lab::start(3);
    let (mut server, mut disk) = cluster.serve(cluster.client);
    fill(&mut disk, 4);
    drop(disk);
    server.stop(BOUND);
    for (one, other) in [(1, 2), (1, 3), (2, 3)] {
        cluster.wire.spoil_path(one, other, Fault::Cut);
    }
    follow(cluster, "path-down", "and 2 other hosts is down", |lab, _| {
        let status = lab.ctl("status").stdout;
        assert!(status.starts_with("1 volume is unavailable: db."), "{status}");
        assert!(
            status.contains("Copies    not known") && status.contains("'torusctl network'"),
            "{status}"
        );
        assert_eq!(lab.ctl("network").success().stdout.matches("down").count(), 6);
        assert_eq!(lab.ctl_on(2, "network").success().stdout.matches("down").count(), 2);
        lab.wire.mend();
    });
}

#[test]
#[ignore = "needs root"]
fn both_ends_of_a_cut_give_the_same_account() {
    let lab = Lab::start(3);
    lab.let_lead(1);
    for ends in [[2, 3], [1, 2]] {
        lab.wire.spoil_path(ends[0], ends[1], Fault::Cut);
        wait_until("all hosts agree", BOUND, || {
            let [one, other, third] =
                [ends[0], ends[1], lab.client].map(|it| lab.ctl_on(it, "health").stdout);
            let agree = one.contains("is down, although") && one == other && one == third;
            if agree { Ok(()) } else { Err(format!("{one}\n{other}\n{third}")) }
        });
        lab.wire.mend();
        lab.ctl("wait --healthy").success();
    }
}
