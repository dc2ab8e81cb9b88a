//! Limits and labels of volumes, and the quotas of clients.

use std::time::Duration;

use torus_tests::{PAGE, wait_until};

use crate::monitoring::single;
use crate::refused::{FAILURE, USAGE, assert_refused};

#[test]
fn a_limit_holds_all_connections_until_it_is_lifted() {
    let mut cluster = single();
    cluster.create_volume("disk", "32MiB");
    cluster.ctl_line("volume set disk --bandwidth 64KiB").success();
    let server = cluster.serve("disk");
    let [mut first, mut second] = [(); 2].map(|()| server.connect().unwrap());
    // This uses up four minutes.
    first.read(0, 16 << 20).unwrap();
    let writing = std::thread::spawn(move || second.write(0, &[7; PAGE]));
    wait_until("the write is held", Duration::from_secs(20), || {
        let load = cluster.ctl_json(&["iostat", "disk"])["volumes"][0].take();
        if load["queue"] == 1 && load["throttled_percent"].as_u64() > Some(50) {
            Ok(())
        } else {
            Err(load)
        }
    });
    first.flush().unwrap();
    assert!(!writing.is_finished());
    cluster.ctl_line("volume set disk --bandwidth off").success();
    assert_eq!(first.read(0, 4096).unwrap(), [7; PAGE], "the read has overtaken the write");
    writing.join().unwrap().unwrap();
}

#[test]
fn labels_filter_lists_and_a_bad_setting_changes_nothing() {
    let cluster = single();
    for name in ["shop", "mail"] {
        cluster.create_volume(name, "1MiB");
        cluster.snapshot(&[&format!("{name}@a")]);
    }
    cluster.ctl_line("volume set * --label team=web --iops 50").success();
    cluster.ctl_line("volume set mail --label team=").success();
    for list in
        ["volume list --label team=web", "snapshot list --label team", "iostat * --label team=web"]
    {
        let found = cluster.ctl_line(list).success().stdout;
        assert!(found.contains("shop") && !found.contains("mail"), "{list}: {found}");
    }
    let many: Vec<_> = (0..32).map(|key| format!("--label {key}=a")).collect();
    for (bad, why) in [
        ("--label a=\"", "63"),
        ("--label a", "KEY=VALUE"),
        ("--bandwidth 1KiB", "64 KiB"),
        ("--burst 2h", "hour"),
        (&many.join(" "), "32"),
    ] {
        assert_refused(&cluster.ctl_line(&format!("volume set shop --iops 9 {bad}")), USAGE, why);
    }
    assert_eq!(cluster.info("shop")["limits"]["iops"], 50);
}

#[test]
fn volumes_and_clones_are_created_with_their_settings() {
    let cluster = single();
    let key = cluster.folder().join("key");
    std::fs::write(&key, "a long passphrase").unwrap();
    std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let encrypted = format!("create sealed 1MiB --encrypt --key-file {}", key.display());
    cluster.create_volume("disk", "1MiB");
    cluster.snapshot(&["disk@a"]);
    for (name, command) in [
        ("plain", "create plain 1MiB --replication 1"),
        ("sealed", &encrypted),
        ("of-snapshot", "clone disk@a of-snapshot"),
        ("of-volume", "clone disk of-volume"),
    ] {
        assert_refused(&cluster.ctl_line(&format!("volume {command} --burst 2h")), USAGE, "hour");
        cluster.ctl_line(&format!("volume {command} --iops 50 --label team=web")).success();
        let info = cluster.info(name);
        assert!(info["limits"]["iops"] == 50 && info["labels"]["team"] == "web", "{info}");
        assert_eq!(info["encrypted"], name == "sealed");
    }
}

#[test]
fn a_client_creates_and_uses_volumes_up_to_its_size() {
    let mut cluster = single();
    cluster.create_volume("foreign", "1MiB");
    let file = cluster.folder().join("team.pem").display().to_string();
    cluster.ctl_line(&format!("client create team --max-size 10MiB -o {file}")).success();
    let own = |line: &str| format!("--credentials {file} volume {line}");
    cluster.ctl_line(&own("create one 8MiB")).success();
    assert_refused(&cluster.ctl_line(&own("create two 4MiB")), USAGE, "--max-size");
    assert_refused(&cluster.ctl_line(&own("delete foreign")), FAILURE, "no volume");
    for line in ["resize one 1GiB", "set one --iops off", "create two 1MiB --replication 3"] {
        assert_refused(&cluster.ctl_line(&own(line)), FAILURE, "may not do this");
    }
    let server = cluster.serve_all(&["one", "--credentials", &file]);
    server.connect().unwrap().write_through(0, &[b'a'; PAGE]).unwrap();
    server.stop();
    assert!(cluster.ctl_line(&own("export one -")).success().stdout.starts_with("aaaa"));
    cluster.ctl_line(&own("delete one")).success();
    cluster.ctl_line(&own("create two 10MiB")).success();
}
