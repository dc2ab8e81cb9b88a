//! Huge volumes with little data.

use std::time::Duration;

use torus_tests::{PAGE, run, tool};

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
