//! Problems of single daemons: their disks, workers, clocks and certificates.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use torus_tests::{Process, free_port};

use super::*;
use crate::clients::make_certificates;
use crate::metadata_disk::inject;
use crate::notify::write_program;

const BLOCKS: &str = "block/data-current.blk";

#[test]
fn lost_daemons_are_started_or_removed() {
    let cluster = &mut start_with_one_voter(&[1, 1, 1], 2);
    cluster.fill("db", 2, "d");
    cluster.stop(2);
    follow(cluster, "peer-down", "is down: start it", |cluster, _| cluster.restart(2));
    cluster.stop(2);
    // It keeps its certificate. Otherwise it could not be told from a daemon that is down.
    let (metadata, away) = (cluster.data_dir(2).join("metadata"), cluster.folder().join("away"));
    fs::rename(&metadata, &away).unwrap();
    let log = cluster.folder().join("empty.log");
    let empty = Process::start("torusd", &mut cluster.daemon_command(2), &log);
    follow(cluster, "address-taken", "start it with the data directory", |cluster, _| {
        drop(empty);
        if metadata.exists() {
            fs::remove_dir_all(&metadata).unwrap();
        }
        fs::rename(away, metadata).unwrap();
        cluster.restart(2);
    });
    cluster.stop(1);
    // Removal is advised only for a peer that is gone for longer than a reboot may take.
    let health = cluster.torusctl("health");
    assert!(!health.stdout.contains("peer remove"), "{health}");
    cluster.torusctl("cluster set heal-after 10s").success();
    follow_command(cluster, "peer-down", "peer remove");
    cluster.assert_filled("db", 2, "d");
}

#[test]
fn a_failed_store_is_restarted() {
    let cluster = &mut start(&[1, 1], 2);
    let blocks = cluster.data_dir(1).join(BLOCKS);
    let fault = inject(cluster, 1, Some(&blocks), "fdatasync,fsync:error=EIO");
    cluster.fill("db", 1, "d");
    let words = "check the device and the log of its daemon, and restart the daemon";
    follow(cluster, "store-failed", words, |cluster, _| {
        drop(fault);
        assert!(cluster.said(1).contains("Input/output error"), "{}", cluster.said(1));
        restart_with(cluster, 1, &[]);
    });
}

#[test]
fn a_slow_disk_is_replaced() {
    let cluster = &mut start(&[1, 1], 2);
    let blocks = cluster.data_dir(1).join(BLOCKS);
    let _fault = inject(cluster, 1, Some(&blocks), "fdatasync,fsync:delay_enter=500000");
    cluster.fill("db", 1, "d");
    follow(cluster, "disk-slow", "replace it if it is failing", |cluster, _| {
        cluster.add_daemon_on(1, &["--class", "ssd"]);
        let [old, new] = [1, 2].map(|index| cluster.address(index));
        cluster.torusctl(&format!("peer replace {old} {new}")).success();
    });
}

#[test]
fn a_disk_that_one_volume_keeps_busy_is_relieved_by_a_limit() {
    let cluster = &mut Cluster::bare("512MiB");
    (1..=3).for_each(|host| _ = cluster.add_daemon_on(host, &["--class", "ssd"]));
    cluster.form(&ClusterOptions { replication: 3, ..ClusterOptions::default() });
    cluster.torusctl("cluster set slow-peers wait").success();
    cluster.create_volume("db", "16MiB");
    let (server, blocks) = (cluster.serve("db"), cluster.data_dir(2).join(BLOCKS));
    let mut disk = server.connect().unwrap();
    // A hard disk needs longer for 8 MiB.
    let fault = inject(cluster, 2, Some(&blocks), "fdatasync:delay_enter=120000");
    let (limit, limited) = std::sync::mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while limited.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
                disk.write_through(0, &vec![7; 8 << 20]).unwrap();
            }
        });
        follow(cluster, "disk-busy", "find the busy volume", |cluster, _| {
            assert_prints(cluster, "iostat", "db");
            cluster.torusctl("volume set db --bandwidth 8MiB").success();
            drop((limit, fault));
        });
    });
}

