//! Stock NBD clients see an ordinary disk.

mod certificates;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use torus_tests::{
    Cluster, ClusterOptions, Image, NbdClient, NbdServer, Outcome, free_port, run, tool, wait_until,
};

use crate::refused::USAGE;

const BOUND: Duration = Duration::from_secs(120);
const MEBIBYTES: u64 = 256;

/// Runs a stock client, which must succeed.
#[track_caller]
fn client(name: &str, arguments: &[&str]) -> Outcome {
    run(&tool(name), arguments, BOUND).success()
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

fn cluster_with_volume() -> (Cluster, NbdServer) {
    let mut cluster = Cluster::start(&ClusterOptions::default());
    cluster.create_volume("disk", &format!("{MEBIBYTES}MiB"));
    let server = cluster.serve("disk");
    (cluster, server)
}

#[test]
fn a_file_system_image_is_read_back_unchanged() {
    let (mut cluster, server) = cluster_with_volume();
    let image = Image::create(cluster.folder(), MEBIBYTES);
    let copy = cluster.folder().join("copy");
    client("nbdcopy", &["--flush", text(image.path()), &server.uri()]);
    client("nbdcopy", &[&server.uri(), text(&copy)]);
    image.assert_same(&copy);
    let compare = ["compare", "-f", "raw", "-F", "raw", text(image.path()), &server.uri()];
    client("qemu-img", &compare);

    // The same after the volume was closed and opened again.
    server.stop();
    let server = cluster.serve("disk");
    client("nbdcopy", &[&server.uri(), text(&copy)]);
    image.assert_same(&copy);
}

#[test]
fn nbdinfo_shows_the_size_and_what_the_disk_can_do() {
    let (_cluster, server) = cluster_with_volume();
    let info = client("nbdinfo", &["--json", &server.uri()]);
    let info: Value = serde_json::from_str(&info.stdout).unwrap();
    let export = &info["exports"][0];
    assert_eq!(info["protocol"], "newstyle-fixed", "{info}");
    assert_eq!(info["structured"], true, "{info}");
    assert_eq!(export["export-name"], "disk", "{info}");
    assert_eq!(export["export-size"], MEBIBYTES << 20, "{info}");
    assert_eq!(export["is_read_only"], false, "{info}");
    assert_eq!(export["description"], "volume disk, 256 MiB", "{info}");
    for flag in ["can_flush", "can_fua", "can_trim", "can_zero"] {
        assert_eq!(export[flag], true, "{flag}: {info}");
    }
}

#[test]
fn random_writes_of_fio_verify() {
    let (_cluster, server) = cluster_with_volume();
    let uri = format!("--uri={}", server.uri());
    let job = ["--name=verify", "--ioengine=nbd", &uri, "--rw=randwrite", "--size=64m"];
    let blocks = ["--bs=4k", "--iodepth=16", "--fsync=64"];
    // Without the last option, fio leaves a file in the working folder.
    let verify = ["--verify=crc32c", "--do_verify=1", "--verify_fatal=1", "--verify_state_save=0"];
    client("fio", &[job.as_slice(), &blocks, &verify].concat());
}

#[test]
fn busy_connections_on_helper_threads_verify() {
    let mut cluster = Cluster::start(&ClusterOptions::default());
    cluster.create_volume("disk", "128MiB");
    let socket = cluster.folder().join("nbd.sock");
    let options = ["--helpers", "5", "--cache", "8MiB", "--unix", text(&socket)];
    let server = cluster.torusblk(&[&["nbdserve", "disk"][..], &options].concat());
    wait_until("it listens", BOUND, || if socket.exists() { Ok(()) } else { Err(server.log()) });
    // The pauses bring the connections back to the writer's thread.
    let job = "--name=verify --ioengine=nbd --rw=randwrite --size=32m --numjobs=4 --offset_increment=32m \
        --bssplit=4k/90:256k/10 --iodepth=16 --thinktime=300ms --thinktime_blocks=400 \
        --verify=crc32c --do_verify=1 --verify_fatal=1 --verify_state_save=0";
    let uri = format!("--uri=nbd+unix:///disk?socket={}", text(&socket));
    client("fio", &job.split(' ').chain([&*uri]).collect::<Vec<_>>());
}

#[test]
fn every_volume_is_served_on_a_unix_socket() {
    let mut cluster = Cluster::start(&ClusterOptions::default());
    cluster.create_volume("one", "16MiB");
    cluster.create_volume("two", "32MiB");
    let socket = cluster.folder().join("nbd.sock");
    let mut server = cluster.torusblk(&["nbdserve", "--unix", text(&socket)]);
    let uri = |volume: &str| format!("nbd+unix:///{volume}?socket={}", text(&socket));
    let two = wait_until("nbdinfo sees the second volume", BOUND, || {
        let info = run(&tool("nbdinfo"), ["--size", &uri("two")], BOUND);
        if info.code == 0 { Ok(info) } else { Err(format!("{info}{}", server.log())) }
    });
    assert_eq!(two.stdout.trim(), (32 << 20).to_string());
    let list = client("nbdinfo", &["--list", "--json", &uri("")]);
    let list: Value = serde_json::from_str(&list.stdout).unwrap();
    let exports = list["exports"].as_array().unwrap().iter();
    let names: Vec<_> = exports.filter_map(|export| export["export-name"].as_str()).collect();
    assert_eq!(names, ["one", "two"]);
    assert_eq!(server.stop(BOUND), 0, "{}", server.log());
    assert!(!socket.exists(), "the socket is left behind");
}

#[test]
fn zeroes_use_space_if_the_client_wants_to_reserve_it() {
    let (_cluster, server) = cluster_with_volume();
    // Only the second range may become a hole.
    let commands = ["-c", "write -z 0 3M", "-c", "write -z -u 3M 1M"];
    let arguments = ["-f", "raw", "-d", "unmap", &server.uri()];
    client("qemu-io", &[&commands[..], &arguments].concat());
    let map = client("nbdinfo", &["--map", "--json", &server.uri()]);
    let map: Value = serde_json::from_str(&map.stdout).unwrap();
    let extents = [0, 1].map(|index| (&map[index]["length"], &map[index]["description"]));
    let hole = (MEBIBYTES - 3) << 20;
    assert_eq!(extents, [(&(3 << 20).into(), &"data".into()), (&hole.into(), &"hole,zero".into())]);
}

#[test]
fn written_zeroes_take_no_space() {
    let (cluster, server) = cluster_with_volume();
    let mut client = server.connect().unwrap();
    client.write(0, &[7; 4 << 20]).unwrap();
    client.write(0, &[0; 3 << 20]).unwrap();
    // A page of data between zeroes.
    let mut data = vec![0; 1 << 20];
    data[8192..12288].fill(8);
    client.write(3 << 20, &data).unwrap();
    assert_eq!(client.read(3 << 20, 1 << 20).unwrap(), data);
    assert_eq!(client.read(0, 1 << 20).unwrap(), [0; 1 << 20]);
    drop(client);
    server.stop();
    assert_eq!(cluster.info("disk")["space"]["mapped"], 4096);
}

#[test]
fn memory_for_slow_readers_is_returned() {
    const MIB: u64 = 1 << 20;
    let (mut cluster, server) = cluster_with_volume();
    let mut client = server.connect().unwrap();
    for at in 0..64 {
        client.write(at * MIB, &[7; 1 << 20]).unwrap();
    }
    drop(client);
    // Replies share the data that the writer has in its cache.
    server.stop();
    let server = cluster.serve("disk");
    let resident = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
    };
    let mut slow = Vec::new();
    for _ in 0..8 {
        let mut reader = server.connect().unwrap();
        (0..32).for_each(|part| reader.start_read(part * 2 * MIB, 2 << 20).unwrap());
        slow.push(reader);
    }
    let reaches = |what: &str, is_reached: fn(u64) -> bool| {
        wait_until(what, BOUND, || match resident() {
            mebibytes if is_reached(mebibytes) => Ok(()),
            mebibytes => Err(format!("{mebibytes} MiB")),
        });
    };
    reaches("the replies are in memory", |mebibytes| mebibytes > 400);
    drop(slow);
    reaches("the memory is returned", |mebibytes| mebibytes < 160);
}

