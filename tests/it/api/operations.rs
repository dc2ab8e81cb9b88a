//! The operations that need more than a quiet cluster: peers that leave, mirrors, imports, and clients that are evicted.

use serde_json::json;

use super::*;

/// Begins a change that takes a peer out of the ring, and waits until its job has its task.
fn begin_leaving(port: u16, root: &str, request: &str) -> Value {
    let job = send(port, &[root, "Prefer: respond-async"], request).1;
    wait_until("the job reports its progress", BOUND, || {
        let now = done(port, root, &format!("GET {}", job_path(&job)));
        if now["progress"].is_string() { Ok(now) } else { Err(now) }
    })
}

#[test]
fn a_removal_can_be_undone_and_outlives_the_daemon_that_it_removes() {
    let options =
        ClusterOptions { daemons: 5, replication: 2, size: "128MiB", ..Default::default() };
    let mut cluster = Cluster::start(&options);
    let root = &*login(&cluster, "boss", "--role admin");
    let [port, _, stopping, _, leaving] = [0, 1, 2, 3, 4].map(|it| http_port(&mut cluster, it));
    let [second, fourth, fifth] = [1, 3, 4].map(|it| format!("/peers/{}", cluster.address(it)));
    let is_member = |peer: &str| done(port, root, &format!("GET {peer}"))["member"] == true;
    cluster.fill("db", 24, "a");
    cluster.ctl_line("cluster set rebuild-rate 1KiB").success();

    let job = begin_leaving(port, root, &format!("DELETE {fourth}"));
    done(port, root, &format!("POST {fourth}/add"));
    assert_eq!(await_job(port, root, &job, "failed")["error"]["code"], "conflict");
    let job = begin_leaving(port, root, &format!("POST {fourth}/drain"));
    assert!(!is_member(&fourth));
    done(port, root, &format!("POST {}/cancel", job_path(&job)));
    assert!(is_member(&fourth));

    let job = begin_leaving(stopping, root, &format!("POST {fourth}/drain"));
    cluster.stop(2);
    cluster.restart(2);
    cluster.ctl_line("cluster set rebuild-rate auto").success();
    await_job(port, root, &job, "succeeded");
    done(port, root, &format!(r#"POST {second}/replace {{"new": "{}"}}"#, cluster.address(3)));
    assert!(is_member(&fourth));
    // Any of the four may be the one that has lost its vote. Afterwards the fifth daemon has one.
    let group = done(port, root, "GET /members");
    let other = |role: &str, not: &str| {
        let mut members = group["members"].as_array().unwrap().iter();
        &members.find(|it| it["role"] == role && it["address"] != not).unwrap()["address"]
    };
    let promotion = json!({ "instead_of": other("voter", &cluster.address(4)) });
    let learner = other("learner", "").as_str().unwrap();
    done(port, root, &format!("POST /peers/{learner}/promote {promotion}"));
    done(port, root, &format!("POST {fifth}/lead"));
    let job = send(leaving, &[root, "Prefer: respond-async"], &format!("DELETE {fifth}")).1;
    await_job(port, root, &job, "succeeded");
    assert_eq!(cluster.peers().len(), 3);
    cluster.assert_filled("db", 24, "a");
}

#[test]
fn volumes_are_imported_mirrored_and_taken_from_their_clients() {
    let [mut here, mut there] = [single(), single()];
    let (port, root) = (http_port(&mut here, 0), &*login(&here, "boss", "--role admin"));
    let (far, boss) = (http_port(&mut there, 0), &*login(&there, "boss", "--role admin"));
    there.fill("image", 2, "a");
    let server = there.serve("image");
    let import = json!({ "url": server.uri(), "name": "db", "wait": true });
    done(port, root, &format!("POST /imports {import}"));
    assert_eq!(done(port, root, "POST /volumes/db/repair")["fetched"], 0);
    done(far, boss, "POST /volumes/image/evict");
    assert_eq!(done(far, boss, "GET /volumes/image")["in_use_by"], Value::Null);

    let folder = here.folder().join("nas");
    std::fs::create_dir(&folder).unwrap();
    let store = format!(r#"POST /stores {{"url": "file://{}"}}"#, folder.display());
    done(port, root, &store);
    done(far, boss, &store);
    done(port, root, "POST /backups/db");
    assert_eq!(done(port, root, "GET /backups?measure=true")["backups"][0]["frees"], 2 << 20);
    assert_eq!(send(port, &[root], r#"PATCH /stores/nas {"url": null}"#).0, 400);
    done(port, root, r#"POST /mirrors {"volumes": ["db"], "every_ms": 1000}"#);
    wait_until("the mirror can be followed", BOUND, || {
        match send(far, &[boss], "POST /mirrors/db/follow") {
            (200 | 202, _) => Ok(()),
            (_, refusal) => Err(refusal),
        }
    });
    done(port, root, "POST /mirrors/db/demote");
    assert_eq!(done(far, boss, "POST /mirrors/db/promote")["role"], "primary");
    there.assert_filled("db", 2, "a");
}