#[test]
fn a_store_that_opens_slowly_needs_no_help() {
    let cluster = &mut Cluster::bare("64MiB");
    cluster.add_daemon();
    cluster.add_daemon();
    let blocks = cluster.data_dir(1).join(BLOCKS);
    let fault = inject(cluster, 1, Some(&blocks), "openat:delay_enter=600000000");
    let _init = cluster.ctl_begin(&["init", "--replication", "1"]);
    follow(cluster, "peer-starting", "is starting", |_, _| drop(fault));
}

#[test]
fn background_work_goes_on() {
    let cluster = &mut start(&[1], 1);
    cluster.torusctl("cluster maintenance on").success();
    follow_command(cluster, "maintenance", "cluster maintenance");
    cluster.torusctl("cluster maintenance on --host 127.0.0.1 --for 1h").success();
    follow_command(cluster, "host-maintenance", "cluster maintenance");
    cluster.pause_worker("scrub");
    follow_command(cluster, "worker-paused", "peer workers");

    cluster.expect_panics();
    cluster.stop(0);
    cluster.restart_with_variables(0, &[], &[("TORUS_TEST_PANIC", "trash")]);
    cluster.wait_for_peers(1);
    cluster.worker(0, "trash");
    assert_eq!(cluster.torusctl("peer workers --run trash").code, 1);
    follow(cluster, "worker-failing", "shows why; correct that, and run", |cluster, message| {
        assert_prints(cluster, command(message, "peer workers"), "has a bug");
        restart_with(cluster, 0, &[]);
        cluster.wait_for_peers(1);
        cluster.worker(0, "trash");
        cluster.torusctl(command(message, "peer workers --run")).success();
    });
}

#[test]
fn a_receiver_is_corrected() {
    let cluster = &mut Cluster::bare("64MiB");
    let folder = cluster.folder().to_owned();
    cluster.add_daemon_on(1, &["--notify-dir", folder.to_str().unwrap()]);
    cluster.torusctl("init --replication 1").success();
    write_program(&folder.join("page"), r#"test -e "$0.paid" || { echo no credit; exit 3; }"#);
    cluster.torusctl("notify add pager --command page --no-test").success();
    assert_eq!(cluster.torusctl("notify test pager").code, 1);
    follow(cluster, "notify-failing", "no credit: correct that, and run", |cluster, message| {
        fs::write(folder.join("page.paid"), "").unwrap();
        cluster.torusctl(command(message, "notify test")).success();
    });
}

#[test]
fn certificates_are_replaced() {
    let cluster = &mut start(&[1], 1);
    let folder = cluster.folder().join("tls");
    fs::create_dir(&folder).unwrap();
    let issue = |days_ago| {
        fs::remove_dir_all(&folder).unwrap();
        make_certificates(&folder, days_ago);
    };
    let address = format!("127.0.0.1:{}", free_port());
    let arguments = ["--http-address", &address, "--http-tls", folder.to_str().unwrap()];
    let words = "replace it, and send the server SIGHUP";
    let replace = |cluster: &mut Cluster, _: &str| {
        issue(0);
        kill(Pid::from_raw(cluster.pid(0).try_into().unwrap()), Signal::SIGHUP).unwrap();
    };
    issue(28);
    restart_with(cluster, 0, &arguments);
    follow(cluster, "certificate-expiring", words, replace);
    issue(31);
    restart_with(cluster, 0, &arguments);
    follow(cluster, "certificate-expired", words, replace);
}

#[test]
fn clocks_are_corrected_and_credentials_renewed() {
    let cluster = &mut start_with_clocks();
    cluster.set_clock(None, "+1h");
    let words = "correct the wrong one";
    follow(cluster, "clock-wrong", words, |cluster, _| cluster.set_clock(None, "+0"));

    let file = cluster.folder().join("ann.pem").display().to_string();
    let options = format!("--role operator --ttl 100d --output {file}");
    cluster.torusctl(&format!("client create ann {options}")).success();
    set_clocks(cluster, "+90d");
    follow(cluster, "credentials-expiring", "run any torusctl command with them", |cluster, _| {
        cluster.torusctl(&format!("--credentials {file} volume list")).success();
    });
    set_clocks(cluster, "+191d");
    follow(cluster, "credentials-expired", "create new ones", |cluster, message| {
        fs::remove_file(&file).unwrap();
        cluster
            .torusctl(
                &command(message, "credentials create").replace("NAME", &format!("ann {options}")),
            )
            .success();
    });
}
