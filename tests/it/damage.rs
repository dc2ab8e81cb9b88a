//! A disk returns other bytes than were written.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, History, PAGE, Random, wait_until};

use crate::failed_store::wait_for_status;
use crate::refused::{FAILURE, assert_refused};

const BOUND: Duration = Duration::from_secs(60);
/// Pages that are written repeatedly: 16 MiB.
const PAGES: u64 = 4096;
/// The message in a client's log for each damaged copy that it reads.
const COMPLAINT: &str = "fails its checksum";

/// Changes one of the first `span` bytes in every page of a store that was ever written. Returns how many there are.
fn damage(store: &Path, span: usize) -> u64 {
    let file = File::options().read(true).write(true).open(store).unwrap();
    let length = file.metadata().unwrap().len();
    let mut damaged = 0;
    let mut page = [0; PAGE];
    for offset in (0..length).step_by(PAGE) {
        file.read_exact_at(&mut page, offset).unwrap();
        if page.iter().any(|&byte| byte != 0) {
            let place = usize::try_from(offset / PAGE as u64).unwrap() % span;
            file.write_all_at(&[!page[place]], offset + place as u64).unwrap();
            damaged += 1;
        }
    }
    damaged
}

/// Changes `count` random bytes of a file; with `is_data`, only in parts that were ever written.
fn damage_at_random(path: &Path, count: u64, is_data: bool, random: &mut Random) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let length = file.metadata().unwrap().len();
    let mut left = count;
    while left > 0 {
        let offset = random.within(0..length);
        let mut page = [0; PAGE];
        let start = offset - offset % PAGE as u64;
        let found = file.read_at(&mut page, start).unwrap();
        if is_data && page[..found].iter().all(|&byte| byte == 0) {
            continue;
        }
        let byte = page[usize::try_from(offset - start).unwrap()];
        let other = byte ^ u8::try_from(random.within(1..256)).unwrap();
        file.write_all_at(&[other], offset).unwrap();
        left -= 1;
    }
}