#[test]
fn trimmed_and_zeroed_ranges_read_as_zeroes() {
    let (_cluster, server) = cluster_with_volume();
    let mut client = server.connect().unwrap();
    client.write(0, &[1; 65536]).unwrap();
    client.trim(4096, 8192).unwrap();
    client.write_zeroes(32768, 100).unwrap();
    client.flush().unwrap();
    let mut expected = vec![1; 65536];
    expected[4096..12288].fill(0);
    expected[32768..32868].fill(0);
    assert_eq!(client.read(0, 65536).unwrap(), expected);
}

/// Makes an authority in `dir`, and certificates for a server and a client. They are valid for 30 days.
pub(crate) fn make_certificates(dir: &Path, days_ago: u32) {
    fs::create_dir(dir).unwrap();
    let names = "[req]\ndistinguished_name = name\n[name]\n[ca]\nbasicConstraints = critical, CA:TRUE\n\
                 [server]\nsubjectAltName = DNS:localhost\n[client]\nbasicConstraints = CA:FALSE\n\
                 [limited]\nsubjectAltName = URI:nbd:///disk\n";
    fs::write(dir.join("names"), names).unwrap();
    for name in ["ca", "server", "client", "limited"] {
        let mut command = Command::new(tool("faketime"));
        command.args(["-f", &format!("-{days_ago}d")]).arg(tool("openssl"));
        command.current_dir(dir).args(["req", "-x509", "-config", "names", "-extensions", name]);
        command.args(["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]);
        command.args(["-subj", &format!("/CN={name}"), "-keyout", &format!("{name}-key.pem")]);
        command.args(["-out", &format!("{name}-cert.pem")]);
        if name != "ca" {
            command.args(["-CA", "ca-cert.pem", "-CAkey", "ca-key.pem"]);
        }
        let made = command.output().unwrap();
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    }
}

#[test]
fn stock_clients_use_tls_and_others_are_refused() {
    let mut cluster = Cluster::start(&ClusterOptions::default());
    cluster.create_volume("disk", "16MiB");
    cluster.create_volume("other", "16MiB");
    let [own, foreign] = ["tls", "foreign"].map(|name| cluster.folder().join(name));
    make_certificates(&own, 0);
    make_certificates(&foreign, 0);
    let port = free_port();
    let (own, listen) = (text(&own), format!("127.0.0.1:{port}"));
    let mut server = cluster.torusblk(&["nbdserve", "--listen", &listen, "--nbd-tls", own]);
    let uri =
        |certificates| format!("nbds://localhost:{port}/disk?tls-certificates={certificates}");
    let info = |uri: &str| run(&tool("nbdinfo"), ["--size", uri], BOUND);
    wait_until("the volume is served", BOUND, || match info(&uri(own)) {
        found if found.stdout == "16777216\n" => Ok(()),
        other => Err(other),
    });
    let credentials = format!("tls-creds-x509,id=tls,dir={own},endpoint=client");
    let image = format!("driver=nbd,host=localhost,port={port},export=disk,tls-creds=tls");
    let qemu = ["info", "--object", &credentials, "--image-opts", &image];
    assert!(client("qemu-img", &qemu).stdout.contains("16 MiB"));
    client("nbdcopy", &["--flush", "/bin/true", &uri(own)]);

    // nbdkit passes the volume on to clients without TLS.
    let source =
        ["nbd", "hostname=localhost", &format!("port={port}"), "export=disk", "tls=require"];
    let certificates = format!("tls-certificates={own}");
    let proxy = ["-U", "-", "--run", "nbdinfo --size \"$uri\""];
    let proxy = proxy.iter().chain(&source).copied().chain([&*certificates]);
    assert_eq!(run(&tool("nbdkit"), proxy, BOUND).success().stdout, "16777216\n");

    // It speaks only TLS 1.2. (Without the kernel's driver it can only list the volumes.)
    let files = ["cert", "key", "cacert"].map(|it| format!("-{it}file"));
    let names = ["client-cert", "client-key", "ca-cert"].map(|it| format!("{own}/{it}.pem"));
    let number = port.to_string();
    let mut list = vec!["-l", "localhost", &number];
    list.extend(files.iter().zip(&names).flat_map(|(option, file)| [&**option, &**file]));
    assert!(run(&tool("nbd-client"), list, BOUND).success().stdout.contains("disk"));

    assert_ne!(info(&uri(text(&foreign))).code, 0);
    // A certificate can name the exports that its owner may use. Others look as if they did not exist.
    let list = || client("nbdinfo", &["--list", "--json", &uri(own)]).stdout;
    assert!(list().contains("\"other\""));
    for part in ["cert", "key"] {
        let [limited, usual] = ["limited", "client"].map(|it| format!("{own}/{it}-{part}.pem"));
        fs::rename(limited, usual).unwrap();
    }
    assert!(list().contains("\"disk\"") && !list().contains("\"other\""));
    let at = |name: &str| uri(own).replace("/disk?", &format!("/{name}?"));
    assert_eq!(info(&at("disk")).code, 0);
    let [forbidden, missing] = ["other", "gone!"].map(|name| info(&at(name)));
    assert!(forbidden.code != 0, "{forbidden}");
    assert_eq!(forbidden.stderr.replace("other", "gone!"), missing.stderr);

    let plain = info(&format!("nbd://localhost:{port}/disk"));
    assert!(plain.code != 0 && plain.stderr.contains("TLS"), "{plain}");
    assert_eq!(server.stop(BOUND), 0);

    let exposed = cluster.torusblk(&["nbdserve", "disk", "--listen", "0.0.0.0:0"]).wait(BOUND);
    assert_eq!(exposed, USAGE);
}

#[test]
fn an_export_that_cannot_be_opened_is_not_called_missing() {
    /// `NBD_REP_ERR_UNKNOWN`.
    const UNKNOWN: &str = "0x80000006";
    let mut cluster = Cluster::start(&ClusterOptions::default());
    let key = cluster.folder().join("key");
    fs::write(&key, "secret").unwrap();
    let create = ["volume", "create", "locked", "16MiB", "--encrypt", "--key-file", text(&key)];
    cluster.ctl(&create).success();
    cluster.create_volume("disk", "16MiB");
    // The address can be a name.
    let port = free_port();
    let server = cluster.torusblk(&["nbdserve", "--listen", &format!("localhost:{port}")]);
    let connect = |volume: &str| NbdClient::connect(port, volume);
    wait_until("volumes are served", BOUND, || connect("disk").map_err(|_| server.log()));
    let refused = |volume: &str| connect(volume).unwrap_err().to_string();
    assert!(refused("gone").contains(UNKNOWN), "{}", refused("gone"));
    let error = refused("locked");
    assert!(!error.contains(UNKNOWN) && error.contains("the log of the server"), "{error}");
    // Another thread writes the log.
    wait_until("the log says why", BOUND, || {
        let log = server.log();
        if log.contains("cannot decrypt volume \"locked\"") { Ok(()) } else { Err(log) }
    });
}
