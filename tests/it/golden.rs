//! Data directories written by earlier versions can be opened.
//!
//! `tests/golden/make` describes their content.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use torus_tests::{Outcome, Process, binary, run, tool, wait_until};

const BOUND: Duration = Duration::from_secs(40);
/// The address of the daemons in the archives, which they must have again. No other test uses it.
const ADDRESS: &str = "127.0.0.77:11999";

fn archives(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut archives: Vec<_> =
        files.filter(|path| path.to_string_lossy().ends_with(".gz")).collect();
    archives.sort();
    archives
}

#[track_caller]
fn ctl(arguments: &[&str]) -> Outcome {
    let all = ["--insecure", "-C", ADDRESS].iter().chain(arguments).copied();
    run(&binary("torusctl"), all, BOUND)
}

fn content(line: &str) -> Vec<u8> {
    line.bytes().cycle().take(512 << 10).collect()
}

fn check_backups(folder: &str) {
    let (key, url) = (format!("{folder}/key"), format!("file://{folder}/store"));
    let status = ctl(&["backup", "status"]).success();
    assert!(status.stdout.contains("yearly:2") && status.stdout.contains("sealed"), "{status}");
    if ctl(&["--json", "volume", "list"]).stdout.contains("\"audited\"") {
        assert!(status.stdout.contains("yearly:3 at 02:30 Europe/Berlin (default)"), "{status}");
        assert!(ctl(&["backup", "store", "list"]).stdout.contains("append-only"));
    }
    ctl(&["backup", "store", "add", &url, "--name", "moved", "--passphrase-file", &key]).success();
    ctl(&["backup", "verify", "--store", "moved"]).success();
    ctl(&["backup", "restore", "sealed", "--store", "moved", "--as", "again"]).success();
    let expected = [&content("second\n")[..4096], &content("first\n")[4096..16384]].concat();
    for volume in ["restored", "again"] {
        let found = ctl(&["volume", "export", volume, "-", "--key-file", &key]).success();
        assert!(found.stdout.as_bytes() == expected, "{volume} has something else");
    }
    let export = [
        "backup",
        "offline",
        "export",
        &url,
        "sealed",
        "-",
        "--passphrase-file",
        &key,
        "--key-file",
        &key,
    ];
    assert!(ctl(&export).success().stdout.as_bytes() == expected);
}

fn check_compacted() {
    let expected = [&content("second\n")[..4096], &content("first\n")[..4096]].concat().repeat(256);
    let found = ctl(&["volume", "export", "aged@half", "-"]).success();
    assert!(found.stdout.as_bytes() == expected, "aged@half has something else");
}

/// Checks those of the volumes in the new format that are in `list`.
fn check_level_9(archive: &str, list: &str) {
    if list.contains("\"aged\"") {
        check_compacted();
    }
    if list.contains("\"packed\"") {
        assert!(ctl(&["volume", "info", "packed"]).stdout.contains("Compression ratio"));
        assert!(ctl(&["--json", "cluster", "get"]).stdout.contains("\"compress\": true"));
        let found = ctl(&["volume", "export", "packed", "-"]).success().stdout;
        assert!(found.as_bytes() == [content("second\n"), content("first\n")].concat());
    }
    if archive.ends_with("/receivers.tar.gz") {
        assert!(ctl(&["notify", "test", "pager"]).stderr.contains("/etc/torus/notify/golden"));
    }
    if list.contains("\"tiered\"") {
        let place = ctl(&["ring", "explain", "tiered", "0"]).success().stdout;
        assert!(place.contains("is cold and should have 1 copy on the class golden"), "{place}");
        assert!(ctl(&["volume", "export", "tiered", "-"]).stdout.as_bytes() == content("first\n"));
    }
}