#[test]
fn a_thousand_damaged_bytes_in_a_store_never_reach_a_reader() {
    let options = ClusterOptions { replication: 2, size: "256MiB", ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    cluster.create_volume("disk", "64MiB");
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    let mut history = History::new(PAGES);
    let mut random = Random::seeded(12);
    let mut write = |history: &mut History, random: &mut Random| {
        (0..300).for_each(|_| history.mixed(&mut client, random).unwrap());
        history.flush(&mut client).unwrap();
        history.read(&mut client).unwrap()
    };
    let before = write(&mut history, &mut random);
    cluster.snapshot(&["disk@before"]);
    let after = write(&mut history, &mut random);
    drop(client);
    server.stop();

    let victim = 1;
    cluster.stop(victim);
    let store = cluster.data_dir(victim).join("block");
    damage_at_random(&store.join("data-current.blk"), 600, true, &mut random);
    damage_at_random(&store.join("map-current.blk"), 200, false, &mut random);
    damage_at_random(&store.join("seal-current.blk"), 200, false, &mut random);
    cluster.restart(victim);
    cluster.wait_for_peers(3);

    // Damaged or missing blocks are read from the other copy and restored from it.
    let server = cluster.serve_all(&["disk", "disk@before"]);
    let read = || {
        let complaints = server.log().matches(COMPLAINT).count();
        for (name, shown) in [("disk", &after), ("disk@before", &before)] {
            let mut client = server.connect_to(name).unwrap();
            assert!(history.read(&mut client).unwrap() == *shown, "{name}");
        }
        server.log().matches(COMPLAINT).count() - complaints
    };
    println!("{} reads met a bad copy", read());
    wait_until("what was read is good again", BOUND, || match read() {
        0 => Ok(()),
        bad => Err(format!("{bad} reads met a bad copy")),
    });
    server.stop();
    // Slots with damaged names may stay in use by blocks that do not exist.
    cluster.wait_for_repair();
}

/// Damages all data of one of three daemons, and reads everything.
fn check(replication: usize) {
    let options = ClusterOptions { replication, size: "256MiB", ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    cluster.create_volume("disk", "64MiB");
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    let mut history = History::new(PAGES);
    let mut random = Random::seeded(11);
    history.flushed_writes(&mut client, &mut random, 500).unwrap();
    drop(client);
    server.stop();

    let victim = 1;
    cluster.stop(victim);
    let pages = damage(&cluster.data_dir(victim).join("block/data-current.blk"), PAGE);
    cluster.restart(victim);
    cluster.wait_for_peers(3);

    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    let mut read = || {
        let before = server.log().matches(COMPLAINT).count();
        let prefix = history.check(&mut client).unwrap();
        assert_eq!(prefix.last, prefix.issued);
        server.log().matches(COMPLAINT).count() - before
    };
    let bad = read();
    println!("{pages} pages are damaged, {bad} reads met one");
    assert!(bad > 0, "no damaged page was read");
    wait_until("what was read is good again", BOUND, || match read() {
        0 => Ok(()),
        bad => Err(format!("{bad} reads met a bad copy")),
    });
}

#[test]
fn with_two_copies_a_damaged_one_is_repaired() {
    check(2);
}

#[test]
fn with_three_copies_a_damaged_one_is_repaired() {
    check(3);
}

#[test]
fn the_last_intact_copy_is_not_given_up_even_if_its_volume_is_in_the_trash() {
    let options = ClusterOptions { replication: 2, size: "256MiB", ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    cluster.fill("disk", 16, "x");
    cluster.wait_for_balance();
    let last = cluster.address(2);
    cluster.kill9(2);
    // Only the data, so that the lists of blocks can still be read.
    let store = cluster.data_dir(1).join("block/data-current.blk");
    let file = File::options().read(true).write(true).open(store).unwrap();
    for offset in (100_000..file.metadata().unwrap().len()).step_by(512 << 10) {
        let mut found = [0; 16];
        file.read_exact_at(&mut found, offset).unwrap();
        if found == [b'x'; 16] {
            file.write_all_at(b"rot", offset).unwrap();
        }
    }
    file.sync_all().unwrap();
    let scrubbed = cluster.ctl_within(BOUND, &["scrub"]);
    assert!(scrubbed.stdout.contains("intact copy of"), "{scrubbed}");
    // The advice depends on a census that is taken when the peer counts as down.
    wait_for_status(&cluster, "is down");
    cluster.run_worker("census");
    let status = cluster.ctl(&["status"]);
    assert!(status.stdout.contains("is down") && !status.stdout.contains("--force"), "{status}");
    // The finding outlasts the daemon.
    let saved = cluster.data_dir(1).join("damaged");
    wait_until("the damage is saved", BOUND, || saved.metadata());
    cluster.kill9(1);
    cluster.restart(1);
    cluster.wait_for_peers(2);
    let remove = ["peer", "remove", &last, "--force"];
    assert_refused(&cluster.ctl_within(BOUND, &remove), FAILURE, "of volume disk (");
    cluster.ctl(&["volume", "delete", "disk"]).success();
    assert_refused(&cluster.ctl_within(BOUND, &remove), FAILURE, "of volume disk in the trash (");
    cluster.ctl(&["volume", "purge", "disk"]).success();
    cluster.ctl_within(BOUND, &remove).success();
}

#[test]
fn a_scrub_repairs_what_nobody_reads_and_names_what_is_lost() {
    let options = ClusterOptions { size: "256MiB", ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    // An imported volume has no garbage, so no compaction touches it. Pausing that worker would not survive the restarts.
    cluster.fill("disk", 16, "x");
    cluster.wait_for_balance();

    // They are all down at once. Otherwise those that are back could repair their blocks.
    let damage_on = |cluster: &mut Cluster, victims: &[usize]| {
        for &victim in victims {
            cluster.stop(victim);
            // A checkpoint may be much shorter than a page.
            damage(&cluster.data_dir(victim).join("block/data-current.blk"), 1);
        }
        cluster.restart_all();
        cluster.wait_for_peers(3);
    };
    damage_on(&mut cluster, &[1]);
    let scrubbed = cluster.ctl_json(&["scrub"]);
    println!("{scrubbed}");
    assert!(scrubbed["damaged_copies"].as_u64().unwrap() > 0, "{scrubbed}");
    let again = cluster.ctl_json(&["scrub"]);
    assert_eq!(again["damaged_copies"], 0, "{again}");

    damage_on(&mut cluster, &[0, 1, 2]);
    cluster.create_volume("other", "4MiB");
    assert_eq!(cluster.ctl_json(&["scrub", "--volume", "other"])["damaged_copies"], 0);
    let scrubbed = cluster.ctl(&["scrub", "--volume", "disk"]);
    assert_eq!(scrubbed.code, 1, "{scrubbed}");
    assert!(scrubbed.stdout.contains("- volume disk: "), "{scrubbed}");
}
