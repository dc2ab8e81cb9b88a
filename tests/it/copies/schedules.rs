//! The cluster takes snapshots and backups by itself.

use torus_tests::{free_port, run, tool};

use super::*;

fn scheduled(cluster: &Cluster, volume: &str) -> Vec<String> {
    cluster.snapshots(volume).into_iter().filter(|name| name.starts_with("auto-2")).collect()
}

#[test]
fn snapshots_of_a_group_rotate_whichever_peer_is_down() {
    let mut cluster = Cluster::start(&options(3));
    cluster.create_volume("a", "16MiB");
    cluster.create_volume("b", "16MiB");
    let _server = cluster.serve_all(&["a", "b"]);
    cluster.snapshot(&["a@auto-19990101T000000Z"]);
    json(&cluster, "volume set a b --snapshots 2s:2 --together");
    for down in 0..3 {
        cluster.kill9(down);
        let before = scheduled(&cluster, "a");
        wait_until("both have the same two, and a new one", BOUND, || {
            let (a, b) = (scheduled(&cluster, "a"), scheduled(&cluster, "b"));
            if a == b && a.len() == 2 && a.is_sorted() && a.last() > before.last() {
                Ok(())
            } else {
                Err(format!("{a:?} {b:?}"))
            }
        });
        cluster.restart(down);
        cluster.wait_for_peers(3);
    }
    assert_eq!(cluster.snapshots("a")[0], "auto-19990101T000000Z", "a user has taken it");
}

#[test]
fn missed_backups_are_a_problem_and_are_made_up_for_once() {
    let (nas, mut cluster) =
        (Nas::new(), Cluster::start(&ClusterOptions { has_clocks: true, ..options(1) }));
    // Noon of a day, so that no other day begins during the test.
    let set_day = |day: u64| {
        let hour: u64 = run(&tool("date"), ["-u", "+%H"], BOUND).stdout.trim().parse().unwrap();
        for host in [Some(0), None] {
            cluster.set_clock(host, &format!("+{}h", day * 24 + 12 - hour));
        }
    };
    let next_backup = |former: &Value| {
        let is_done = |it: &Value| it["volumes"][1]["last"] != *former && it["jobs"][0].is_null();
        wait_for(&cluster, "backup status", is_done)["volumes"][1]["last"].clone()
    };
    let count = || json(&cluster, "backup list")["backups"].as_array().unwrap().len();
    set_day(1);
    json(&cluster, &nas.add());
    cluster.fill("db", 1, "x");
    let (by_user, _) = back_up(&cluster);
    json(&cluster, "volume set db --snapshots daily:9 --backups daily:3");
    let mut last = next_backup(&by_user["db@".len()..].into());

    nas.set_mounted(false);
    set_day(9);
    wait_for_text(&cluster, "status", "job-failing");
    wait_for_text(&cluster, "status", "backups of db to nas are overdue");
    wait_for_text(&cluster, "events", "backup-overdue");
    assert_eq!(cluster.ctl_line("health").code, 1);
    // Scripts that restart hosts do not depend on a store.
    json(&cluster, "wait --healthy --timeout 100s");
    nas.set_mounted(true);
    last = next_backup(&last);
    cluster.wait_for_health(0);
    assert_eq!((count(), scheduled(&cluster, "db").len()), (3, 2));

    // A clock that is far ahead for a while expires one backup, and stops nothing.
    for day in [900, 10] {
        set_day(day);
        last = next_backup(&last);
        assert_eq!(count(), 4);
    }
    json(&cluster, &format!("backup verify {by_user}"));
    assert!(cluster.ctl_line("status").stdout.contains(last.as_str().unwrap()));
    wait_for_text(&cluster, "events", last.as_str().unwrap());

    let (http, ms) = (
        format!("127.0.0.1:{}", free_port()),
        &json(&cluster, "backup status")["volumes"][1]["last_ms"],
    );
    let metric = format!(
        "backup_timestamp_seconds{{volume=\"db\",store=\"nas\"}} {}\n",
        ms.as_u64().unwrap() / 1000
    );
    cluster.stop(0);
    cluster.restart_with(0, &["--http-address", &http]);
    wait_until(&metric, BOUND, || {
        let answer = run(&tool("curl"), [format!("http://{http}/metrics")], BOUND);
        if answer.stdout.contains(&metric) { Ok(()) } else { Err(answer) }
    });
}

#[test]
fn rotating_snapshots_do_not_stop_garbage_collection() {
    let mut cluster =
        Cluster::start(&ClusterOptions { init: &["--block-size", "64KiB"], ..options(1) });
    cluster.create_volume("db", "16MiB");
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    // Each round leaves one live page in each block of the round before.
    for round in 0..8 {
        for block in 0..128 {
            client
                .write(
                    (block * 16 + round) * 4096,
                    &vec![1; usize::try_from((16 - round) * 4096).unwrap()],
                )
                .unwrap();
        }
        cluster.snapshot(&[&format!("db@auto-{round}")]);
    }
    let mut round = 8;
    wait_until("the volume needs at most three times its data", BOUND, || {
        round += 1;
        cluster.snapshot(&[&format!("db@auto-{round}")]);
        let space = cluster.info("db")["space"].clone();
        if space["stored"].as_u64().unwrap() <= 24 << 20 { Ok(()) } else { Err(space) }
    });
}

#[test]
fn peers_with_different_clocks_take_each_snapshot_once() {
    let cluster = Cluster::start(&ClusterOptions { has_clocks: true, ..options(3) });
    (0..12).for_each(|number| cluster.create_volume(&format!("v{number}"), "1MiB"));
    cluster.set_clock(Some(1), "+400d");
    cluster.set_clock(Some(2), "+800d");
    json(&cluster, "volume set * --snapshots yearly:5");
    wait_for(&cluster, "backup status", |it| {
        it["jobs"][0].is_null() && (0..12).all(|at| it["volumes"][at]["last_ms"].is_u64())
    });
    let mut years: Vec<_> =
        scheduled(&cluster, "*").iter().map(|name| name[.."auto-2026".len()].to_owned()).collect();
    assert_eq!(years.len(), 12);
    years.dedup();
    assert_eq!(years.len(), 1, "{years:?}");
}
