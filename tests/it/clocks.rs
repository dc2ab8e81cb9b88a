//! Clocks that jump and are set right again, in every process. Nobody is locked out, neither then nor later.

use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, NbdClient, Random, config_home, wait_until};

const BOUND: Duration = Duration::from_secs(40);

fn cluster() -> Cluster {
    let options = ClusterOptions { size: "128MiB", has_clocks: true, ..Default::default() };
    let cluster = Cluster::start(&options);
    cluster.create_volume("disk", "16MiB");
    cluster
}

/// The credentials of the admin.
#[track_caller]
fn credentials(cluster: &Cluster) -> PathBuf {
    let status = cluster.ctl_json(&["member", "status"]);
    let id = status["cluster"].as_str().expect("the cluster's ID");
    config_home().join("torus").join(id).join("admin.pem")
}

/// Makes them so old that the next program renews them.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "the date of a file")]
fn make_old(file: &PathBuf) {
    let old = SystemTime::now() - Duration::from_secs(2 * 3600);
    File::open(file).and_then(|file| file.set_modified(old)).expect("our own file");
}

#[track_caller]
fn write(client: &mut NbdClient, byte: u8) {
    client.write(0, &[byte; 4096]).expect("writes go on");
    client.flush().expect("flushes go on");
}

#[test]
fn a_clock_that_was_wrong_for_a_moment_locks_nobody_out() {
    let mut cluster = cluster();
    let file = credentials(&cluster);
    for offset in ["+10d", "-10d", "+400d", "-400d"] {
        // This daemon signs new credentials, and starts while its clock is wrong.
        cluster.stop(0);
        cluster.set_clock(Some(0), offset);
        cluster.restart(0);
        cluster.wait_for_peers(3);
        make_old(&file);
        cluster.ctl(&["volume", "list"]).success();
        let status = cluster.ctl(&["status"]).success().stdout;
        assert!(status.contains("the clock of disk 1 "), "{status}");
        wait_until("the log names the clock", BOUND, || {
            let log = cluster.said(0);
            if log.contains("the clock of this host says") { Ok(()) } else { Err(log) }
        });

        cluster.set_clock(Some(0), "+0");
        cluster.ctl(&["volume", "list"]).success();
        wait_until("the clock is right again", BOUND, || {
            let status = cluster.ctl(&["status"]).success().stdout;
            if status.contains("the clock of") { Err(status) } else { Ok(()) }
        });
        for index in 0..3 {
            cluster.stop(index);
            cluster.restart(index);
            cluster.wait_for_peers(3);
        }
        let server = cluster.serve("disk");
        write(&mut server.connect().unwrap(), 1);
        server.stop();
    }
}

#[test]
fn what_a_client_with_a_wrong_clock_creates_is_valid() {
    let cluster = cluster();
    for (number, offset) in ["-20d", "+20d", "-400d"].into_iter().enumerate() {
        cluster.set_clock(None, offset);
        let file = cluster.folder().join(format!("{number}.pem"));
        let file = file.to_str().expect("a path in UTF-8").to_owned();
        let create = ["client", "create", "x", "--role", "operator", "--ttl", "60days", "--output"];
        cluster.ctl(&[&create[..], &[&file]].concat()).success();
        let token = cluster.ctl_json(&["token", "create"]);
        cluster.set_clock(None, "+0");
        cluster.ctl(&["--credentials", &file, "volume", "list"]).success();
        let usual = cluster.ctl_json(&["token", "create"]);
        let listed = cluster.ctl_json(&["token", "list"]);
        let end = |created: &Value| {
            let tokens = listed["tokens"].as_array().expect("a list");
            let found = tokens.iter().find(|token| token["id"] == created["id"]);
            found.and_then(|token| token["expires_ms"].as_u64()).expect("a valid token")
        };
        assert!(end(&usual).abs_diff(end(&token)) < 60_000, "{listed}");
    }
}

#[test]
fn clocks_jump_in_every_process() {
    let mut cluster = cluster();
    let file = credentials(&cluster);
    let mut random = Random::seeded(7);
    let mut choose = |count| usize::try_from(random.within(0..count)).expect("a small number");
    let mut server = cluster.serve("disk");
    for round in 0..12 {
        let offset = ["+0", "+3h", "-3h", "+40d", "-40d", "+800d", "-800d"][choose(7)];
        let clock = choose(4).checked_sub(1);
        println!("round {round}: the clock of {clock:?} is at {offset}");
        cluster.set_clock(clock, offset);
        match choose(4) {
            0 => {
                server.kill9();
                server = cluster.serve("disk");
            }
            stopped => {
                cluster.kill9(stopped - 1);
                cluster.restart(stopped - 1);
                cluster.wait_for_peers(3);
            }
        }
        make_old(&file);
        cluster.ctl(&["volume", "list"]).success();
        write(&mut server.connect().unwrap(), round);
    }
    for clock in [None, Some(0), Some(1), Some(2)] {
        cluster.set_clock(clock, "+0");
    }
    cluster.wait_for_health(0);
    server.stop();
    for index in 0..3 {
        cluster.stop(index);
        cluster.restart(index);
        cluster.wait_for_peers(3);
    }
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    assert_eq!(client.read(0, 4096).unwrap(), [11; 4096]);
    write(&mut client, 12);
}
