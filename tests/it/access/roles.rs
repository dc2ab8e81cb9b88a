//! The safety nets belong to admins, and a viewer gets true answers.

use torus_tests::PAGE;

use super::*;

#[test]
fn automation_neither_unprotects_nor_deletes_the_backups_of_another_cluster() {
    let [mut here, there] = [single(), single()];
    let port = http_port(&mut here, 0);
    for (cluster, volume) in [(&here, "ours"), (&there, "theirs")] {
        cluster.fill(volume, 1, "a");
        add_store(cluster, &here);
        cluster.ctl(&["backup", "create", volume]).success();
    }
    here.ctl_line("snapshot create ours@kept").success();
    here.ctl_line("snapshot protect ours@kept").success();
    let script = login(&here, "script", "--role automation");
    let unprotect = r#"PATCH /volumes/ours/snapshots/kept {"protected": false}"#;
    assert_eq!(send(port, &[&script], unprotect).0, 403);
    assert_refused(&as_user(&here, "script", "backup delete theirs@*"), FAILURE, "may not do this");
    as_user(&here, "script", "backup delete ours@*").success();
    here.ctl_line("backup delete theirs@*").success();
}

#[test]
fn a_viewer_sees_what_an_admin_sees_but_no_content() {
    let mut cluster = single();
    cluster.ctl_line("volume create db 8MiB --history 1h").success();
    let server = cluster.serve("db");
    let (mut client, watch) = (server.connect().unwrap(), torus_tests::Stopwatch::start());
    // A chart reads the log only where its steps divide it.
    while watch.elapsed() < Duration::from_secs(3) {
        client.write_through(0, &[1; PAGE]).unwrap();
    }
    drop(client);
    server.stop();
    cluster.ctl_line("snapshot create db@a").success();
    login(&cluster, "eve", "--role viewer");
    let both = |line: &str| {
        let line = format!("--json {line}");
        [cluster.ctl_line(&line), as_user(&cluster, "eve", &line)]
            .map(|it| serde_json::from_str::<Value>(&it.stdout).unwrap_or_else(|_| panic!("{it}")))
    };
    for line in ["snapshot list db --sort frees", "peer ok-to-stop 1"] {
        let [admin, viewer] = both(line);
        assert_eq!(admin, viewer, "{line}");
    }
    let written = |chart: Value| -> u64 {
        chart["steps"].as_array().unwrap().iter().map(|it| it["written"].as_u64().unwrap()).sum()
    };
    let [admin, viewer] = both("volume history db").map(written);
    assert!(admin > 0 && admin == viewer, "{admin}, {viewer}");
    let info = as_user(&cluster, "eve", "volume info db").success();
    assert!(info.stdout.contains("of it unused"), "{info}");
    let export = format!("volume export db@a {}", cluster.folder().join("out").display());
    assert_refused(&as_user(&cluster, "eve", &export), FAILURE, "may not do this");
}
