//! Each role gets the same answer to a change from `torusctl`, from the API, and from the leader itself.
#![expect(clippy::unwrap_used, clippy::panic, reason = "a test")]

use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use torus_client::advice::failed;
use torus_client::credentials::client_in;
use torus_client::peers::rings::{change, with_replication};
use torus_dial::Dial;
use torus_metadata::{Client, ClusterSetting, Command, Force, Queries, Ring};
use torus_tests::{Cluster, ClusterOptions, run, tool, wait_until};

const BOUND: Duration = Duration::from_secs(60);

/// One change in three languages, and the answers for an admin and for an operator. Other roles may change nothing.
struct Change {
    torusctl: &'static str,
    request: &'static str,
    command: fn(&Ring) -> Command,
    force: Force,
    /// `None`: it is not tried, as it could not be undone.
    for_admin: Option<&'static str>,
    for_operator: &'static str,
    undo: Option<&'static str>,
}

fn without(ring: &Ring, host: &str) -> Command {
    let members = ring.members.iter().filter(|member| member.zone.ends_with(host));
    Command::SetRing(change(ring, &[], &Vec::from_iter(members.map(|it| it.peer))).unwrap())
}

fn maintenance(_: &Ring) -> Command {
    Command::SetMaintenance { host: "127.0.0.2".to_owned(), until_ms: Some(u64::MAX >> 1) }
}

fn changes() -> Vec<Change> {
    let plain = |torusctl, request, command, answer| Change {
        torusctl,
        request,
        command,
        force: Force::No,
        for_admin: Some(answer),
        for_operator: answer,
        undo: None,
    };
    let forced = |change| Change { force: Force::LoseCopies, ..change };
    let undone_by = |undo, change| Change { undo: Some(undo), ..change };
    let second: fn(&Ring) -> Command = |ring| without(ring, "127.0.0.2");
    let third: fn(&Ring) -> Command = |ring| without(ring, "127.0.0.3");
    let lock = "cluster maintenance on --host 127.0.0.2";
    vec![
        plain("peer drain 127.0.0.2:all", "POST /peers/127.0.0.2/drain", second, "unsafe"),
        forced(plain(
            "peer remove 127.0.0.2:all --force",
            "DELETE /peers/127.0.0.2?force=true",
            second,
            "unsafe",
        )),
        plain("peer remove 127.0.0.3:all", "DELETE /peers/127.0.0.3", third, "unavailable"),
        forced(plain(
            "peer remove 127.0.0.3:all --force",
            "DELETE /peers/127.0.0.3?force=true",
            third,
            "unsafe",
        )),
        Change {
            force: Force::LoseData,
            for_admin: None,
            ..plain(
                "peer remove 127.0.0.3:all --force --lose-data",
                "DELETE /peers/127.0.0.3?force=true&lose_data=true",
                third,
                "forbidden",
            )
        },
        plain(lock, "PUT /peers/127.0.0.2/maintenance {}", maintenance, "unsafe"),
        undone_by(
            "cluster maintenance off",
            forced(plain(
                "cluster maintenance on --host 127.0.0.2 --force",
                r#"PUT /peers/127.0.0.2/maintenance {"force": true}"#,
                maintenance,
                "done",
            )),
        ),
        undone_by(
            "ring set-replication 3",
            plain(
                "ring set-replication 2",
                r#"PATCH /ring {"replication": 2}"#,
                |ring| Command::SetRing(with_replication(ring, 2).unwrap()),
                "done",
            ),
        ),
        undone_by(
            "cluster set balance on",
            plain(
                "cluster set balance off",
                r#"PATCH /cluster {"balance": false}"#,
                |_| Command::ChangeCluster(vec![ClusterSetting::Balance(false)]),
                "done",
            ),
        ),
    ]
}

struct User<'a> {
    cluster: &'a Cluster,
    credentials: PathBuf,
    token: String,
    api: String,
}

impl<'a> User<'a> {
    fn new(cluster: &'a Cluster, api: &str, name: &str, rights: &str) -> Self {
        let credentials = cluster.folder().join(name);
        let file = credentials.display();
        cluster.ctl_line(&format!("client create {name} {rights} -o {file}")).success();
        let login = cluster.ctl_line(&format!("--credentials {file} login --ttl 1h")).success();
        Self { cluster, credentials, token: login.stdout.trim().to_owned(), api: api.to_owned() }
    }

