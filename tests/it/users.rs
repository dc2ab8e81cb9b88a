//! What users may do with credentials that are limited to some volumes, or revoked.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, Process, binary, free_port, run, tool, wait_until};

use crate::refused::{FAILURE, USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(20);

/// Serves a volume with credentials from a file.
fn serve(cluster: &Cluster, volume: &str, credentials: &Path) -> (Process, String) {
    let address = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(binary("torusblk"));
    command.args(["nbdserve", volume, "--listen", &address, "--credentials"]).arg(credentials);
    command.args(["-C", &cluster.address(0)]);
    let log = cluster.folder().join(format!("{volume}.log"));
    (Process::start(volume, &mut command, &log), format!("nbd://{address}/{volume}"))
}

#[test]
fn clients_use_only_their_volumes_until_they_are_revoked() {
    let cluster = Cluster::start(&ClusterOptions {
        daemons: 1,
        replication: 1,
        size: "128MiB",
        ..Default::default()
    });
    for volume in ["disk", "secret"] {
        cluster.ctl(&["volume", "create", volume, "16MiB"]).success();
    }
    let file = cluster.folder().join("backup.pem");
    let path = file.to_str().expect("a path in UTF-8");
    let create = |grant: &str| {
        cluster.ctl(&["client", "create", "backup", "--volume", grant, "--output", path])
    };
    assert_refused(&create("missing"), FAILURE, "no volume \"missing\"");
    assert_refused(&create("disk:w"), USAGE, "VOLUME:ro");
    assert_refused(&cluster.ctl(&["client", "create", "x"]), USAGE, "--volume");
    assert_refused(&cluster.ctl_line("client create Ольга --role operator"), USAGE, "A-Z");
    create("disk").success();
    assert_refused(&create("disk"), FAILURE, "exists");

    let as_client =
        |arguments: &[&str]| cluster.ctl(&[&["--credentials", path], arguments].concat());
    let list = as_client(&["volume", "list"]).success();
    assert!(list.stdout.contains("disk") && !list.stdout.contains("secret"), "{list}");
    for forbidden in [
        &["volume", "delete", "disk"][..],
        &["volume", "create", "new", "1MiB"],
        &["volume", "resize", "disk", "32MiB"],
        &["credentials", "list"],
        &["token", "create"],
        &["client", "create", "more", "--role", "admin", "--output", "/dev/null/x"],
        &["metadata", "backup", "/dev/null"],
    ] {
        let refused = as_client(forbidden);
        assert_ne!(refused.code, 0, "{forbidden:?}: {refused}");
    }
    assert_refused(
        &as_client(&["volume", "delete", "disk"]),
        FAILURE,
        "client/backup may not do this",
    );

    let (mut foreign, _) = serve(&cluster, "secret", &file);
    assert_ne!(foreign.wait(BOUND), 0);
    assert!(foreign.log().contains("no volume \"secret\""), "{}", foreign.log());
    let (_server, uri) = serve(&cluster, "disk", &file);
    let write = || run(&tool("nbdcopy"), ["--flush", "/bin/true", &uri], BOUND);
    wait_until("the volume is served", BOUND, || match write() {
        done if done.code == 0 => Ok(()),
        failed => Err(failed),
    });

    let listed = cluster.ctl_json(&["credentials", "list"]);
    let listed = listed["credentials"].as_array().expect("a list");
    let client = listed.iter().find(|it| it["user"] == "client/backup").expect("the client");
    assert_eq!(client["volumes"], "disk:rw");
    assert!(listed.iter().any(|it| it["user"].as_str().is_some_and(|it| it.starts_with("admin/"))));
    cluster.ctl(&["credentials", "revoke", client["id"].as_str().expect("an ID")]).success();
    assert_refused(&as_client(&["volume", "list"]), FAILURE, "were revoked");
    wait_until("the volume is free", Duration::from_secs(60), || {
        let deleted = cluster.ctl(&["volume", "delete", "disk"]);
        if deleted.code == 0 { Ok(()) } else { Err(deleted) }
    });

    let audit = cluster.ctl(&["audit"]).success().stdout;
    for change in ["create volume secret", "of client/backup", "delete volume disk"] {
        assert!(audit.contains(change), "{audit}");
    }
    assert!(audit.contains("admin/") && audit.contains("127.0.0.1"), "{audit}");
}

#[test]
fn list_and_revoke_take_what_create_takes_or_prints() {
    let cluster = Cluster::start(&ClusterOptions {
        daemons: 1,
        replication: 1,
        size: "128MiB",
        ..Default::default()
    });
    cluster.create_volume("disk", "16MiB");
    let file = cluster.folder().join("web.pem");
    cluster
        .ctl_line(&format!("client create Web_1 --volume id:1:ro -o {}", file.display()))
        .success();
    let listed = || cluster.ctl_json(&["client", "list", "Web_1"])["credentials"].clone();
    assert_eq!(listed()[0]["volumes"], "disk:ro");
    assert!(cluster.ctl_line("client revoke Web_1").success().stdout.contains("client/web-1"));
    assert!(listed()[0].is_null());

    let token = cluster.ctl_json(&["token", "create"]);
    let revoked = cluster.ctl_json(&["token", "revoke", token["token"].as_str().expect("a token")]);
    assert_eq!(revoked["id"], token["id"]);
    let tokens = cluster.ctl_line("token list").success().stdout;
    assert!(!tokens.contains(token["id"].as_str().expect("an ID")), "{tokens}");
}

#[test]
fn the_authority_is_replaced_while_the_cluster_runs() {
    let options = ClusterOptions { replication: 2, size: "128MiB", ..Default::default() };
    let mut cluster = Cluster::start(&options);
    cluster.create_volume("disk", "16MiB");
    let old = cluster.folder().join("old.pem");
    let old = old.to_str().expect("a path in UTF-8");
    let old2 = cluster.folder().join("second.pem");
    let old2 = old2.to_str().expect("a path in UTF-8");
    wait_until("credentials are known", BOUND, || {
        let created =
            cluster.ctl(&["client", "create", "old", "--volume", "disk", "--output", old]);
        if created.code == 0 { Ok(()) } else { Err(created) }
    });
    let as_old = |cluster: &Cluster| cluster.ctl(&["--credentials", old, "volume", "list"]);
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    let mut write = |byte| {
        client.write(0, &[byte; 4096]).unwrap();
        client.flush().unwrap();
    };
    assert_refused(&cluster.ctl(&["authority", "finish"]), FAILURE, "no old key");
    let former_token = cluster.token();
    cluster.stop(2);
    assert_refused(&cluster.ctl(&["authority", "replace"]), FAILURE, "cannot reach disk");
    cluster.restart(2);
    cluster.wait_for_peers(3);
    cluster.ctl(&["authority", "replace"]).success();
    as_old(&cluster).success();
    write(1);
    assert_refused(&cluster.ctl_line("authority finish --timeout 1s"), FAILURE, "client/old");
    // One that knows both accepts everybody.
    cluster.stop(1);
    cluster.restart(1);
    cluster.wait_for_peers(3);

    // The server has the same credentials as torusctl. It waits until nobody uses old ones.
    let mut finish = cluster.ctl_begin(&["authority", "finish", "--force"]);
    assert_eq!(finish.wait(Duration::from_secs(200)), 0, "{}", finish.log());
    write(2);
    let refused = as_old(&cluster);
    assert!(refused.code == FAILURE && refused.stderr.contains("no credentials"), "{refused}");
    for index in 0..3 {
        cluster.stop(index);
        cluster.restart(index);
        cluster.wait_for_peers(3);
        write(3);
    }
    assert_ne!(cluster.token()[..38], former_token[..38], "the token names the authority");
    cluster.add_daemon();
    cluster.wait_for_peers(4);

    // Somebody may have the key: nothing old is accepted from now on, not even to get something new.
    cluster.ctl(&["client", "create", "x", "--role", "admin", "--output", old2]).success();
    cluster.ctl(&["authority", "replace", "--now"]).success();
    let refused = cluster.ctl(&["--credentials", old2, "authority", "replace"]);
    assert!(refused.code == FAILURE && refused.stderr.contains("no credentials"), "{refused}");
    cluster.wait_for_health(0);
}
