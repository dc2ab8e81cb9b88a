//! Data directories written by earlier versions can be opened, and have everything that was put into them.
//!
//! `tests/golden/make` and `make-coded` write the archives.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use torus_tests::{Outcome, Process, binary, run, tool, wait_until};

/// Each archive in `tests/golden`, with its newest part. It has all parts before that one too.
const ARCHIVES: &[(&str, Part)] = &[
    ("0.1.0", Part::Snapshots),
    ("level-5", Part::Trash),
    ("level-6", Part::Limits),
    ("level-7", Part::Backups),
    ("shared-slots", Part::SharedSlots),
    ("level-8", Part::Heir),
    ("level-9", Part::Heir),
    ("owners", Part::Owners),
    ("compacted", Part::Compacted),
    ("defaults", Part::Defaults),
    ("compressed", Part::Compressed),
    ("classes", Part::Classes),
    ("receivers", Part::Receivers),
    ("level-10", Part::Receivers),
    ("0.2.0", Part::Job),
    ("states", Part::States),
    ("homes", Part::Homes),
    ("intent-log", Part::Homes),
    ("history", Part::History),
    ("0.3.0", Part::History),
    ("level-11", Part::History),
    ("sacrifices", Part::Sacrifices),
    ("faults", Part::Faults),
    ("ledger", Part::Ledger),
    ("holds", Part::Holds),
    ("names", Part::Names),
];

/// Each archive in `tests/golden/coded`.
const CODED_ARCHIVES: &[(&str, Access)] = &[
    ("level-9", Access::Insecure),
    ("0.2.0", Access::Credentials),
    ("balanced", Access::Credentials),
    ("0.3.0", Access::Credentials),
];

/// What `tests/golden/make` puts into an archive, in the order in which it has learnt to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Snapshots,
    Trash,
    Limits,
    Backups,
    SharedSlots,
    Heir,
    Owners,
    Compacted,
    Defaults,
    Compressed,
    Classes,
    Receivers,
    Users,
    Job,
    States,
    Homes,
    History,
    Sacrifices,
    Faults,
    Ledger,
    Holds,
    Names,
}

type Check = fn(&Archive);

/// Each check fails if a volume, a label or a setting of its part is missing.
const CHECKS: &[(Part, Check)] = &[
    (Part::Snapshots, check_snapshots),
    (Part::Trash, check_trash),
    (Part::Limits, check_limits),
    (Part::Backups, check_backups),
    (Part::SharedSlots, check_shared_slots),
    (Part::Heir, check_heir),
    (Part::Owners, check_owners),
    (Part::Compacted, check_compacted),
    (Part::Defaults, check_defaults),
    (Part::Compressed, check_compressed),
    (Part::Classes, check_classes),
    (Part::Receivers, check_receivers),
    (Part::Users, check_users),
    (Part::Job, check_job),
    (Part::States, check_states),
    (Part::Homes, check_homes),
    (Part::History, check_history),
    (Part::Sacrifices, check_sacrifices),
    (Part::Faults, check_faults),
    (Part::Ledger, check_ledger),
    (Part::Holds, check_holds),
    (Part::Names, check_names),
];

const BOUND: Duration = Duration::from_secs(40);
/// The address of the daemon in the archives, which it must have again. No other test uses it.
const ADDRESS: &str = "127.0.0.77:11999";
const HTTP_ADDRESS: &str = "127.0.0.77:11998";

#[test]
fn every_archive_is_in_a_table() {
    let files = |folder: &str| -> BTreeSet<String> {
        let entries = fs::read_dir(golden().join(folder)).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter_map(|name| name.strip_suffix(".tar.gz").map(str::to_owned)).collect()
    };
    let plain: BTreeSet<_> = ARCHIVES.iter().map(|(name, _)| (*name).to_owned()).collect();
    let coded: BTreeSet<_> = CODED_ARCHIVES.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(files("."), plain);
    assert_eq!(files("coded"), coded);
}

