//! Credentials, tokens, sessions and links end by a command, by time, with their authority, or after a restore.

use std::fs;

use torus_tests::PAGE;

use super::*;

fn link(cluster: &Cluster, name: &str) -> String {
    as_user(cluster, name, "console").success().stdout.trim().rsplit('/').next().unwrap().to_owned()
}

#[test]
fn each_login_is_listed_and_ends_by_itself() {
    let mut cluster = single();
    let port = http_port(&mut cluster, 0);
    let first = login(&cluster, "ann", "--role viewer");
    let second = as_user(&cluster, "ann", "login --ttl 2h").success().stdout;
    let session = curl(port, "/login", &["-d", &link(&cluster, "ann")]);
    let [second, session] =
        [second, session].map(|it| format!("Authorization: Bearer {}", it.trim()));
    let unused = link(&cluster, "ann");
    let statuses = || [&first, &second, &session].map(|it| send(port, &[it], "GET /volumes").0);
    assert_eq!(statuses(), [200; 3]);
    let logins = wait_until("the uses are listed", BOUND, || {
        let logins = listed(&cluster, "client logins ann", "logins");
        let found = logins.iter().map(|it| (it["kind"].as_str().unwrap(), it["used_ms"].is_u64()));
        let expected = [("token", true), ("token", true), ("session", true), ("link", false)];
        if found.eq(expected) { Ok(logins) } else { Err(Value::from(logins)) }
    });
    let id = |at: usize| logins[at]["id"].as_str().unwrap();

    let other = login(&cluster, "bob", "--role operator");
    assert_eq!(send(port, &[&other], &format!("DELETE /logins/{}", id(0))).0, 403);
    as_user(&cluster, "ann", &format!("client revoke-login {}", id(0))).success();
    assert_eq!(statuses(), [401, 200, 200]);
    for header in [&second, &session] {
        curl(port, "/logout", &["-X", "POST", "-H", header]);
    }
    assert_eq!(statuses(), [401, 200, 401], "logging out ends only a session");
    cluster.ctl_line(&format!("client revoke-login {}", id(3))).success();
    assert!(curl(port, "/login", &["-d", &unused]).contains("has expired"));
    assert_eq!(listed(&cluster, "client logins ann", "logins").len(), 1);
    assert!(listed(&cluster, "client list ann", "credentials")[0]["used_ms"].is_u64());
}

#[test]
fn a_password_logs_in_until_it_is_changed_and_cannot_be_guessed() {
    let mut cluster = single();
    let (port, file) = (http_port(&mut cluster, 0), cluster.folder().join("password"));
    login(&cluster, "ann", "--role operator");
    let set = |password: &str| {
        fs::write(&file, format!("\u{feff}{password}\r\n")).unwrap();
        cluster.ctl_line(&format!("client password ann --password-file {}", file.display()))
    };
    let log_in = |name: &str, password: &str| {
        curl(
            port,
            "/login",
            &["-d", &serde_json::json!({ "name": name, "password": password }).to_string()],
        )
    };
    assert_refused(&set("short"), crate::refused::USAGE, "15 to 128");
    set("the first password").success();
    let session = format!("Authorization: Bearer {}", log_in("Ann", "the first password"));
    assert_eq!(send(port, &[&session], "GET /user").1["user"], "operator/ann");
    set("the second password").success();
    assert_eq!(send(port, &[&session], "GET /user").0, 401);
    assert_eq!(log_in("ann", "the first password"), log_in("nobody", "the second password"));
    wait_for_entries(&cluster, "refused: log in as operator/ann", 1);
    let answers: Vec<_> = (0..15).map(|_| log_in("ann", "a guess")).collect();
    assert!(answers[7].contains("is wrong") && answers[14].contains("Too many"), "{answers:?}");
    assert!(log_in("ann", "the second password").contains("Too many"));
}

#[test]
fn open_connections_end_with_credentials_whose_end_is_fixed() {
    let mut cluster = single();
    cluster.create_volume("db", "8MiB");
    let file = cluster.folder().join("guest").display().to_string();
    cluster
        .ctl_line(&format!("client create guest --volume db --ttl 20s --fixed-end -o {file}"))
        .success();
    let port = torus_tests::free_port();
    let listen = format!("127.0.0.1:{port}");
    let server = cluster.torusblk(&["nbdserve", "db", "--listen", &listen, "--credentials", &file]);
    let connect = || torus_tests::NbdClient::connect(port, "db");
    let mut client = wait_until("the volume is served", BOUND, connect);
    client.write_through(0, &[1; PAGE]).unwrap();
    assert_eq!(listed(&cluster, "client list guest", "credentials")[0]["fixed_end"], true);
    wait_until("the volume is taken from the client", BOUND, || {
        let health = cluster.ctl_line("--json health");
        if health.stdout.contains("client-lost") { Ok(()) } else { Err(health) }
    });
    assert!(client.write_through(0, &[2; PAGE]).is_err(), "{}", server.log());
    cluster.ctl_line("client revoke guest").success();
}

#[test]
fn nothing_outlives_its_authority() {
    let mut cluster = single();
    let port = http_port(&mut cluster, 0);
    let token = login(&cluster, "former", "--role admin");
    as_user(&cluster, "former", "token create --ttl 365days").success();
    let code = link(&cluster, "former");
    cluster.ctl_line("authority replace --now").success();
    assert_eq!(send(port, &[&token], "GET /volumes").0, 401);
    assert!(curl(port, "/login", &["-d", &code]).contains("has expired"));
    let left =
        [("client list", "credentials"), ("client logins", "logins"), ("token list", "tokens")];
    assert_eq!(left.map(|(line, field)| listed(&cluster, line, field).len()), [1, 0, 0]);
}

#[test]
fn after_a_restore_an_admin_decides_who_has_access() {
    let mut cluster = single();
    let file = cluster.folder().join("backup").display().to_string();
    login(&cluster, "gone", "--role admin");
    cluster.ctl(&["metadata", "backup", &file]).success();
    cluster.ctl_line("client revoke gone").success();
    ["late", "absent", "thief"]
        .iter()
        .for_each(|name| _ = login(&cluster, name, "--role operator"));
    let thief = listed(&cluster, "client list thief", "credentials")[0]["id"].clone();
    cluster.stop(0);
    fs::remove_dir_all(cluster.data_dir(0).join("metadata")).unwrap();
    cluster.restart(0);
    let said = cluster.ctl(&["metadata", "restore", &file]).success().stdout;
    assert!(said.contains("torusctl credentials review"), "{said}");
    cluster.wait_until_healthy(BOUND);

    as_user(&cluster, "late", "volume list").success();
    cluster.ctl(&["client", "revoke", thief.as_str().unwrap()]).success();
    assert_refused(&as_user(&cluster, "thief", "volume list"), FAILURE, "were revoked");
    wait_until("both are listed", BOUND, || {
        let found = cluster.ctl_line("client review").success().stdout;
        if found.contains("admin/gone") && found.contains("operator/late") {
            Ok(())
        } else {
            Err(found)
        }
    });
    cluster.ctl_line("client review --revoke").success();
    for (name, why) in
        [("gone", "were revoked"), ("late", "were revoked"), ("absent", "has no record")]
    {
        assert_refused(&as_user(&cluster, name, "volume list"), FAILURE, why);
    }
    assert_eq!(listed(&cluster, "client list", "credentials").len(), 1);
}
