//! Notifications reach a real mail server, a webhook and a program, once for each problem and once for its end.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Deserializer, Value};
use torus_tests::{Cluster, ClusterOptions, Process, free_port, wait_until};

use crate::backup::{back_up, lose_the_metadata, restore};
use crate::classes::wait_for_problem;
use crate::monitoring::{single, wait_for_event};
use crate::refused::{FAILURE, USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(120);

/// Keeps what is posted to it.
pub(crate) struct Webhook {
    pub(crate) url: String,
    messages: Arc<Mutex<Vec<Value>>>,
    /// The first line and the headers of all requests.
    heads: Arc<Mutex<String>>,
    /// The status and the headers of its answers. `None`: it accepts.
    refusal: Arc<Mutex<Option<&'static str>>>,
}

impl Webhook {
    pub(crate) fn start() -> Self {
        let (listener, messages) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::default());
        let heads = Arc::<Mutex<String>>::default();
        let refusal = Arc::<Mutex<Option<&str>>>::default();
        let this = Self {
            refusal: Arc::clone(&refusal),
            heads: Arc::clone(&heads),
            url: format!("http://{}/secret", listener.local_addr().unwrap()),
            messages: Arc::clone(&messages),
        };
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut reader = BufReader::new(&stream);
                let lines = (&mut reader).lines().map_while(Result::ok);
                let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                let head = head.join("\n");
                heads.lock().unwrap().push_str(&head);
                if head.starts_with("POST") {
                    let Some(Ok(message)) = Deserializer::from_reader(reader).into_iter().next()
                    else {
                        continue;
                    };
                    messages.lock().unwrap().push(message);
                }
                let answer = refusal.lock().unwrap().unwrap_or("204 No Content");
                drop(write!(stream, "HTTP/1.1 {answer}\r\nConnection: close\r\n\r\n"));
            }
        });
        this
    }

    pub(crate) fn texts(&self) -> String {
        self.messages.lock().unwrap().iter().filter_map(|it| it["text"].as_str()).collect()
    }

    /// Waits until exactly so many problems with this code have `began` or `ended`.
    #[track_caller]
    pub(crate) fn wait_for(&self, list: &str, code: &str, count: usize) {
        wait_until(&format!("{count} {code} {list}"), BOUND, || {
            let messages = self.messages.lock().unwrap();
            let found = messages
                .iter()
                .flat_map(|it| it[list].as_array().unwrap())
                .filter(|it| it["code"] == code)
                .count();
            if found == count { Ok(()) } else { Err(format!("{messages:#?}")) }
        });
    }
}