#[test]
fn data_of_earlier_versions_can_be_opened_and_served() {
    for &(name, newest) in ARCHIVES {
        let access = if newest >= Part::Users { Access::Credentials } else { Access::Insecure };
        let archive = Archive::unpack(name, access, ADDRESS);
        let mut daemon = archive.start("data", ADDRESS, &["--http-address", HTTP_ADDRESS]);
        wait_until(&format!("{name} is opened"), BOUND, || {
            assert!(daemon.ended().is_none(), "{name}: {}", daemon.log());
            let health = archive.ctl("health");
            if health.code == 0 { Ok(()) } else { Err(health) }
        });
        archive.says("--json status", ADDRESS);
        for (part, check) in CHECKS.iter().filter(|(part, _)| *part <= newest) {
            println!("{name}: {part:?}");
            check(&archive);
        }
        archive.ctl("volume create-block new 1MiB").success();
        assert_eq!(daemon.stop(BOUND), 0, "{name}: {}", daemon.log());
    }
}

#[test]
fn pieces_of_earlier_versions_can_be_read_and_decoded() {
    let address = |number: &str| format!("127.0.0.8{number}:11999");
    for &(name, access) in CODED_ARCHIVES {
        let archive = Archive::unpack(&format!("coded/{name}"), access, &address("1"));
        // Without the sixth daemon, parity is needed.
        let daemons = ["1", "2", "3", "4", "5"]
            .map(|number| archive.start(number, &address(number), &["--no-http"]));
        for (volume, code) in [("code-2-1", "2+1"), ("code-2-2", "2+2"), ("code-4-2", "4+2")] {
            wait_until(&format!("the pieces of {volume} in {name} are found"), BOUND, || {
                let places = archive.ctl(&format!("ring explain {volume} 0"));
                if places.stdout.contains(&format!(" of {code}")) { Ok(()) } else { Err(places) }
            });
            archive.holds(volume, &lines(volume, WHOLE));
        }
        for mut daemon in daemons {
            assert_eq!(daemon.stop(BOUND), 0, "{name}: {}", daemon.log());
        }
    }
}

/// The size of most volumes.
const WHOLE: usize = 512 << 10;
const PAGE: usize = 4096;

fn lines(text: &str, size: usize) -> String {
    format!("{text}\n").chars().cycle().take(size).collect()
}

fn check_snapshots(archive: &Archive) {
    archive.holds("disk@first", &lines("first", WHOLE));
    archive.holds("disk", &lines("second", WHOLE));
    archive.holds("copy", &lines("first", WHOLE));
    assert_eq!(archive.volume("copy")["parent"], "disk@first");
}

fn check_trash(archive: &Archive) {
    assert_eq!(archive.volume("disk")["snapshots"][0]["protected"], true);
    archive.ctl("volume undelete other").success();
    archive.holds("other", &lines("second", WHOLE));
}

fn check_limits(archive: &Archive) {
    let copy = archive.volume("copy");
    assert_eq!(copy["limits"]["iops"], 2000);
    assert_eq!(copy["labels"], json!({"team": "web"}));
}

/// The store has two backups of the encrypted volume `sealed`. The file `key` opens both.
fn check_backups(archive: &Archive) {
    let (key, url) = (archive.path("key"), format!("file://{}", archive.path("store")));
    archive.says("backup status", "yearly:2");
    archive.says("backup status", "sealed");
    archive.ctl(&format!("backup store add {url} --name moved --passphrase-file {key}")).success();
    archive.ctl("backup verify --store moved").success();
    archive.ctl("backup restore sealed --store moved --as again").success();
    let expected = lines("second", PAGE) + &lines("first", 4 * PAGE)[PAGE..];
    for volume in ["sealed", "restored", "again"] {
        archive.holds(&format!("{volume} --key-file {key}"), &expected);
    }
    let offline =
        format!("backup offline export {url} sealed - --passphrase-file {key} --key-file {key}");
    assert!(archive.ctl(&offline).success().stdout == expected, "the backup has something else");
}

/// So many short blocks have made the daemon pack all that it had, also the INodes of the other volumes.
fn check_shared_slots(archive: &Archive) {
    let volumes = archive.volumes();
    for number in 1..=64 {
        let name = format!("small{number}");
        assert!(volumes.iter().any(|volume| volume["name"] == name), "there is no {name}");
    }
    for volume in ["small1", "small64"] {
        archive.holds(volume, &lines("first", PAGE));
    }
}

/// `source` was deleted, and is kept for its clone.
fn check_heir(archive: &Archive) {
    archive.holds("heir", &lines("second", WHOLE));
    archive.ctl("volume undelete source").success();
}

fn check_owners(archive: &Archive) {
    archive.says("--json snapshot list sealed", "\"backups to store\"");
}

