//! Compressed volumes take less space, also under faults, in clones, in backups and on the standby of a mirror.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, Random, run, tool, wait_until};

use crate::monitoring::single;
use crate::refused::{USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(120);
const MIB: usize = 1 << 20;

/// Lines of text, which compress to less than a third.
fn text(length: usize) -> Vec<u8> {
    let mut random = Random::seeded(49);
    let line =
        |number| format!("order {number} of customer {} was shipped\n", random.within(0..999));
    (0..).map(line).flat_map(String::into_bytes).take(length).collect()
}

fn import(cluster: &Cluster, name: &str, content: &[u8], options: &str) {
    let image = cluster.folder().join("image");
    fs::write(&image, content).unwrap();
    cluster
        .ctl_line(format!("volume import {} {name} {options}", image.display()).trim())
        .success();
}

#[track_caller]
fn assert_has(cluster: &Cluster, source: &str, content: &[u8]) {
    let found = cluster.ctl(&["volume", "export", source, "-"]).success().stdout;
    assert!(found.as_bytes() == content, "{source} has other content");
}

fn ratio(info: &Value) -> f64 {
    info["space"]["compression_ratio"].as_f64().unwrap_or(1.0)
}

#[test]
fn the_default_is_for_new_volumes_that_are_not_encrypted() {
    let (cluster, content) = (single(), text(4 * MIB));
    import(&cluster, "old", &content, "");
    assert_eq!(cluster.ctl_json(&["cluster", "set", "compress", "on"])["compress"], true);
    let key = cluster.folder().join("key");
    fs::write(&key, "a long passphrase").unwrap();
    let encrypt = format!("--encrypt --key-file {}", key.display());
    for (name, options) in [("new", ""), ("plain", "--no-compress"), ("sealed", &encrypt)] {
        import(&cluster, name, &content, options);
    }
    for (name, is_compressed) in
        [("old", false), ("new", true), ("plain", false), ("sealed", false)]
    {
        let info = cluster.info(name);
        assert!(
            info["compress"] == is_compressed && (ratio(&info) > 3.0) == is_compressed,
            "{info}"
        );
    }
    assert!(cluster.ctl_line("volume info new").success().stdout.contains("Compression ratio:"));
    for bad in ["set sealed --compress".to_owned(), format!("create x 1MiB --compress {encrypt}")] {
        assert_refused(&cluster.ctl_line(&format!("volume {bad}")), USAGE, "encrypted");
    }
}

#[test]
fn fio_finds_its_data_after_overwrites_and_the_loss_of_a_peer() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "512MiB", ..Default::default() });
    cluster.ctl_line("volume create disk 32MiB --compress").success();
    let fio = |uri: String, options: &str| {
        let line = format!(
            "--name=it --ioengine=nbd --uri={uri} --rw=randwrite --bssplit=4k/70:16k/20:256k/10 --iodepth=8 \
             --buffer_compress_percentage=60 --refill_buffers --verify=crc32c --verify_state_save=0 {options}"
        );
        run(&tool("fio"), line.split_whitespace(), BOUND).success();
    };
    let mut server = cluster.serve("disk");
    fio(server.uri(), "--loops=10 --fsync=500");
    cluster.kill9(2);
    fio(server.uri(), "--do_verify=0");
    server.kill9();
    let server = cluster.serve("disk");
    fio(server.uri(), "--verify_only");
    server.stop();
    let info = cluster.info("disk");
    assert!(ratio(&info) > 1.5, "{info}");
}

#[test]
fn clones_backups_and_mirrors_have_the_content_and_the_setting() {
    let (here, there, content) = (single(), single(), text(8 * MIB));
    import(&here, "db", &content, "--compress");
    let store = here.folder().join("store");
    fs::create_dir(&store).unwrap();
    for cluster in [&here, &there] {
        cluster.ctl(&["backup", "store", "add", &format!("file://{}", store.display())]).success();
    }
    for line in [
        "volume clone db copy",
        "volume set copy --no-compress",
        "volume flatten copy",
        "backup create db",
        "backup restore db --as back --wait",
        "mirror add db --every 1s",
    ] {
        here.ctl_line(line).success();
    }
    assert!(ratio(&here.info("copy")) > 3.0 && here.info("back")["compress"] == true);
    assert!(ratio(&here.info("back")) > 3.0);
    there.ctl_line("mirror follow db").success();
    wait_until("the standby has a copy", BOUND, || {
        let list = there.ctl_json(&["mirror", "list"]);
        if list["mirrors"][0]["copy_ms"].is_null() { Err(list) } else { Ok(()) }
    });
    there.ctl_line("mirror promote db --force").success();
    assert!(ratio(&there.info("db")) > 3.0);
    for (cluster, name) in [(&here, "copy"), (&here, "back"), (&there, "db")] {
        assert_has(cluster, name, &content);
    }
}

#[test]
fn a_restore_is_compressed_and_goes_on_after_a_lack_of_space_and_a_crash() {
    let (mut cluster, content) = (single(), text(2 * MIB));
    // 160 MiB of data in two segments, for a disk of 128 MiB.
    let mut image = content.repeat(4);
    image.resize(256 * MIB, 0);
    image.extend(content.repeat(76));
    import(&cluster, "db", &image, "--compress");
    let store = cluster.folder().join("store");
    fs::create_dir(&store).unwrap();
    cluster.ctl(&["backup", "store", "add", &format!("file://{}", store.display())]).success();
    cluster.ctl_line("backup create db").success();
    cluster.stop(0);
    let mut cluster = single();
    cluster.ctl(&["backup", "store", "add", &format!("file://{}", store.display())]).success();
    import(&cluster, "other", &content.repeat(48), "");
    // It waits for four failures in a row, and the pauses between them grow to ten seconds.
    let stopped = cluster.ctl_within(BOUND, &["backup", "restore", "db"]);
    assert!(stopped.stderr.contains("the cluster is full; delete data"), "{}", stopped.stderr);
    let log = cluster.said(0);
    assert!(log.matches("restore-failed").count() <= 2, "more events than segments: {log}");
    cluster.kill9(0);
    cluster.restart_with(0, &[]);
    cluster.ctl_line("volume delete --now other").success();
    wait_until("the restore has ended", BOUND, || {
        let waited = cluster.ctl_within(BOUND, &["backup", "wait"]);
        if waited.stderr.contains("fails") { Err(waited.stderr) } else { Ok(()) }
    });
    let info = cluster.info("db");
    assert!(ratio(&info) > 3.0, "{info}");
    assert_has(&cluster, "db", &image);
}