#[test]
fn data_of_earlier_versions_can_be_opened_and_served() {
    let archives = archives("golden");
    assert!(!archives.is_empty(), "no archive of any version");
    for archive in archives {
        let folder = tempfile::tempdir().unwrap();
        let at = folder.path().to_str().expect("a path in UTF-8");
        let from = archive.to_str().expect("a path in UTF-8");
        run(&tool("tar"), ["-xzf", from, "-C", at], BOUND).success();
        let mut command = Command::new(binary("torusd"));
        command.arg("--data-dir").arg(folder.path().join("data"));
        command.args(["--insecure", "--size", "32MiB", "--peer-address", ADDRESS]);
        let log = folder.path().join("torusd.log");
        let mut daemon = Process::start("torusd", &mut command, &log);
        wait_until(&format!("{from} is opened"), BOUND, || {
            assert!(daemon.ended().is_none(), "{from}: {}", daemon.log());
            let health = ctl(&["health"]);
            if health.code == 0 { Ok(()) } else { Err(health) }
        });
        let list = ctl(&["--json", "volume", "list"]).success().stdout;
        for name in ["\"disk\"", "\"copy\"", "\"first\""] {
            assert!(list.contains(name), "{from}: {list}");
        }
        let status = ctl(&["--json", "status"]).success();
        assert!(status.stdout.contains(ADDRESS), "{from}: {status}");
        for (source, line) in [("disk@first", "first\n"), ("disk", "second\n"), ("copy", "first\n")]
        {
            let out = folder.path().join("out");
            ctl(&["volume", "export", "--force", source, out.to_str().unwrap()]).success();
            let found = fs::read(&out).unwrap();
            assert!(found[..512 << 10] == content(line), "{from}: {source} has something else");
        }
        if !from.ends_with("/0.1.0.tar.gz") {
            assert!(list.contains("\"protected\": true"), "{from}: {list}");
            ctl(&["volume", "undelete", "other"]).success();
            assert!(
                ctl(&["volume", "export", "other", "-"]).stdout.as_bytes() == content("second\n")
            );
        }
        if from.ends_with("/level-6.tar.gz") {
            assert!(
                list.contains("\"iops\": 2000") && list.contains("\"team\": \"web\""),
                "{list}"
            );
        }
        if from.ends_with("/owners.tar.gz") {
            assert!(
                ctl(&["--json", "snapshot", "list", "sealed"]).stdout.contains("\"backups to ")
            );
        }
        check_level_9(from, &list);
        if list.contains("deleted-") {
            assert!(
                ctl(&["volume", "export", "heir", "-"]).stdout.as_bytes() == content("second\n")
            );
            ctl(&["volume", "undelete", "source"]).success();
        }
        if folder.path().join("store").exists() {
            check_backups(at);
        }
        ctl(&["volume", "create-block", "new", "1MiB"]).success();
        assert_eq!(daemon.stop(BOUND), 0, "{from}: {}", daemon.log());
    }
}

#[test]
fn pieces_of_earlier_versions_can_be_read_and_decoded() {
    let address = |number: u8| format!("127.0.0.8{number}:11999");
    let ctl = |line: &str| {
        run(&binary("torusctl"), format!("--insecure -C {} {line}", address(1)).split(' '), BOUND)
    };
    let archives = archives("golden/coded");
    assert!(!archives.is_empty(), "no archive with pieces");
    for archive in archives {
        let folder = tempfile::tempdir().unwrap();
        run(
            &tool("tar"),
            ["-xzf", archive.to_str().unwrap(), "-C", folder.path().to_str().unwrap()],
            BOUND,
        )
        .success();
        // Without the sixth daemon, parity is needed.
        let _daemons = [1, 2, 3, 4, 5].map(|number| {
            let mut command = Command::new(binary("torusd"));
            command.arg("--data-dir").arg(folder.path().join(number.to_string()));
            command.args([
                "--insecure",
                "--no-http",
                "--size",
                "32MiB",
                "--peer-address",
                &address(number),
            ]);
            Process::start("torusd", &mut command, &folder.path().join(format!("{number}.log")))
        });
        for name in ["code-2-1", "code-2-2", "code-4-2"] {
            wait_until("the pieces are found", BOUND, || {
                let places = ctl(&format!("ring explain {name} 0"));
                if places.stdout.contains(&format!(" of {}", name[5..].replace('-', "+"))) {
                    Ok(())
                } else {
                    Err(places)
                }
            });
            let found = ctl(&format!("volume export {name} -")).success().stdout;
            assert!(found.as_bytes() == content(&format!("{name}\n")), "{name} has something else");
        }
    }
}
