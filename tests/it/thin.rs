//! Volumes with little data.

use std::time::Duration;

use torus_tests::{PAGE, run, tool, wait_until};

use crate::monitoring::single;

#[test]
fn maps_and_exports_find_single_pages_between_huge_holes() {
    let mut cluster = single();
    cluster.create_volume("thin", "16TiB");
    let [early, middle, last] = [(2 << 30) - 4096, 7 << 40, (16 << 40) - 4096];
    let server = cluster.serve("thin");
    let mut client = server.connect().unwrap();
    [early, middle].into_iter().for_each(|offset| client.write(offset, &[1; PAGE]).unwrap());
    cluster.snapshot(&["thin@a"]);
    client.trim(middle, 4096).unwrap();
    client.write(last, &[2; PAGE]).unwrap();
    let places = |context: &str, uri: &str, kind: &str| -> Vec<u64> {
        let map =
            run(&tool("nbdinfo"), [&format!("--map={context}"), uri], Duration::from_secs(60))
                .success()
                .stdout;
        let found = map.lines().filter(|line| line.ends_with(kind));
        found.map(|line| line.split_whitespace().next().unwrap().parse().unwrap()).collect()
    };
    assert_eq!(places("base:allocation", &server.uri(), "data"), [early, last]);
    cluster.snapshot(&["thin@b"]);
    assert_eq!(places("qemu:dirty-bitmap:a", &server.uri(), "dirty"), [middle, last]);

    let file = cluster.folder().join("stream").display().to_string();
    for source in ["thin@a --format stream", "thin@b --since a"] {
        cluster.ctl_line(&format!("volume export --force {source} {file}")).success();
        cluster.ctl_line(&format!("volume import {file} copy")).success();
    }
    let copy = cluster.serve("copy");
    assert_eq!(places("base:allocation", &copy.uri(), "data"), [early, last]);
}

#[test]
fn small_volumes_share_blocks_and_give_them_back() {
    let mut cluster = single();
    // Each has a block of data and at least one INode.
    let names: Vec<String> = (0..64).map(|number| format!("small{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    names.iter().for_each(|name| cluster.create_volume(name, "1GiB"));
    let server = cluster.serve_all(&names);
    for (fill, name) in (1..).zip(&names) {
        server.connect_to(name).unwrap().write(0, &[fill; PAGE]).unwrap();
    }
    server.stop();
    let wait_for = |cluster: &torus_tests::Cluster, most| {
        wait_until(&format!("at most {most} bytes are used"), Duration::from_secs(60), || {
            let used = cluster.used(0);
            if used <= most { Ok(()) } else { Err(used) }
        });
    };
    // Some may have come too late for the first batch.
    wait_for(&cluster, 40 << 20);
    cluster.kill9(0);
    cluster.restart(0);
    let server = cluster.serve_all(&names);
    for (fill, name) in (1..).zip(&names) {
        assert!(server.connect_to(name).unwrap().read(0, 4096).unwrap() == [fill; PAGE], "{name}");
    }
    server.stop();
    for name in names {
        cluster.ctl(&["volume", "delete", name, "--now"]).success();
    }
    wait_for(&cluster, 0);
}

#[test]
fn each_snapshot_in_a_list_has_its_own_size() {
    let mut cluster = single();
    for (name, size) in [("one", "1MiB"), ("two", "2MiB")] {
        cluster.create_volume(name, size);
        cluster.snapshot(&[&format!("{name}@a")]);
    }
    cluster.ctl_line("volume resize one 3MiB").success();
    cluster.snapshot(&["one@b"]);
    let server = cluster.serve_all(&["one@a", "one@b", "two@a"]);
    let list = run(&tool("nbdinfo"), ["--list", "--json", &server.uri()], Duration::from_secs(60));
    let list: serde_json::Value = serde_json::from_str(&list.success().stdout).unwrap();
    let sizes = [0, 1, 2].map(|at| list["exports"][at]["export-size"].as_u64().unwrap() >> 20);
    assert_eq!(sizes, [1, 3, 2]);
}
