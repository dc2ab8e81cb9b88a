//! What programs rely on: roles, pages, patches, `If-Match`, and jobs that outlive their daemon.

use std::thread;

use serde_json::json;

use super::*;

fn tag_of(port: u16, header: &str, path: &str) -> String {
    let url = format!("http://127.0.0.1:{port}/api/v1{path}");
    let arguments = ["--noproxy", "*", "-si", "-H", header, &url];
    let response = run(&tool("curl"), arguments, BOUND).success().stdout;
    let tag = response.lines().find_map(|line| line.strip_prefix("etag: "));
    format!("If-Match: {}", tag.unwrap_or_else(|| panic!("{response}")))
}

#[test]
fn every_route_refuses_the_roles_that_it_does_not_name() {
    let mut cluster = single();
    let port = http_port(&mut cluster, 0);
    cluster.ctl_line("volume create db 8MiB").success();
    let roles = ["operator", "automation", "viewer"].map(|it| (it, format!("--role {it}")));
    let users = roles.into_iter().chain([("reader", "--volume db:ro".to_owned())]);
    let paths = send(port, &[], "GET /openapi.json").1["paths"].take();
    for (role, rights) in users {
        let header = login(&cluster, role, &rights);
        for (path, methods) in paths.as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                let named = operation["x-roles"].as_array().unwrap();
                let is_read = method == "get";
                // Everybody may end a login of their own.
                let is_harmless = is_read || operation["operationId"] == "revoke_login";
                let may = named.contains(&json!(role))
                    || (role == "reader" && is_harmless && named.contains(&json!("client")));
                assert!(role != "viewer" || may == is_harmless, "{method} {path}");
                if is_read || !may {
                    let path = path["/api/v1".len()..].replace("{volume}", "db");
                    let path = path.replace("{peer}", "1").replace(['{', '}'], "");
                    let (status, answer) =
                        send(port, &[&header], &format!("{} {path}", method.to_uppercase()));
                    assert_eq!(status == 403, !may, "{role}: {method} {path}: {answer}");
                }
            }
        }
    }
}

#[test]
fn automation_manages_volumes_and_a_viewer_reads_none() {
    let mut cluster = single();
    let (port, root) = (http_port(&mut cluster, 0), login(&cluster, "boss", "--role admin"));
    let create = r#"POST /users {"name": "ci", "role": "automation"}"#;
    let headers = [&*root, "Idempotency-Key: ci"];
    let secret = send(port, &headers, create).1["secret"].take();
    assert_eq!(send(port, &headers, create).1["secret"], Value::Null);
    assert!(!done(port, &root, "GET /jobs").to_string().contains("PRIVATE"));
    let robot = format!("Authorization: Bearer {}", secret["token"].as_str().unwrap());
    cluster.fill("db", 1, "a");
    for request in [
        r#"POST /volumes/db/snapshots {"name": "s"}"#,
        "POST /volumes/db/snapshots/s/restore",
        r#"PATCH /volumes/db/schedules {"snapshots": "daily:1"}"#,
        r#"POST /volumes/db/clone {"name": "copy", "snapshot": "s"}"#,
        "POST /volumes/copy/flatten",
        "DELETE /volumes/copy",
        "DELETE /trash/copy",
    ] {
        done(port, &robot, request);
    }
    let viewer = login(&cluster, "eve", "--role viewer");
    assert_eq!(done(port, &viewer, "GET /volumes")["volumes"][0]["name"], "db");
    let [file, robot_file, image] =
        ["eve", "ci.pem", "image"].map(|it| cluster.folder().join(it).display().to_string());
    cluster.ctl_line(&format!("--credentials {file} status")).success();
    let export =
        |file| cluster.ctl_line(&format!("--credentials {file} volume export db@s {image}"));
    assert_ne!(export(&file).code, 0);
    std::fs::write(&robot_file, secret["pem"].as_str().unwrap()).unwrap();
    run(&tool("chmod"), ["600", &robot_file], BOUND).success();
    export(&robot_file).success();
}

