//! What the audit trail records, and its copy outside of the cluster.

use std::os::unix::net::UnixDatagram;

use super::*;

#[test]
fn each_change_is_recorded_as_often_as_it_is_made() {
    let cluster = single();
    cluster.fill("db", 1, "a");
    add_store(&cluster, &cluster);
    let file = cluster.folder().join("out").display().to_string();
    let script = [
        ("volume set db --backups daily:7", "backups to nas daily:7"),
        ("volume set db --backups off", "backups to nas off"),
        ("backup create db", "back up db to nas"),
        ("backup delete db@*", "delete backup db@"),
        ("peer log-level 1 warn", "log level of member 1 to warn"),
        ("peer workers --run scrub", "run worker scrub"),
        ("login --ttl 1h", "log in with token"),
        ("login", "log in with session"),
        ("console", "log in with link"),
        (&format!("volume export db {file} --force"), "export volume db"),
        (&format!("metadata backup {file} --force"), "back up the metadata"),
    ];
    for _ in 0..2 {
        script.iter().for_each(|(line, _)| _ = cluster.ctl_line(line).success());
    }
    script.iter().for_each(|(_, entry)| wait_for_entries(&cluster, entry, 2));
    assert_eq!(cluster.ctl_line("backup store remove missing").code, FAILURE);
    wait_for_entries(&cluster, "failed: remove backup store missing", 1);
}

#[test]
fn refusals_are_counted_and_recorded_at_a_limited_rate() {
    let mut cluster = single();
    let port = http_port(&mut cluster, 0);
    cluster.create_volume("db", "8MiB");
    let ann = login(&cluster, "ann", "--role operator");
    assert_eq!(as_user(&cluster, "ann", "volume delete db").code, FAILURE);
    wait_for_entries(&cluster, "refused: delete volume db", 1);
    assert_eq!(send(port, &[&ann], "DELETE /volumes/db").0, 403);
    wait_for_entries(&cluster, "refused: DELETE /volumes/db", 1);
    for _ in 0..100 {
        assert_eq!(send(port, &["Authorization: Bearer wrong"], "GET /volumes").0, 401);
    }
    let entries = cluster.ctl_line("audit").stdout.matches("a token that is not valid").count();
    assert!((1..20).contains(&entries), "{entries}");
    let metrics = curl(port, "/metrics", &[]);
    let count = metrics.lines().find_map(|it| it.strip_prefix("torus_access_refusals_total "));
    assert!(count.unwrap().parse::<u32>().unwrap() >= 102, "{count:?}");
}

#[test]
fn syslog_gets_each_entry_also_after_a_restart() {
    let mut cluster = single();
    let path = cluster.folder().join("syslog");
    let syslog = UnixDatagram::bind(&path).unwrap();
    syslog.set_read_timeout(Some(BOUND)).unwrap();
    let mut received = Vec::<Value>::new();
    for name in ["first", "second"] {
        cluster.create_volume(name, "8MiB");
        cluster.stop(0);
        cluster.restart_with(0, &["--audit-syslog", path.to_str().unwrap()]);
        cluster.wait_until_healthy(BOUND);
        while !received.last().is_some_and(|it| it["change"].as_str().unwrap().contains(name)) {
            let mut line = [0; 4096];
            let length = syslog.recv(&mut line).unwrap();
            let json = line[..length].strip_prefix(b"<85>torus-audit: ").unwrap();
            let entry = serde_json::from_slice(json).unwrap();
            if !received.contains(&entry) {
                received.push(entry);
            }
        }
    }
    assert_eq!(received, listed(&cluster, "audit", "changes"));
    assert!(received.last().unwrap()["id"].is_string());
}
