//! Runs the commands that print JSON, on clusters with enough content to fill their lists.

use std::fs::{self, File};
use std::io::Read;

use serde_json::{Map, Value};
use torus_tests::{Cluster, Outcome, PAGE, binary, free_port, run, tool, wait_until};

use super::{Answers, commands};
use crate::frozen::BOUND;
use crate::notify::Webhook;

/// Each has clusters of its own, so they can run at the same time.
pub(super) const ALL: [fn(&Answers); 7] =
    [volumes, history, backups, mirrors, peers, membership, users_and_recovery];

fn volumes(answers: &Answers) {
    let mut site = Site::start(answers);
    site.script(
        "volume import $DIR/image disk
         volume create secret 8MiB --encrypt --key-file $DIR/key
         volume set-key secret --key-file $DIR/key --new-key-file $DIR/key
         volume set disk --iops 1000 --bandwidth 100MiB --burst 10s --label team=web
         volume set disk --cold-after 1h
         volume resize disk 8MiB
         snapshot create disk@one
         snapshot create disk@two
         snapshot protect disk@one
         volume clone disk@one copy
         snapshot list
         snapshot list disk
         volume export disk@one $DIR/export
         ring explain disk 0
         ring explain disk 6MiB
         volume flatten copy
         volume flatten secret
         volume rename copy old
         snapshot unprotect disk@one
         snapshot restore disk@one
         snapshot delete disk@two
         volume delete old",
    );
    site.record_as("torusctl volume list --deleted", "volume list --deleted");
    site.script(
        "volume undelete old
         volume delete old
         volume purge old
         volume create scratch 8MiB
         volume create parent 8MiB
         snapshot create parent@base
         volume clone parent@base heir
         volume delete parent --when-unused
         volume delete scratch --now
         volume create trashed 8MiB
         volume delete trashed
         volume clone disk@one child
         snapshot delete disk@one --when-unused
         snapshot create disk@three",
    );
    site.record_as("With --dry-run", "volume delete disk --dry-run");
    site.record_as("With nothing to do", "volume delete absent --if-exists");
    let mut several = site.json("volume set disk child --label tier=gold");
    // Each result has the fields of its command.
    for result in several["results"].as_array_mut().unwrap() {
        answers.add("torusctl volume set", result);
        *result = Map::new().into();
    }
    answers.add("Several names", &several);

    let server = site.cluster.serve("disk");
    server.connect().unwrap().write_through(0, &[1; PAGE]).unwrap();
    site.script(
        "volume list
         iostat disk
         network
         space
         peer blocks 1
         peer blocks 1 --with-places
         metadata dump",
    );
    site.record_when("volume info disk", |info| info["space"].is_object());
    site.watch();
    site.record("volume evict disk");
    site.record("volume info disk");
    site.record("volume forget-client disk");
    site.record("volume repair disk");
    site.record("volume acknowledge-loss disk");
}

fn history(answers: &Answers) {
    let mut site = Site::start(answers);
    site.script(
        "cluster set history 1h
         volume create disk 8MiB",
    );
    let server = site.cluster.serve("disk");
    server.connect().unwrap().write_through(0, &[1; PAGE]).unwrap();
    server.stop();
    crate::history::next_second();
    site.script("volume history disk");
    site.record_as("torusctl volume clone --as-of", "volume clone disk then --as-of now");
    site.record_as("torusctl snapshot create --as-of", "snapshot create disk@kept --as-of now");
    site.script("volume bisect disk --good true");
    site.script("volume rewind disk --to now");
}

fn backups(answers: &Answers) {
    let site = Site::start(answers);
    site.script(
        "volume import $DIR/image disk
         backup store add file://$DIR/store
         backup store set store --rate 100MiB
         backup store list
         backup create disk --full
         backup list
         backup verify
         backup restore disk --as restored --wait
         backup create disk
         backup offline list $DIR/store
         backup offline verify $DIR/store
         backup offline export $DIR/store disk $DIR/exported
         backup offline prune $DIR/store --keep daily:1 --dry-run
         backup create restored
         backup offline delete $DIR/store restored@*
         backup prune disk --keep daily:1
         backup delete disk@*
         backup wait
         backup default --label team --snapshots daily:7 --at 02:30 --time-zone UTC
         volume set disk --snapshots hourly:24 --backups daily:7",
    );
    let has_target = |backups: &Value| backups["volumes"][0].is_object();
    site.record_when("backup status", has_target);
    site.record_when("volume info disk", |info| {
        has_target(&info["backups"]) && info["space"].is_object()
    });
    site.record_when("status", |status| has_target(&status["backups"]));

    site.json("volume set disk --backups off");
    site.json("backup wait");

    // At this rate, the job stays in the list.
    site.json("volume import $DIR/image slow");
    site.json("backup store set store --rate 64KiB");
    site.json("backup create slow --no-wait");
    site.record_when("backup status", |status| status["jobs"][0].is_object());
    site.record("backup cancel slow");
    site.record("backup store remove store");
    let hook = Webhook::start();
    site.record(&format!("notify add chat --webhook {}", hook.url));
    site.script("notify test chat\nnotify list\nnotify remove chat");
}