pub(crate) fn write_program(path: &Path, script: &str) {
    fs::write(path, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

#[test]
fn the_loss_of_the_leader_and_of_the_majority_are_told_once() {
    let (mut cluster, hook) = (
        Cluster::start(&ClusterOptions { size: "128MiB", ..Default::default() }),
        Webhook::start(),
    );
    let (address, mut python) =
        (format!("127.0.0.1:{}", free_port()), Command::new("/usr/bin/python3"));
    let smtp = Process::start(
        "aiosmtpd",
        python.args(["-u", "-m", "aiosmtpd", "-n", "-l", &address]),
        &cluster.folder().join("smtp.log"),
    );
    wait_until("the mail server listens", BOUND, || {
        TcpStream::connect(&address).map_err(|_| smtp.log())
    });
    let add = format!("notify add me --mail me@torus.invalid --smtp {address} --after 2s");
    assert_refused(&cluster.ctl_line(&add), FAILURE, "--smtp-plain");
    cluster.ctl_line(&format!("{add} --smtp-plain")).success();
    cluster.ctl_line(&format!("notify add chat --webhook {} --after 2s", hook.url)).success();
    assert!(smtp.log().contains("this is a test message"), "{}", smtp.log());
    for line in ["notify list", "audit", "metadata dump"] {
        assert!(!cluster.ctl_line(line).success().stdout.contains("secret"), "{line}");
    }

    let first = cluster.leader();
    cluster.kill9(first);
    hook.wait_for("began", "peer-down", 1);
    wait_until("the mail arrives", BOUND, || {
        smtp.log()
            .replace("=\n", "")
            .contains("[peer-down]")
            .then_some(())
            .ok_or_else(|| smtp.log())
    });
    // The message can come before the session of the peer has expired, and the event needs a majority.
    wait_for_event(&cluster, "peer-lost");
    let second = (0..3).find(|index| ![first, cluster.leader()].contains(index)).unwrap();
    cluster.kill9(second);
    hook.wait_for("began", "no-quorum", 1);
    hook.wait_for("began", "peer-down", 2);
    cluster.restart(first);
    cluster.restart(second);
    for list in ["ended", "began"] {
        hook.wait_for(list, "peer-down", 2);
        hook.wait_for(list, "no-quorum", 1);
    }
    wait_for_event(&cluster, "majority-lost");
    let events = cluster.ctl_line("events --severity warning").stdout;
    assert!(events.contains("peer-lost") && !events.contains("new-leader"), "{events}");
    assert!(!events.contains("outage"), "{events}");
}

#[test]
fn only_admins_add_programs_of_one_directory_and_failures_are_shown() {
    let mut cluster = Cluster::bare("128MiB");
    let (folder, program) = (cluster.folder().display().to_string(), cluster.folder().join("page"));
    cluster.add_daemon_on(1, &["--notify-dir", &folder]);
    cluster.form(&ClusterOptions { daemons: 1, replication: 1, ..Default::default() });
    write_program(&program, r#"{ echo "$1"; cat; } >"$0.out""#);
    cluster.ctl_line(&format!("client create ann --role operator -o {folder}/ann.pem")).success();
    assert_refused(
        &cluster.ctl_line(&format!("--credentials {folder}/ann.pem notify add it --command page")),
        FAILURE,
        "may not",
    );
    assert_refused(&cluster.ctl_line("notify add it --command ../page"), USAGE, "only its name");
    cluster.ctl_line("notify add it --command page").success();
    assert_eq!(
        fs::read_to_string(program.with_extension("out"))
            .unwrap()
            .matches("a test message")
            .count(),
        2
    );

    fs::write(&program, "#!/bin/sh\r\ntrue\r\n").unwrap();
    assert_refused(&cluster.ctl_line("notify test it"), FAILURE, "line endings");
    write_program(&program, "echo out of credit; exit 3");
    assert_refused(&cluster.ctl_line("notify test it"), FAILURE, "out of credit");
    wait_for_problem(&cluster, "notify-failing", "out of credit");
    cluster.ctl_line("notify remove it").success();
    assert!(cluster.ctl_line("audit").stdout.contains("remove receiver it"));
}

#[test]
fn a_restore_of_the_metadata_says_that_receivers_must_be_added_again() {
    let (mut cluster, hook) = (
        Cluster::start(&ClusterOptions { size: "128MiB", ..Default::default() }),
        Webhook::start(),
    );
    let add = ["notify", "add", "chat", "--webhook", &hook.url, "--if-not-exists"];
    cluster.ctl(&add).success();
    let file = back_up(&cluster, "backup");
    lose_the_metadata(&mut cluster);
    restore(&mut cluster, &file);
    wait_for_problem(&cluster, "notify-failing", "no secrets");
    assert_eq!(cluster.ctl_json(&add)["changed"], true);
}

#[test]
fn another_peer_sends_what_the_leader_cannot() {
    let mut cluster = Cluster::bare("128MiB");
    let folders = ["a", "b", "c"].map(|name| cluster.folder().join(name));
    for folder in &folders {
        fs::create_dir(folder).unwrap();
        cluster.add_daemon_on(1, &["--notify-dir", folder.to_str().unwrap()]);
    }
    cluster.form(&ClusterOptions::default());
    let leader = cluster.leader();
    let (program, third) = (folders[(leader + 1) % 3].join("page"), (leader + 2) % 3);
    write_program(&program, r#"sed -n '/^New:/,/^$/p' >>"$0.out""#);
    cluster.kill9(third);
    cluster.ctl_line("notify add it --command page --no-test --after 2s").success();
    wait_until("the delivery is recorded", BOUND, || {
        let list = cluster.ctl_json(&["notify", "list"]);
        list["receivers"][0]["delivered_ms"].as_u64().ok_or(list)
    });
    let told = wait_until("the program is told", BOUND, || {
        match fs::read_to_string(program.with_extension("out")).unwrap() {
            told if told.contains("[peer-down]") => Ok(told),
            told => Err(told),
        }
    });
    assert_eq!(told.matches("[peer-down]").count(), 1, "{told}");
}

#[test]
fn a_password_goes_only_to_a_mail_server_with_a_trusted_certificate() {
    let mut cluster = single();
    let (folder, port) = (cluster.folder().to_owned(), free_port().to_string());
    let mut server = Command::new(crate::root().join("tests/scripts/smtp.py"));
    let smtp =
        Process::start("smtp", server.arg(&port).current_dir(&folder), &folder.join("smtp.log"));
    wait_until("the mail server listens", BOUND, || {
        TcpStream::connect(format!("127.0.0.1:{port}")).map_err(|_| smtp.log())
    });
    let add = |cluster: &Cluster, password: &str| {
        let file = folder.join("password");
        fs::write(&file, password).unwrap();
        cluster.ctl_line(&format!(
            "notify add me --mail me@torus.invalid --smtp 127.0.0.1:{port} --smtp-user me \
             --smtp-password-file {}",
            file.display()
        ))
    };
    assert_refused(&add(&cluster, "open sesame"), FAILURE, "certificate");
    assert!(!smtp.log().contains("login of"), "{}", smtp.log());

    cluster.stop(0);
    let mut daemon = cluster.daemon_command(0);
    let _daemon = Process::start(
        "torusd",
        daemon.env("SSL_CERT_FILE", folder.join("smtp.pem")),
        &folder.join("trusting.log"),
    );
    cluster.wait_for_health(0);
    assert_refused(&add(&cluster, "wrong"), FAILURE, "535");
    add(&cluster, "\u{feff}open sesame\r\n").success();
    assert!(smtp.log().contains("this is a test message"), "{}", smtp.log());
}

#[test]
fn a_host_in_maintenance_is_silent_until_its_end_and_a_power_cut_is_told() {
    let (mut cluster, hook) = (Cluster::bare("128MiB"), Webhook::start());
    for host in 1..=3 {
        cluster.add_daemon_on(host, &[]);
    }
    cluster.form(&ClusterOptions::default());
    let follower = (cluster.leader() + 1) % 3;
    let begin = format!("cluster maintenance on --host 127.0.0.{}", follower + 1);
    assert_refused(&cluster.ctl_line(&format!("{begin} --for 31d")), USAGE, "30 days");
    cluster.ctl_line(&begin).success();
    let ended = cluster.ctl_json(&["cluster", "maintenance", "off"]);
    assert_eq!(ended["maintenance_until_ms"], serde_json::json!({}));

    cluster.ctl_line(&begin).success();
    cluster.wait_for_health(0);
    let add = format!("notify add chat --webhook {} --after 0s --severity notice", hook.url);
    cluster.ctl_line(&format!("{add} --no-test")).success();
    hook.wait_for("began", "host-maintenance", 1);
    cluster.run_worker("outages");
    cluster.kill9(follower);
    wait_for_problem(&cluster, "peer-down", "its host is in maintenance");
    let leader = cluster.address(cluster.leader());
    cluster.ctl(&["peer", "workers", &leader, "--run", "notifications"]).success();
    hook.wait_for("began", "peer-down", 0);
    cluster.ctl_line(&format!("{begin} --for 1s")).success();
    hook.wait_for("began", "peer-down", 1);

    cluster.kill9_all();
    cluster.restart_all();
    wait_for_event(&cluster, "the whole cluster was down for up to");
    hook.wait_for("began", "outage", 1);
}

#[test]
fn a_webhook_gets_its_secret_headers_the_name_of_the_cluster_and_heartbeats() {
    let (cluster, hook, heartbeat) = (single(), Webhook::start(), Webhook::start());
    let refused = cluster.ctl(&["cluster", "set", "name", "<b>"]);
    assert!(refused.code != 0 && refused.stderr.contains("up to 63"), "{refused}");
    cluster.ctl_line("cluster set name berlin").success();
    assert!(cluster.ctl_line("status").stdout.contains("berlin"));

    let add = format!("notify add chat --webhook {} --heartbeat {}", hook.url, heartbeat.url);
    assert_refused(&cluster.ctl_line(&format!("{add} --header secret")), USAGE, "header 1 is not");
    assert_refused(&cluster.ctl_line(&format!("{add} --format pagerduty")), USAGE, "needs a key");
    let file = cluster.folder().join("headers");
    fs::write(&file, "\u{feff}X-Key: secret-1\r\n\r\n").unwrap();
    let headers = format!("--header-file {} --header Authorization:secret-2", file.display());
    cluster.ctl_line(&format!("{add} {headers}")).success();
    let head = hook.heads.lock().unwrap().clone();
    assert!(head.contains("x-key: secret-1") && head.contains("authorization: secret-2"), "{head}");
    let message = hook.messages.lock().unwrap()[0].clone();
    assert!(message["subject"].as_str().unwrap().starts_with("Torus berlin is"), "{message}");
    for line in ["notify list", "audit", "metadata dump"] {
        assert!(!cluster.ctl_line(line).success().stdout.contains("secret"), "{line}");
    }
    wait_until("a heartbeat follows that of the test", BOUND, || {
        let heads = heartbeat.heads.lock().unwrap().clone();
        assert!(!heads.contains("secret-"), "{heads}");
        if heads.matches("GET /secret").count() > 1 { Ok(()) } else { Err(heads) }
    });
}

/// Three hosts with a volume.
fn three_hosts() -> Cluster {
    let mut cluster = Cluster::bare("128MiB");
    (1..=3).for_each(|host| _ = cluster.add_daemon_on(host, &[]));
    cluster.form(&ClusterOptions { replication: 3, ..ClusterOptions::default() });
    cluster.fill("db", 4, "d");
    cluster.wait_until_healthy(BOUND);
    cluster
}

#[test]
fn a_pause_is_kept_and_an_incident_is_resolved_although_its_request_has_failed() {
    let (mut cluster, hook) = (three_hosts(), Webhook::start());
    let key = cluster.folder().join("key");
    fs::write(&key, "0123456789abcdef0123456789abcdef").unwrap();
    let add = format!("notify add pager --webhook {} --format pagerduty --after 2s", hook.url);
    cluster.ctl_line(&format!("{add} --no-test --routing-key-file {}", key.display())).success();
    *hook.refusal.lock().unwrap() = Some("429 Too Many Requests\r\nRetry-After: 3000");
    let follower = (cluster.leader() + 1) % 3;
    cluster.kill9(follower);
    wait_for_problem(&cluster, "notify-failing", "asks for a pause of 50m");
    cluster.restart(follower);
    cluster.wait_until_healthy(BOUND);
    cluster.ctl(&["member", "transfer-leader", &cluster.address(follower)]).success();
    let run = cluster.ctl(&["peer", "workers", "--run", "notifications"]);
    assert!(run.stderr.contains("do not reach pager"), "{run}");
    let trigger = hook.messages.lock().unwrap().clone();
    assert_eq!(trigger.len(), 1, "{trigger:#?}");

    // A test that arrives ends the pause.
    *hook.refusal.lock().unwrap() = None;
    cluster.ctl_line("notify test pager").success();
    wait_until("the incident is resolved", BOUND, || {
        let all = hook.messages.lock().unwrap().clone();
        let resolves = |it: &Value| {
            it["event_action"] == "resolve" && it["dedup_key"] == trigger[0]["dedup_key"]
        };
        if all.iter().any(resolves) { Ok(()) } else { Err(format!("{all:#?}")) }
    });
}

#[test]
fn what_was_told_without_a_majority_is_resolved_after_a_restart() {
    let (mut cluster, hook) = (three_hosts(), Webhook::start());
    cluster.ctl_line(&format!("notify add chat --webhook {} --after 2s", hook.url)).success();
    [1, 2].into_iter().for_each(|index| cluster.kill9(index));
    hook.wait_for("began", "no-quorum", 1);
    cluster.kill9_all();
    cluster.restart_all();
    hook.wait_for("ended", "no-quorum", 1);
    assert!(!cluster.data_dir(0).join("metadata/notified").exists());
}

#[test]
fn reboots_by_the_guide_send_nothing_critical() {
    let (mut cluster, hook) = (three_hosts(), Webhook::start());
    let server = cluster.serve("db");
    cluster.ctl_line(&format!("notify add chat --webhook {} --after 10s", hook.url)).success();
    for index in 0..3 {
        let host = format!("--host 127.0.0.{}", index + 1);
        cluster.ctl_line(&format!("cluster maintenance on {host} --wait")).success();
        cluster.stop(index);
        wait_for_event(&cluster, &format!("({}) is lost", cluster.address(index)));
        server.connect().unwrap().write_through(0, &[7; 4096]).unwrap();
        cluster.restart(index);
        cluster.wait_until_healthy(BOUND);
        cluster.ctl_line(&format!("cluster maintenance off {host}")).success();
    }
    server.stop();
    cluster.run_worker("notifications");
    let messages = hook.messages.lock().unwrap().clone();
    assert_eq!(messages.len(), 1, "only the test is expected: {messages:#?}");
    assert!(!cluster.ctl_line("events --severity critical").stdout.contains("critical"));
}