    fn by_torusctl(&self, change: &Change) -> String {
        let file = self.credentials.display();
        let outcome =
            self.cluster.ctl_line(&format!("--json --credentials {file} {}", change.torusctl));
        answer(outcome.code == 0, &outcome.stderr)
    }

    fn by_api(&self, change: &Change) -> String {
        let mut words = change.request.splitn(3, ' ');
        let method = words.next().unwrap();
        let url = format!("{}{}", self.api, words.next().unwrap());
        let header = format!("Authorization: Bearer {}", self.token);
        let options =
            ["--noproxy", "*", "-s", "--fail-with-body", "-H", &header, "-X", method, &url];
        let arguments = options.into_iter().chain(words.flat_map(|body| ["--json", body]));
        let outcome = run(&tool("curl"), arguments, BOUND);
        answer(outcome.code == 0, &outcome.stdout)
    }

    #[tokio::main(flavor = "current_thread")]
    async fn by_protocol(&self, change: &Change) -> String {
        let dial = Dial::with_credentials(client_in(&self.credentials).unwrap());
        let client = Client::over(dial, [self.cluster.address(0)]);
        let ring = client.ring(None).await.unwrap().unwrap();
        match client.execute_with((change.command)(&ring), change.force).await {
            Ok(_) => "done".to_owned(),
            Err(error) => failed(&error).code().to_string(),
        }
    }
}

fn answer(has_succeeded: bool, failure: &str) -> String {
    if has_succeeded {
        return "done".to_owned();
    }
    let json: Value = serde_json::from_str(failure).unwrap_or_else(|_| panic!("{failure}"));
    json["code"].as_str().unwrap_or_else(|| panic!("{failure}")).to_owned()
}

#[test]
fn each_role_gets_the_same_answer_in_all_three_ways() {
    let mut cluster = Cluster::bare("64MiB");
    (1..=3).for_each(|host| _ = cluster.add_daemon_on(host, &[]));
    cluster.form(&ClusterOptions {
        replication: 3,
        init: &["--voters", "1"],
        ..Default::default()
    });
    cluster.fill("db", 1, "d");
    cluster.fill("single", 16, "s");
    cluster.ctl_line("volume set single --replication 1 --home none").success();
    cluster.wait_until_healthy(BOUND);
    cluster.stop(2);
    cluster.wait_for_health(2);
    let api = wait_until("the log names the port", BOUND, || {
        let log = cluster.said(0);
        let host = log.split_once("url=http://").and_then(|(_, rest)| rest.split('/').next());
        host.map(|host| format!("http://{host}/api/v1")).ok_or(log.clone())
    });

    let roles = [
        ("admin", "--role admin"),
        ("operator", "--role operator"),
        ("viewer", "--role viewer"),
        ("client", "--volume db"),
    ];
    for (role, rights) in roles {
        let user = User::new(&cluster, &api, &format!("our-{role}"), rights);
        for change in changes() {
            let expected = match (role, change.for_admin) {
                ("admin", None) => continue,
                ("admin", Some(answer)) => answer,
                ("operator", _) => change.for_operator,
                _ => "forbidden",
            };
            let answers = [User::by_torusctl, User::by_api, User::by_protocol].map(|way| {
                let answer = way(&user, &change);
                if let Some(undo) = change.undo.filter(|_| answer == "done") {
                    cluster.ctl_line(undo).success();
                }
                answer
            });
            assert_eq!(answers, [expected; 3], "{role}: {}", change.torusctl);
        }
    }

    let admin = User::new(&cluster, &api, "last", "--role admin");
    let settings = cluster.ctl_json(&["cluster", "get"]);
    let request =
        r#"PATCH /cluster {"cluster_name": "new", "rebuild_rate": "1MiB", "voters_max": 2}"#;
    assert_eq!(admin.by_api(&Change { request, ..changes().remove(0) }), "usage");
    assert_eq!(cluster.ctl_json(&["cluster", "get"]), settings, "a refused patch changes nothing");
}