/// The snapshot needs a forwarding.
fn check_compacted(archive: &Archive) {
    archive.holds("aged@half", &(lines("second", PAGE) + &lines("first", PAGE)).repeat(256));
}

fn check_defaults(archive: &Archive) {
    assert_eq!(archive.volume("sealed")["labels"], json!({"audited": "yes"}));
    archive.says("backup status", "yearly:3 at 02:30 Europe/Berlin (default)");
    archive.says("backup store list", "append-only");
}

fn check_compressed(archive: &Archive) {
    archive.says("--json cluster get", "\"compress\": true");
    archive.says("volume info packed", "Compression ratio");
    archive.holds("packed", &(lines("second", WHOLE) + &lines("first", WHOLE)));
}

fn check_classes(archive: &Archive) {
    archive.says("ring explain tiered 0", "is cold and should have 1 copy on the class golden");
    archive.holds("tiered", &lines("first", WHOLE));
}

fn check_receivers(archive: &Archive) {
    let test = archive.ctl("notify test pager");
    assert!(test.stderr.contains("/etc/torus/notify/golden"), "{test}");
}

/// Both users were allowed to read `disk`.
fn check_users(archive: &Archive) {
    let read = archive.ctl_as("reader", "volume export disk@first -").success();
    assert!(read.stdout == lines("first", WHOLE), "the reader gets something else");
    for (user, command, error) in [
        ("reader", "volume export copy -", "there is no volume"),
        ("revoked", "volume list", "were revoked"),
    ] {
        let refusal = archive.ctl_as(user, command);
        assert!(refusal.code != 0 && refusal.stderr.contains(error), "{refusal}");
    }
}

/// A request to the API has created `ordered`. The files `token` and `job` have its token and its ID.
fn check_job(archive: &Archive) {
    let (token, id) = (archive.read("token"), archive.read("job"));
    let url = format!("http://{HTTP_ADDRESS}/api/v1/jobs/{id}");
    let arguments = ["-fsS", "--noproxy", "*", "--oauth2-bearer", token.as_str(), url.as_str()];
    let answer = run(&tool("curl"), arguments, BOUND).success();
    let job: Value = serde_json::from_str(&answer.stdout).unwrap();
    assert_eq!(job["state"], "succeeded", "{job}");
    assert_eq!(job["result"]["id"], archive.volume("ordered")["id"], "{job}");
}

/// A new census would find the loss again, but not that it was acknowledged.
fn check_sacrifices(archive: &Archive) {
    let repair = archive.ctl("volume repair rotten");
    assert!(repair.stdout.contains("a removed disk (127.0.0.78:11999)"), "{repair}");
    archive.says("--json cluster get", "\"reserve_lent_until_ms\": 1");
}

fn check_faults(archive: &Archive) {
    archive.says("--json volume info deserted", "\"cause\": \"evicted\"");
    // The daemon may already have forgotten them, as the archive is older than they are kept.
    archive.says("events", "damage-found");
}

fn check_ledger(archive: &Archive) {
    archive.says("client list guest", "(fixed)");
    archive.says("client review", "No credentials are unconfirmed");
    let (token, url) = (archive.read("ended-token"), format!("http://{HTTP_ADDRESS}/api/v1/user"));
    let answer =
        run(&tool("curl"), ["--noproxy", "*", "-s", "--oauth2-bearer", token.trim(), &url], BOUND);
    assert!(answer.stdout.contains("wrong or expired"), "{answer}");
}

fn check_holds(archive: &Archive) {
    archive.holds("held@kept", &lines("first", WHOLE));
    archive.says("--json volume info journal", "\"history_min_ms\": 3600000");
}

/// `check_backups` has found the backups of `sealed` by this object.
fn check_names(archive: &Archive) {
    let mut index = fs::read_dir(archive.path("store/index")).unwrap().flatten();
    assert!(index.any(|entry| entry.file_name().to_string_lossy().starts_with("names-")));
}

fn check_states(archive: &Archive) {
    archive.says("status", "Cluster   golden");
    archive.says("--json notify list", "ntfy");
    archive.says("--json volume info rotten", "\"acknowledged\": true");
}

fn check_homes(archive: &Archive) {
    archive.says("cluster get", "follow");
    archive.says("volume info local", "127.0.0.77; follows its client");
    wait_until("the lock of the killed client has expired", BOUND, || {
        let info = archive.ctl("volume info local");
        if info.stdout.contains("nobody") { Ok(()) } else { Err(info) }
    });
    archive.holds("local", &lines("first", WHOLE));
}

