//! What an operator sees: metrics, events, `top`, and who may see the page.

use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, PAGE, binary, free_port, run, tool, wait_until};

use crate::failed_store::wait_for_answer;
use crate::refused::{FAILURE, USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(60);

/// The port that a daemon has chosen for HTTP.
pub(crate) fn http_port(cluster: &mut Cluster, index: usize) -> u16 {
    wait_until("the log names the page", BOUND, || {
        let log = cluster.said(index);
        let port = log
            .split_once("url=http://127.0.0.1:")
            .and_then(|(_, rest)| rest.split('/').next()?.parse().ok());
        port.ok_or(log)
    })
}

#[track_caller]
pub(crate) fn wait_for_event(cluster: &Cluster, part: &str) {
    wait_until(part, BOUND, || match cluster.ctl(&["events"]) {
        events if events.stdout.contains(part) => Ok(()),
        events => Err(events),
    });
}

#[test]
fn each_daemon_has_the_counters_of_a_client_also_under_a_new_leader() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "128MiB", ..Default::default() });
    let ports = [0, 1, 2].map(|index| http_port(&mut cluster, index));
    cluster.create_volume("disk", "8MiB");
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    let counted = |name: &str, kind: &str, value: usize| {
        format!("\ntorus_volume_{name}{{volume=\"disk\",operation=\"{kind}\"}} {value}\n")
    };
    (0..10).for_each(|_| client.write(0, &[1; PAGE]).unwrap());
    client.read(0, 512).unwrap();
    for port in ports {
        wait_for_answer(port, "/metrics", &counted("request_duration_seconds_count", "write", 10));
        // Without this bucket, Prometheus computes no quantile.
        let last_bucket = r#"_bucket{le="+Inf",volume="disk",operation="write"} 10"#;
        wait_for_answer(port, "/metrics", last_bucket);
        wait_for_answer(port, "/metrics", &counted("bytes_total", "read", 512));
        wait_for_answer(port, "/metrics", "torus_volume_cache_hits_total{volume=\"disk\"} 1\n");
        wait_for_answer(port, "/metrics", "\ntorus_storage_blocks_total 256\n");
    }

    let leader = cluster.leader();
    let (second, last) = ((leader + 1) % 3, ports[(leader + 2) % 3]);
    cluster.kill9(leader);
    client.write_through(0, &[2; PAGE]).unwrap();
    wait_for_answer(last, "/metrics", &counted("bytes_total", "write", 11 * PAGE));
    wait_for_answer(last, "/metrics", "torus_cluster_health 1");
    wait_for_answer(last, "/healthz", "200 OK");
    assert_eq!(cluster.ctl_json(&["iostat", "disk"])["volumes"][0]["connections"], 1);
    client.trim(0, 4096).unwrap();
    drop(client);
    server.stop();
    wait_for_answer(last, "/metrics", &counted("requests_total", "trim", 1));
    let hour = cluster.ctl_json(&["iostat", "--last-hour"]);
    assert_eq!(hour["volumes"][0]["last_hour"]["written_bytes"], 11 * PAGE);

    cluster.kill9(second);
    wait_for_answer(last, "/healthz", "cannot reach most hosts");
    wait_for_answer(last, "/livez", "200 OK");
    wait_for_answer(last, "/metrics", "torus_cluster_health 2");
    wait_for_answer(last, "/page.json", "3 copies, 1 up: no majority");
}

