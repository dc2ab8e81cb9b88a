//! Encrypted volumes: daemons see nothing of their content, and everything works as with others.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use torus_tests::{Cluster, ClusterOptions, run, tool};

use crate::refused::{FAILURE, USAGE, assert_refused};

const BOUND: Duration = Duration::from_secs(30);
const MARKER: &[u8; 32] = b"nobody but the client reads this";
const MEBIBYTE: u32 = 1 << 20;
/// In the middle of a page.
const UNALIGNED: u64 = (40 << 20) + 4000;

/// Writes a secret to a file.
fn key_file(cluster: &Cluster, name: &str) -> String {
    let path = cluster.folder().join(name);
    fs::write(&path, format!("secret {name}\n")).unwrap();
    fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
    path.to_str().expect("a path in UTF-8").to_owned()
}

/// Whether any file below a folder contains the marker.
#[track_caller]
fn knows_content(folder: &Path) -> bool {
    let marker = std::str::from_utf8(MARKER).unwrap();
    let folder = folder.to_str().expect("a path in UTF-8");
    let found = run(&tool("grep"), ["-r", "-l", "-a", "-F", marker, folder], BOUND);
    assert!(found.code <= 1, "{found}");
    found.code == 0
}

#[test]
fn daemons_never_see_the_content_of_an_encrypted_volume() {
    let options = ClusterOptions { replication: 2, size: "256MiB", ..ClusterOptions::default() };
    let mut cluster = Cluster::start(&options);
    let (key, wrong) = (key_file(&cluster, "key"), key_file(&cluster, "other"));
    let create = ["volume", "create", "disk", "64MiB", "--encrypt"];
    assert_refused(&cluster.ctl(&create), FAILURE, "--key-file");
    let plain = ["volume", "create", "plain", "64MiB", "--key-file", &key];
    assert_refused(&cluster.ctl(&plain), USAGE, "--encrypt");
    cluster.ctl(&[&create[..], &["--key-file", &key]].concat()).success();
    for (arguments, part) in [
        (&["disk"][..], "name the key with --key-file"),
        (&["disk", "--key-file", &wrong], "the key is wrong"),
        (&["disk", "--key-command", "exit 3"], "failed with exit status: 3"),
    ] {
        let refused = cluster.try_serve_all(arguments).unwrap_err();
        assert!(refused.code == FAILURE && refused.stderr.contains(part), "{refused}");
    }

    // Large and small writes, some of them in the middle of a page, and garbage to collect.
    let command = format!("cat {key}");
    let mut writer = cluster.serve_all(&["disk", "--key-command", &command]);
    let mut client = writer.connect().unwrap();
    let pages = MARKER.repeat(MEBIBYTE as usize / MARKER.len());
    for round in 0..3 {
        for at in 0..32 {
            client.write(at << 20, &pages).unwrap();
        }
        client.write(UNALIGNED, &MARKER.repeat(round + 10)).unwrap();
        client.flush().unwrap();
        if round == 0 {
            cluster.snapshot(&["disk@first"]);
        }
    }
    assert_eq!(client.read(31 << 20, MEBIBYTE).unwrap(), pages, "from the memory of the client");
    assert_eq!(client.read(0, MEBIBYTE).unwrap(), pages, "from a peer");
    writer.kill9();

    // Somebody else recovers it.
    cluster.use_other_host();
    let with_key = ["disk", "disk@first", "--key-file", &key];
    let server = cluster.serve_all(&with_key);
    let mut client = server.connect().unwrap();
    assert_eq!(client.read(31 << 20, MEBIBYTE).unwrap(), pages);
    assert_eq!(client.read(UNALIGNED, 12 * 32).unwrap(), MARKER.repeat(12));
    let mut snapshot = server.connect_to("disk@first").unwrap();
    assert_eq!(snapshot.read(UNALIGNED, 11 * 32).unwrap()[..320], MARKER.repeat(10));
    drop((client, snapshot));
    server.stop();

    // A clone has the same key, and copies the data of its parent.
    cluster.ctl(&["volume", "clone", "disk@first", "copy"]).success();
    cluster.ctl(&["--key-file", &key, "volume", "flatten", "copy"]).success();
    let image = cluster.folder().join("image");
    let image = image.to_str().expect("a path in UTF-8");
    cluster.ctl(&["--key-file", &key, "volume", "export", "copy", image]).success();
    assert_eq!(fs::read(image).unwrap()[..MEBIBYTE as usize], pages);
    let import = ["volume", "import", image, "again", "--encrypt", "--key-file", &key];
    cluster.ctl(&import).success();

    let change = ["volume", "set-key", "disk", "--key-file", &key, "--new-key-file", &wrong];
    cluster.ctl(&change).success();
    assert_refused(&cluster.ctl(&change), FAILURE, "the key is wrong");
    assert_eq!(cluster.ctl_json(&["volume", "info", "disk"])["encrypted"], true);
    cluster.serve_all(&["disk", "--key-file", &wrong]).stop();

    for index in 0..3 {
        assert!(!knows_content(&cluster.data_dir(index)));
        assert!(!cluster.said(index).contains("secret key"));
    }
    // This shows that the search works.
    cluster.create_volume("plain", "16MiB");
    let server = cluster.serve("plain");
    let mut client = server.connect().unwrap();
    client.write(0, &pages).unwrap();
    client.flush().unwrap();
    assert!((0..3).any(|index| knows_content(&cluster.data_dir(index))));
}