#[test]
fn lists_have_pages_and_changes_touch_only_what_they_name() {
    let mut cluster = single();
    let (port, root) = (http_port(&mut cluster, 0), &*login(&cluster, "boss", "--role admin"));
    for name in ["db", "web1", "web2"] {
        cluster.ctl_line(&format!("volume create {name} 8MiB --iops 100 --label a=b")).success();
    }
    let first = done(port, root, "GET /volumes?name=web*&limit=1");
    let after = first["next"].as_str().unwrap();
    let last = done(port, root, &format!("GET /volumes?name=web*&limit=1&after={after}"));
    assert_eq!([&first, &last].map(|it| it["volumes"][0]["name"].clone()), ["web1", "web2"]);
    assert_eq!(last.get("next"), None);

    let remove = r#"PATCH /volumes/db {"iops": null}"#;
    assert_eq!(done(port, root, remove)["limits"]["iops"], 100, "as in version 0.2.0");
    let merged = send(port, &[root, "Content-Type: application/merge-patch+json"], remove).1;
    assert_eq!((&merged["limits"]["iops"], &merged["labels"]["a"]), (&Value::Null, &json!("b")));
    done(port, root, r#"PATCH /cluster {"cluster_name": "lab", "rebuild_rate": "8MiB"}"#);
    let settings = done(port, root, r#"PATCH /cluster {"rebuild_rate": null}"#);
    assert_eq!(
        (&settings["cluster_name"], &settings["rebuild_rate"]),
        (&json!("lab"), &Value::Null)
    );

    for wrong in
        [r#"PATCH /cluster {"defaults": null}"#, r#"POST /stores {"url": "", "settings": []}"#]
    {
        assert!(send(port, &[root], wrong).1.to_string().contains("the body is invalid"));
    }

    let tag = &*tag_of(port, root, "/volumes/db");
    let change =
        |iops| send(port, &[root, tag], &format!(r#"PATCH /volumes/db {{"iops": {iops}}}"#)).0;
    let mut statuses = thread::scope(|scope| {
        [1, 2, 3, 4].map(|iops| scope.spawn(move || change(iops))).map(|it| it.join().unwrap())
    });
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 412, 412, 412]);
    assert_eq!(send(port, &[root, tag], "DELETE /volumes/db").0, 412);
    assert_eq!(
        send(port, &[root, &tag_of(port, root, "/volumes/db")], "DELETE /volumes/db").0,
        200
    );

    let missing = send(port, &[root], "GET /volumes/db").1;
    assert_eq!(missing["hint"], "'GET /volumes' lists the volumes");
    let host = done(port, root, "GET /peers/1")["host"].take();
    assert_eq!(done(port, root, &format!("GET /peers/{}", host.as_str().unwrap()))["id"], 1);
}

#[test]
fn a_backup_outlives_the_daemon_of_its_job_and_can_be_cancelled() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "128MiB", ..Default::default() });
    let (root, leader) = (&*login(&cluster, "boss", "--role admin"), cluster.leader());
    let [doomed, port] = [1, 2].map(|step| http_port(&mut cluster, (leader + step) % 3));
    let folder = cluster.folder().join("nas");
    std::fs::create_dir(&folder).unwrap();
    let store =
        json!({ "url": format!("file://{}", folder.display()), "passphrase": "a long passphrase" });
    assert_eq!(done(port, root, &format!("POST /stores {store}"))["encrypted"], true);
    cluster.fill("db", 1, "a");
    assert_eq!(done(port, root, "GET /backups?volume=db")["backups"], json!([]));
    cluster.ctl_line("peer workers --pause jobs").success();
    let begin = |daemon| {
        let job = send(daemon, &[root, "Prefer: respond-async"], "POST /backups/db").1;
        wait_until("the job reports its progress", BOUND, || {
            let now = done(port, root, &format!("GET {}", job_path(&job)));
            if now["progress"].is_string() { Ok(now) } else { Err(now) }
        })
    };
    let job = begin(doomed);
    let (other, path) = (&*login(&cluster, "ann", "--role operator"), job_path(&job));
    assert_eq!(send(port, &[other], &format!("GET {path}")).0, 404);
    assert_eq!(send(port, &[other], &format!("GET {path}?user=admin/boss")).0, 200);
    assert_eq!(send(port, &[other], &format!("POST {path}/cancel?user=admin/boss")).0, 403);
    done(port, root, &format!("POST {path}/cancel"));
    assert_eq!(await_job(port, root, &job, "failed")["cancelled"], true);
    assert_eq!(done(port, root, "GET /volumes/db/schedules")["jobs"], json!([]));

    let job = begin(doomed);
    cluster.kill9((leader + 1) % 3);
    for peer in [leader, (leader + 2) % 3] {
        cluster.ctl(&["peer", "workers", &cluster.address(peer), "--resume", "jobs"]).success();
    }
    let name = await_job(port, root, &job, "succeeded")["result"]["name"].take();
    let backups = done(port, root, "GET /backups")["backups"].take();
    assert_eq!((backups.as_array().unwrap().len(), &backups[0]["name"]), (1, &name));
}