#[test]
fn events_say_what_happened_and_survive_restarts() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "128MiB", ..Default::default() });
    cluster.fill("disk", 2, "a");
    let file = cluster.folder().join("brief.pem");
    cluster
        .ctl_line(&format!("client create brief --volume disk --ttl 10s -o {}", file.display()))
        .success();
    let follower = cluster.ctl_begin(&["--json", "events", "--follow"]);
    cluster.kill9(2);
    wait_for_event(&cluster, "peer-lost");
    wait_for_event(&cluster, "copies-missing");
    cluster.restart(2);
    for kind in ["new-leader", "peer-back", "copies-restored", "credentials-expired"] {
        wait_until(kind, BOUND, || match follower.log() {
            log if log.contains(&format!("\"kind\":\"{kind}\"")) => Ok(()),
            log => Err(log),
        });
    }
    cluster.ctl_line("member transfer-leader").success();
    wait_for_event(&cluster, "the leader, by admin");
    cluster.ctl(&["scrub"]).success();
    assert!(cluster.ctl_json(&["scrub", "--status"])["peers"][0]["ended_ms"].is_u64());

    cluster.kill9_all();
    cluster.restart_all();
    cluster.wait_for_health(0);
    let events = cluster.ctl(&["events"]).success().stdout;
    assert_eq!(events.matches("credentials-expired").count(), 1, "{events}");
    assert!(
        events.contains("peer-lost") && events.contains("of client/brief, by admin/"),
        "{events}"
    );
}

pub(crate) fn single() -> Cluster {
    Cluster::start(&ClusterOptions {
        daemons: 1,
        replication: 1,
        size: "128MiB",
        ..Default::default()
    })
}

#[test]
fn strangers_need_tls_and_a_login_for_the_page() {
    let mut cluster = single();
    let (folder, address) =
        (cluster.folder().display().to_string(), format!("127.0.0.1:{}", free_port()));
    let files = format!("-keyout {folder}/server-key.pem -out {folder}/server-cert.pem");
    run(
        &tool("openssl"),
        format!("req -x509 -newkey rsa:2048 -nodes -subj /CN=a {files}").split(' '),
        BOUND,
    )
    .success();
    cluster.stop(0);
    cluster.restart_with(0, &["--http-address", &address, "--http-tls", &folder]);
    let login = |name: &str, rights: &str| {
        cluster
            .ctl_line(&format!("client create {name} {rights} -o {folder}/{name}.pem"))
            .success();
        cluster.ctl_line(&format!("--credentials {folder}/{name}.pem login"))
    };
    assert_refused(&login("job", "--max-size 1GiB"), FAILURE, "an operator or an admin");
    let password = login("ann", "--role operator").success().stdout;
    let status = |scheme: &str, path: &str, password: &str| {
        let (url, login) = (
            format!("{scheme}://{address}{path}"),
            format!("Authorization: Bearer {}", password.trim()),
        );
        let options = [
            "--noproxy",
            "*",
            "-kso/dev/null",
            "-w%{http_code}",
            "-HHost: torus.test",
            "-H",
            &login,
            &url,
        ];
        run(&tool("curl"), options, BOUND).success().stdout
    };
    assert_eq!(status("http", "/metrics", ""), "200");
    assert_eq!(status("http", "/page.json", &password), "403");
    assert_eq!(status("https", "/page.json", ""), "401");
    assert_eq!(status("https", "/page.json", &password), "200");
    cluster.ctl_line("credentials revoke ann").success();
    assert_eq!(status("https", "/page.json", &password), "401");
}

#[test]
fn top_sorts_by_a_key() {
    let mut cluster = single();
    ["alpha", "omega"].iter().for_each(|name| cluster.create_volume(name, "1MiB"));
    assert_refused(&cluster.ctl(&["top"]), USAGE, "torusctl iostat");
    let _server = cluster.serve("omega");
    let socket = cluster.folder().join("terminal").display().to_string();
    let tmux = |words: &[&str]| {
        run(&tool("tmux"), [&["-f/dev/null", "-S", &socket], words].concat(), BOUND)
    };
    let top = format!(
        "timeout --foreground 200 {} -C {} top",
        binary("torusctl").display(),
        cluster.members()
    );
    tmux(&["new-session", "-d", &top]).success();
    for (first, second, key) in [("omega", "alpha", "n"), ("alpha", "omega", "q")] {
        wait_until(&format!("{first} is first"), BOUND, || match tmux(&["capture-pane", "-p"]) {
            screen if screen.stdout.split_once(first).is_some_and(|it| it.1.contains(second)) => {
                Ok(())
            }
            screen => Err(screen),
        });
        tmux(&["send-keys", key]).success();
    }
    wait_until("it has ended", BOUND, || {
        (tmux(&["has-session"]).code > 0).then_some(()).ok_or("it runs")
    });
}
