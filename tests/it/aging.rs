//! Peers compact the blocks of old snapshots, and every feature still finds the pages.

use std::fs;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, NbdClient, Random, wait_until};

use crate::backup::{back_up, lose_the_metadata, restore};

const BOUND: Duration = Duration::from_secs(60);
const PAGES: usize = 2048;
/// Of 64 KiB, which have 15 pages each.
const BLOCKS: usize = PAGES / 15;

/// A volume `disk`, and the letter that fills each of its pages. Peers compact only when they are told to.
struct Aged {
    cluster: Cluster,
    pages: Vec<u8>,
    random: Random,
}

impl Aged {
    fn new() -> Self {
        let cluster = Cluster::start(&ClusterOptions {
            size: "256MiB",
            init: &["--block-size", "64KiB"],
            ..Default::default()
        });
        cluster.pause_worker("compaction");
        cluster.fill("disk", PAGES / 256, "a");
        cluster.snapshot(&["disk@a"]);
        Self { cluster, pages: vec![b'a'; PAGES], random: Random::seeded(46) }
    }

    /// Overwrites random pages with a letter, and takes a snapshot of that name. Returns the content.
    fn change(&mut self, client: &mut NbdClient, count: usize, letter: u8) -> Vec<u8> {
        for _ in 0..count {
            let page = self.random.within(0..PAGES as u64);
            client.write(page * 4096, &[letter; 4096]).unwrap();
            self.pages[usize::try_from(page).unwrap()] = letter;
        }
        client.flush().unwrap();
        self.cluster.snapshot(&[&format!("disk@{}", char::from(letter))]);
        self.pages.clone()
    }

    /// Compacts until most of the pages that only deleted snapshots had are freed. A run compacts some blocks.
    fn compact(&self) {
        wait_until("the pages are freed", BOUND, || {
            let compacted = self.cluster.ctl_line("peer workers --run compaction");
            // By itself, a sweep that was slow rests for minutes.
            let swept = self.cluster.ctl_line("peer workers --run sweep");
            match self.cluster.copies_stored() {
                copies if copies <= 3 * BLOCKS * 14 / 10 => Ok(()),
                copies => Err(format!("{copies}: {compacted}{swept}")),
            }
        });
    }

    #[track_caller]
    fn assert_has(&self, source: &str, pages: &[u8]) {
        let found = self.cluster.ctl(&["volume", "export", source, "-"]).success().stdout;
        assert!(
            found.bytes().eq(pages.iter().flat_map(|it| [*it; 4096])),
            "{source} has other content"
        );
    }
}

#[test]
fn backups_and_clones_are_not_affected_by_a_compaction() {
    let mut aged = Aged::new();
    let store = aged.cluster.folder().join("store");
    fs::create_dir(&store).unwrap();
    aged.cluster.ctl(&["backup", "store", "add", &format!("file://{}", store.display())]).success();
    let server = aged.cluster.serve("disk");
    let mut client = server.connect().unwrap();
    let before = aged.change(&mut client, PAGES, b'b');
    aged.cluster.ctl_line("volume clone disk@b copy").success();
    aged.cluster.ctl_line("backup create disk").success();
    aged.cluster.ctl_line("snapshot delete disk@a").success();
    aged.compact();

    let after = aged.change(&mut client, 10, b'c');
    aged.cluster.ctl_line("backup create disk").success();
    let changes = aged.cluster.folder().join("changes");
    aged.cluster
        .ctl_line(&format!("volume export disk@c {} --since b", changes.display()))
        .success();
    assert!(fs::metadata(changes).unwrap().len() < 11 * 4096);
    aged.cluster.ctl_line("backup restore disk --as back --wait").success();
    for (source, pages) in
        [("disk@b", &before), ("copy", &before), ("disk@c", &after), ("back", &after)]
    {
        aged.assert_has(source, pages);
    }
}

#[test]
fn deleting_a_snapshot_frees_its_pages_in_a_full_cluster() {
    let mut aged = Aged::new();
    let server = aged.cluster.serve("disk");
    let content = aged.change(&mut server.connect().unwrap(), PAGES / 2, b'b');
    aged.cluster.create_volume("ballast", "1GiB");
    let ballast = aged.cluster.serve("ballast");
    let mut client = ballast.connect().unwrap();
    assert!(
        (0..1024).any(|mebibyte| client.write_through(mebibyte << 20, &vec![1; 1 << 20]).is_err())
    );
    let full = aged.cluster.copies_stored();
    aged.cluster.ctl_line("snapshot delete disk@a").success();
    aged.cluster.resume_worker("compaction");
    aged.cluster.wait_for_space(full - 3 * BLOCKS / 5);
    aged.assert_has("disk@b", &content);
}

#[test]
fn restored_metadata_has_a_snapshot_that_was_compacted_and_reports_one_that_was_deleted() {
    let mut aged = Aged::new();
    let server = aged.cluster.serve("disk");
    let content = aged.change(&mut server.connect().unwrap(), PAGES, b'b');
    server.stop();
    let file = back_up(&aged.cluster, "backup");
    aged.cluster.ctl_line("snapshot delete disk@a").success();
    aged.compact();
    lose_the_metadata(&mut aged.cluster);
    restore(&mut aged.cluster, &file);
    aged.assert_has("disk@b", &content);
    crate::states::wait_for_state(&aged.cluster, "disk", "unavailable");
    let health = aged.cluster.ctl_line("health");
    assert!(health.code == 2 && health.stdout.contains("not found all blocks"), "{health}");
    aged.cluster.ctl_line("snapshot delete disk@a").success();
    aged.cluster.ctl_line("wait --healthy --timeout 1m").success();
    aged.assert_has("disk", &content);
}

#[test]
fn a_closed_volume_that_was_compacted_after_a_backup_of_the_metadata_survives_its_restore() {
    let mut aged = Aged::new();
    let server = aged.cluster.serve("disk");
    let content = aged.change(&mut server.connect().unwrap(), PAGES * 2 / 3, b'b');
    // Deleting them later would open the volume, which may write a checkpoint.
    aged.cluster.ctl_line("snapshot delete disk@a disk@b").success();
    server.stop();
    let file = back_up(&aged.cluster, "backup");
    aged.compact();
    lose_the_metadata(&mut aged.cluster);
    restore(&mut aged.cluster, &file);
    aged.assert_has("disk", &content);
}