fn mirrors(answers: &Answers) {
    let first = Site::start(answers);
    let second = Site::start(answers);
    let add_store = first.expand("backup store add file://$DIR/store");
    // The mirror would open an empty volume for its first snapshot, and `demote` refuses an open one.
    first.json("volume import $DIR/image disk");
    first.json(&add_store);
    second.json(&add_store);
    first.record("mirror add disk --every 10s");
    first.record("mirror list");
    second.record("mirror follow disk");
    first.record("mirror demote disk");
    second.record("mirror promote disk");
    second.record("mirror remove disk");
}

fn peers(answers: &Answers) {
    let port = free_port();
    let mut site = Site::with(answers, &["--http-address", &format!("127.0.0.1:{port}")]);
    site.cluster.add_daemon_on(1, &["--no-http", "--class", "ssd"]);
    site.cluster.wait_for_peers(2);
    site.script(
        "volume import $DIR/image disk
         ring plan --add 2
         peer add 2
         ring set-weight 2=100MiB
         ring set-replication 2
         ring balance
         ring get
         wait --healthy
         scrub
         console
         peer log-level 2 info
         peer workers
         cluster set copies 2
         cluster set name berlin
         cluster set heal-after 20m
         cluster set rebuild-rate 100MiB
         cluster set min-rebuild-rate 10MiB
         cluster set slow-peers wait
         cluster set balance on
         cluster set compress on
         cluster set class any
         cluster set cold-class off
         cluster set cold-code off
         cluster set home none
         cluster set cold-after 3d
         cluster lend-reserve
         cluster lend-reserve --for 0s
         cluster maintenance on
         cluster get",
    );
    site.record_as("torusctl scrub --status", "scrub --status");
    // Maintenance is a problem, so there is one to show.
    let has_problem = |answer: &Value| answer["problems"][0].is_object();
    let have_reported =
        |answer: &Value| (0..2).all(|index| answer["peers"][index]["blocks_moved"].is_number());
    site.record_when("health", has_problem);
    site.record_when("peer list", have_reported);
    site.record_when("peer ok-to-stop 2", |answer| answer["reasons"][0].is_string());
    site.record_when("events", |answer| answer["events"][0].is_object());
    let url = format!("http://127.0.0.1:{port}/page.json");
    let mut page = wait_until("the page shows everything", BOUND, || {
        let outcome = run(&tool("curl"), ["--silent", "--noproxy", "*", &url], BOUND);
        let is_complete = |page: &Value| {
            let has_scrubs = page["scrubs"].as_object().is_some_and(|all| !all.is_empty());
            let has_lists = page["volumes"][0].is_object() && page["events"][0].is_object();
            have_reported(page) && has_scrubs && has_lists
        };
        serde_json::from_str(&outcome.stdout).ok().filter(is_complete).ok_or(outcome)
    });
    drop_new_fields(&mut page);
    answers.add("Web page (/page.json, not a stable interface)", &page);
    site.script(
        "cluster maintenance off
         member list
         member status",
    );
}

fn membership(answers: &Answers) {
    let mut site = Site::start(answers);
    for _ in 0..3 {
        site.cluster.add_daemon_on(1, &["--no-http", "--class", "ssd"]);
    }
    site.cluster.wait_for_peers(4);
    site.script(
        "member voters 3
         member remove 4
         peer add 2
         peer clear-faults 2
         peer promote 2
         member transfer-leader 2
         peer replace 2 3",
    );
    site.record_as("With --dry-run, for changes of the cluster", "peer drain 3 --dry-run");
    site.script(
        "peer drain 3
         peer remove 3",
    );
}

fn users_and_recovery(answers: &Answers) {
    let mut site = Site::start(answers);
    let heading = "torusctl init --unattended, if the cluster exists";
    site.record_as(heading, "init --replication 1 --unattended");
    fs::write(site.cluster.folder().join("password"), "a rather long password").unwrap();
    site.script("client create ann --role viewer --output $DIR/ann.pem");
    for noun in ["client", "credentials"] {
        site.script("login --ttl 1h");
        let logins = site.json(&format!("{noun} logins"));
        site.script(&format!(
            "{noun} logins
             {noun} revoke-login {}
             {noun} password ann --password-file $DIR/password",
            logins["logins"][0]["id"].as_str().unwrap()
        ));
    }
    site.script(
        "version
         completion bash
         login
         volume create disk 8MiB
         client create web --volume disk:ro --output $DIR/web.pem
         credentials create db --volume disk --output $DIR/db.pem
         client list
         credentials list
         client revoke web
         credentials revoke db
         client recover --data-dir $DIR/torusd-1
         credentials recover --data-dir $DIR/torusd-1
         audit
         metadata forget-lost
         metadata backup $DIR/metadata",
    );
    let token = site.record("token create");
    site.record("token list");
    site.record("host ticket");
    site.record("host list");
    site.record(&format!("token revoke {}", token["id"].as_str().unwrap()));

    site.cluster.stop(0);
    site.record("recover --data-dir $DIR/torusd-1 --yes");
    fs::remove_dir_all(site.expand("$DIR/torusd-1/metadata")).unwrap();
    site.cluster.restart_with(0, &["--no-http"]);
    site.record("metadata restore $DIR/metadata");
    site.cluster.wait_for_peers(1);
    site.script(
        "client review
         credentials review
         authority replace
         authority finish --force --timeout 1s",
    );
}