fn check_history(archive: &Archive) {
    archive.holds("journal", &lines("first", WHOLE));
    // The two writes may be in one step or in two.
    let history = archive.ctl("--json volume history journal").success();
    let history: Value = serde_json::from_str(&history.stdout).unwrap();
    let steps = history["steps"].as_array().unwrap().iter();
    let written: u64 = steps.map(|step| step["written"].as_u64().unwrap()).sum();
    assert_eq!(written, 2 * WHOLE as u64, "{history}");
    archive.ctl(&format!("volume clone journal then --as-of {}", archive.read("as-of"))).success();
    archive.holds("then", &lines("second", WHOLE));
    archive.holds(&format!("journal{}", archive.read("as-of").trim()), &lines("second", WHOLE));
}

fn golden() -> PathBuf {
    crate::root().join("tests/golden")
}

#[derive(Clone, Copy)]
enum Access {
    Insecure,
    /// The archive has an authority, the credentials `admin.pem`, and its time in the file `made`.
    Credentials,
}

/// An archive that is unpacked.
struct Archive {
    folder: TempDir,
    access: Access,
    cluster: String,
}

impl Archive {
    fn unpack(name: &str, access: Access, cluster: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let file = golden().join(format!("{name}.tar.gz"));
        let (from, to) = (file.to_str().unwrap(), folder.path().to_str().unwrap());
        run(&tool("tar"), ["-xzf", from, "-C", to], BOUND).success();
        Self { folder, access, cluster: cluster.to_owned() }
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap().trim_end().to_owned()
    }

    /// The arguments of `env` that start one of our programs. Credentials, tokens and jobs expire, so with those the
    /// clock starts at the time of the archive. The `README` of `libfaketime` describes the variables.
    fn program(&self, name: &str) -> Vec<String> {
        let program = binary(name).display().to_string();
        match self.access {
            Access::Insecure => vec![program, "--insecure".to_owned()],
            Access::Credentials => vec![
                "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1".to_owned(),
                format!("FAKETIME=@{}", self.read("made")),
                "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
                "NO_FAKE_STAT=1".to_owned(),
                "TZ=UTC".to_owned(),
                program,
            ],
        }
    }

    fn start(&self, data: &str, address: &str, options: &[&str]) -> Process {
        let mut command = Command::new(tool("env"));
        command.args(self.program("torusd")).arg("--data-dir").arg(self.path(data));
        command.args(["--size", "32MiB", "--peer-address", address]).args(options);
        Process::start("torusd", &mut command, &self.folder.path().join(format!("{data}.log")))
    }

    #[track_caller]
    fn ctl(&self, command: &str) -> Outcome {
        self.ctl_as("admin", command)
    }

    #[track_caller]
    fn ctl_as(&self, user: &str, command: &str) -> Outcome {
        let mut arguments = self.program("torusctl");
        if matches!(self.access, Access::Credentials) {
            arguments.extend(["--credentials".to_owned(), self.path(&format!("{user}.pem"))]);
        }
        arguments.extend(["-C".to_owned(), self.cluster.clone()]);
        arguments.extend(command.split(' ').map(str::to_owned));
        run(&tool("env"), arguments, BOUND)
    }

    #[track_caller]
    fn says(&self, command: &str, text: &str) {
        let outcome = self.ctl(command).success();
        assert!(outcome.stdout.contains(text), "'{command}' does not say '{text}': {outcome}");
    }

    /// `source` is a volume or a snapshot, and may be followed by options.
    #[track_caller]
    fn holds(&self, source: &str, expected: &str) {
        let found = self.ctl(&format!("volume export {source} -")).success();
        assert!(found.stdout == expected, "{source} has something else");
    }

    #[track_caller]
    fn volumes(&self) -> Vec<Value> {
        let list = self.ctl("--json volume list").success();
        let list: Value = serde_json::from_str(&list.stdout).unwrap();
        list["volumes"].as_array().unwrap().clone()
    }

    #[track_caller]
    fn volume(&self, name: &str) -> Value {
        let found = self.volumes().into_iter().find(|volume| volume["name"] == name);
        found.unwrap_or_else(|| panic!("there is no volume {name}"))
    }
}
