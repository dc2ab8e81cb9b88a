//! Error lines and exit codes.
//!
//! `errors.txt` is both the script and the snapshot: the test runs each line that starts with `$`,
//! and writes the result below it. To add a case, add such a line and update the snapshot.

use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use expect_test::expect_file;
use serde_json::{Map, Value};
use torus_tests::{Cluster, Outcome, Process, binary, free_port, run, tool, wait_until};

use super::BOUND;

const SCRIPT: &str = include_str!("errors.txt");

const FILES: [(&str, &str); 7] = [
    ("empty.toml", ""),
    ("unknown.toml", "colour = 'blue'"),
    ("invalid.toml", "size = '10XB'"),
    ("broken.toml", "size = "),
    ("garbage", "This is no image, backup or certificate."),
    ("right.key", "the right passphrase"),
    ("wrong.key", "the wrong passphrase"),
];

/// What the script finds in the cluster.
const SETUP: &str = "\
volume create disk 8MiB
volume create busy 8MiB
snapshot create busy@old
volume import letters full
volume create trashed 8MiB
volume delete trashed
volume create secret 8MiB --encrypt --key-file right.key
snapshot create disk@base
snapshot create disk@kept
snapshot protect disk@kept
volume clone disk@base clone
backup store add file://$DIR/store
client create reader --volume disk:ro
client create tenant --max-size 16MiB
client create operator --role operator
client create revoked --volume disk
client revoke revoked";

#[test]
fn errors_and_exit_codes_are_as_recorded() {
    let mut shell = Shell::start();
    for line in SETUP.lines() {
        shell.run(&format!("torusctl {line}")).success();
    }
    let _server = shell.serve("busy");

    let mut transcript = String::new();
    for line in SCRIPT.lines().filter(|line| !line.starts_with(' ')) {
        transcript += &format!("{line}\n");
        if let Some(command) = line.strip_prefix("$ ") {
            transcript += &shell.record(command);
        }
    }
    expect_file!["errors.txt"].assert_eq(&transcript);
}

/// Runs commands in the folder of a cluster of one daemon.
struct Shell {
    cluster: Cluster,
    /// The placeholders of the script, and what they stand for.
    variables: [(&'static str, String); 3],
}

impl Shell {
    fn start() -> Self {
        let mut cluster = Cluster::bare("128MiB");
        cluster.add_daemon_on(1, &["--no-http"]);
        let folder = cluster.folder().canonicalize().unwrap();
        for (name, content) in FILES {
            fs::write(folder.join(name), content).unwrap();
            // Secrets are refused if others can read them, which would depend on the umask.
            fs::set_permissions(folder.join(name), Permissions::from_mode(0o600)).unwrap();
        }
        fs::write(folder.join("letters"), "a".repeat(64 << 10)).unwrap();
        fs::create_dir(folder.join("store")).unwrap();
        let variables = [
            ("$DIR", folder.display().to_string()),
            ("$PEER", cluster.address(0)),
            ("$UNUSED", format!("127.0.0.1:{}", free_port())),
        ];
        let shell = Self { cluster, variables };
        shell.run("torusctl init --replication 1").success();
        shell.wait_for("torusctl wait --healthy", "healthy");
        shell
    }

    /// Keeps a volume in use.
    fn serve(&mut self, volume: &str) -> Process {
        let credentials = self.expand("$DIR/operator.pem");
        let listen = format!("127.0.0.1:{}", free_port());
        let arguments = ["--credentials", &credentials, "nbdserve", "--listen", &listen, volume];
        let server = self.cluster.torusblk(&arguments);
        self.wait_for("torusctl volume list --in-use", volume);
        server
    }

    fn wait_for(&self, command: &str, part: &str) {
        wait_until(&format!("{command} prints {part}"), BOUND, || match self.run(command) {
            outcome if outcome.code == 0 && outcome.stdout.contains(part) => Ok(()),
            outcome => Err(outcome),
        });
    }

    fn expand(&self, word: &str) -> String {
        self.variables.iter().fold(word.to_owned(), |word, (name, value)| word.replace(name, value))
    }

    /// Runs a command without the variables, the configuration and the credentials of this
    /// machine, or of other tests: errors mention them.
    fn run(&self, command: &str) -> Outcome {
        const ENVIRONMENT: &str = "-i -C $DIR XDG_CONFIG_HOME=$DIR/config TORUS_CLUSTER=$PEER \
            TORUS_JOURNAL=$DIR/journal TORUS_CONFIG=empty.toml TORUS_PEER_ADDRESS=$UNUSED \
            TORUS_NO_HTTP=true TORUS_SIZE=64MiB";
        let expand = |word| OsString::from(self.expand(word));
        let mut words = command.split(' ');
        let mut arguments: Vec<_> = ENVIRONMENT.split(' ').map(expand).collect();
        arguments.push(binary(words.next().unwrap()).into());
        arguments.extend(words.map(expand));
        run(&tool("env"), arguments, BOUND)
    }

    /// The exit code and the error line of a command, and the other fields of its JSON error.
    fn record(&self, command: &str) -> String {
        let outcome = self.run(command);
        assert_ne!(outcome.code, 0, "{command} did not fail: {outcome}");
        // Log lines and warnings may come before it.
        let line = outcome.stderr.lines().last().unwrap_or_default();
        let mut record = format!("  exit code {}\n  {}\n", outcome.code, self.mask(line));
        if let Some(arguments) = command.strip_prefix("torusctl") {
            let json = self.run(&format!("torusctl --json{arguments}"));
            assert_eq!(json.code, outcome.code, "{command} with --json: {json}");
            let error = json.stderr.lines().last().unwrap_or_default();
            let mut fields: Map<String, Value> = serde_json::from_str(error)
                .unwrap_or_else(|_| panic!("{command} printed no JSON error: {json}"));
            assert!(fields.remove("error").is_some_and(|text| text.is_string()), "{json}");
            record += &format!("  --json: {}\n", self.mask(&Value::from(fields).to_string()));
        }
        record
    }

    /// Replaces what differs from run to run by placeholders.
    fn mask(&self, line: &str) -> String {
        let variables = self.variables.iter();
        let line = variables.fold(line.to_owned(), |line, (name, value)| line.replace(value, name));
        let line = mask_after(&line, "torusblk on ", "HOST", |next| next != ',');
        let line = mask_after(&line, "process ", "PID", |next| next.is_ascii_digit());
        mask_after(&line, ".torusctl-", "RANDOM", |next| next.is_ascii_alphanumeric())
    }
}

/// Replaces the characters that follow each `prefix`, as long as they are `is_part`.
fn mask_after(line: &str, prefix: &str, placeholder: &str, is_part: fn(char) -> bool) -> String {
    let mut pieces = line.split(prefix);
    let mut masked = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let rest = piece.trim_start_matches(is_part);
        let placeholder = if rest == piece { "" } else { placeholder };
        masked += &format!("{prefix}{placeholder}{rest}");
    }
    masked
}