/// A cluster whose answers are recorded. `$DIR` in a command is its folder.
struct Site<'a> {
    cluster: Cluster,
    answers: &'a Answers,
}

impl<'a> Site<'a> {
    fn start(answers: &'a Answers) -> Self {
        Self::with(answers, &["--no-http"])
    }

    /// A cluster of one daemon, which gets these arguments.
    fn with(answers: &'a Answers, arguments: &[&str]) -> Self {
        let mut cluster = Cluster::bare("256MiB");
        // The kernel knows no class on some file systems.
        cluster.add_daemon_on(1, &[arguments, &["--class", "ssd"]].concat());
        fs::write(cluster.folder().join("image"), image()).unwrap();
        fs::write(cluster.folder().join("key"), "a long passphrase").unwrap();
        fs::create_dir(cluster.folder().join("store")).unwrap();
        let site = Self { cluster, answers };
        site.record("init --replication 1");
        site.cluster.wait_for_peers(1);
        site
    }

    fn expand(&self, text: &str) -> String {
        text.replace("$DIR", &self.cluster.folder().to_string_lossy())
    }

    /// Asks only the first daemon, as others may have been removed.
    fn run(&self, line: &str) -> Outcome {
        let line = format!("-C {} --json {line}", self.cluster.address(0));
        run(&binary("torusctl"), line.split(' ').map(|word| self.expand(word)), BOUND)
    }

    /// The answer to a command, which must succeed. It is not recorded.
    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let outcome = self.run(line);
        assert_eq!(outcome.code, 0, "{line}: {outcome}");
        serde_json::from_str(&outcome.stdout).unwrap_or_else(|_| panic!("{line}: {outcome}"))
    }

    #[track_caller]
    fn script(&self, lines: &str) {
        for line in lines.lines() {
            self.record(line.trim_start());
        }
    }

    #[track_caller]
    fn record(&self, line: &str) -> Value {
        self.record_as(command_of(line), line)
    }

    #[track_caller]
    fn record_as(&self, heading: &str, line: &str) -> Value {
        let answer = self.json(line);
        self.answers.add(heading, &answer);
        answer
    }

    /// Repeats a query until its answer is complete, whatever its exit code, and records that one.
    #[track_caller]
    fn record_when(&self, line: &str, is_complete: impl Fn(&Value) -> bool) {
        let answer = wait_until(&format!("the answer to {line} is complete"), BOUND, || {
            let outcome = self.run(line);
            serde_json::from_str(&outcome.stdout).ok().filter(&is_complete).ok_or(outcome)
        });
        self.answers.add(command_of(line), &answer);
    }

    /// Records the lines with which `watch` lists what exists.
    fn watch(&mut self) {
        let watch = self.cluster.ctl_begin(&["--json", "watch"]);
        let lines = wait_until("the watch has listed everything", BOUND, || {
            let log = watch.log();
            let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            let lines: Vec<_> = lines.collect();
            let is_listed = lines.iter().any(|line| line["progress"].is_number());
            if is_listed { Ok(lines) } else { Err(log) }
        });
        // Changes may come in between, such as a checkpoint.
        let is_listed = |line: &&Value| line["action"] == "is" || line["progress"].is_number();
        for line in lines.iter().filter(is_listed) {
            self.answers.add("torusctl watch", line);
        }
    }
}

/// The command that a line runs, like `torusctl volume create`.
fn command_of(line: &str) -> &'static str {
    let line = format!("torusctl {line} ");
    let command = commands().find(|command| line.starts_with(&format!("{command} ")));
    command.unwrap_or_else(|| panic!("{line} is no command with --json"))
}

/// 4 MiB that cannot be compressed.
fn image() -> Vec<u8> {
    let mut bytes = Vec::new();
    File::open("/dev/urandom").unwrap().take(4 << 20).read_to_end(&mut bytes).unwrap();
    bytes
}

/// What the page has gained since version 0.2.0 is only for the scripts of the console.
fn drop_new_fields(page: &mut Value) {
    let remove = |object: &mut Value, names: &str| {
        object.as_object_mut().unwrap().retain(|name, _| !names.split(' ').any(|it| it == name));
    };
    remove(page, "daemon settings codes defaults redundancy paths maintenance transfers mirrors");
    remove(&mut page["summary"], "balanced blocks_to_move");
    for (list, names) in [
        ("problems", "subject since_ms hosts volumes"),
        ("volumes", "id reason snapshots protected parent mirror overdue"),
    ] {
        page[list].as_array_mut().unwrap().iter_mut().for_each(|it| remove(it, names));
    }
}
