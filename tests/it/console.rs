//! What the daemons do for the console: links that log in, and its history. `make test-console` uses it in a browser.

use std::time::Duration;

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, PAGE, run, tool, wait_until};

use crate::failed_store::wait_for_answer;
use crate::monitoring::{http_port, single};
use crate::refused::{FAILURE, assert_refused};

const BOUND: Duration = Duration::from_secs(60);

pub(crate) fn curl(port: u16, path: &str, options: &[&str]) -> String {
    let url = format!("http://127.0.0.1:{port}{path}");
    run(&tool("curl"), ["--noproxy", "*", "-s", &url].iter().chain(options), BOUND).stdout
}

/// Waits until `find` finds something in the JSON at this path.
fn wait_for<T>(port: u16, path: &str, mut find: impl FnMut(&Value) -> Option<T>) -> T {
    wait_until(path, BOUND, || {
        let text = curl(port, path, &[]);
        serde_json::from_str(&text).ok().and_then(|json| find(&json)).ok_or(text)
    })
}

#[test]
fn a_link_logs_in_once_with_the_role_of_its_user() {
    let mut cluster = single();
    let (port, folder) = (http_port(&mut cluster, 0), cluster.folder().display().to_string());
    let link = |name: &str, rights: &str| {
        cluster.ctl_line(&format!("client create {name} {rights} -o {folder}/{name}")).success();
        cluster.ctl_line(&format!("--credentials {folder}/{name} console"))
    };
    assert_refused(&link("job", "--max-size 1GiB"), FAILURE, "an operator or an admin");
    let url = link("eve", "--role viewer").success().stdout;
    let code = url.trim().strip_prefix(&format!("http://127.0.0.1:{port}/#login/")).unwrap();
    let [password, again] = [(); 2].map(|()| curl(port, "/login", &["-d", code]));
    assert!(again.contains("has been used"), "{again}");
    let user = curl(port, "/api/v1/user", &["--oauth2-bearer", &password]);
    assert!(user.contains("viewer/eve") && user.contains("list_volumes"), "{user}");
    assert!(!user.contains("create_volume"), "{user}");

    cluster.stop(0);
    cluster.restart_with(0, &["--no-http"]);
    cluster.wait_until_healthy(BOUND);
    assert_refused(&cluster.ctl(&["console"]), FAILURE, "--no-http");
}

#[test]
fn every_module_of_the_console_is_served() {
    let mut cluster = single();
    let (port, root) = (http_port(&mut cluster, 0), crate::root().join("daemon/console"));
    for folder in ["", "actions/"] {
        for entry in std::fs::read_dir(root.join(folder)).unwrap() {
            let name = format!("/{folder}{}", entry.unwrap().file_name().display());
            if name.ends_with(".js") {
                wait_for_answer(port, &name, "text/javascript");
            }
        }
    }
}

#[test]
fn the_history_and_the_start_of_a_problem_survive_a_restart_of_all_daemons() {
    let mut cluster = Cluster::start(&ClusterOptions { size: "128MiB", ..Default::default() });
    let port = http_port(&mut cluster, 0);
    cluster.create_volume("db", "8MiB");
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    let written = |charts: &Value| {
        let mut points = charts["points"].as_array()?.iter();
        points.find(|it| it["latency_micros"][1].is_number()).map(|it| it["at_ms"].clone())
    };
    // The first look of a leader only notes the counters.
    let at_ms = wait_for(port, "/charts/day/page.json", |charts| {
        client.write(0, &[1; PAGE]).unwrap();
        written(charts)
    });
    drop(client);
    server.stop();

    cluster.kill9(2);
    let since = |page: &Value| {
        let down = page["problems"].as_array()?.iter().find(|it| it["code"] == "peer-down")?;
        down["since_ms"].as_u64().filter(|_| down["volumes"][0] == "db")
    };
    let since_ms = wait_for(port, "/page.json", since);
    [0, 1].into_iter().for_each(|index| cluster.kill9(index));
    [0, 1].into_iter().for_each(|index| cluster.restart(index));
    let port = http_port(&mut cluster, 1);
    assert_eq!(wait_for(port, "/page.json", since), since_ms);
    assert_eq!(wait_for(port, "/charts/day/page.json", written), at_ms);
}
