//! Images at NBD and HTTP addresses become volumes that can be used at once.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use torus_tests::{Process, free_port, tool};

use super::*;

/// Starts an NBD server. Returns its address too.
pub(super) fn nbd_server(cluster: &Cluster, line: &str) -> (Process, String) {
    let (port, (program, arguments)) = (free_port(), line.split_once(' ').unwrap());
    let mut command = Command::new(tool(program));
    command
        .current_dir(cluster.folder())
        .args(["-p", &port.to_string()])
        .args(arguments.split(' '));
    let process =
        Process::start(program, &mut command, &cluster.folder().join(format!("{program}.log")));
    wait_until("the server listens", BOUND, || TcpStream::connect(("127.0.0.1", port)));
    (process, format!("nbd://127.0.0.1:{port}"))
}

#[test]
fn an_nbd_export_is_used_while_it_is_copied_without_its_holes() {
    let (mut cluster, random) = (Cluster::start(&options(1)), &mut Random::seeded(8));
    let mut model = Model(REGIONS.map(|_| noise(random, REGION.into())));
    let image = fs::File::create(cluster.folder().join("image")).unwrap();
    REGIONS
        .iter()
        .zip(&model.0)
        .for_each(|(start, data)| image.write_all_at(data, *start).unwrap());
    let (source, url) = nbd_server(&cluster, "qemu-nbd -b 127.0.0.1 -r -t -x old -f raw image");
    refused(&cluster, &format!("volume import {url}/other db"), "export's name");
    json(&cluster, &format!("volume import {url}/old db --rate 64KiB"));
    let server = cluster.serve("db");
    model.change(&mut server.connect().unwrap(), random, 20);
    assert_eq!(cluster.info("db")["feed"], "filling");
    model.check(&mut server.connect().unwrap());
    server.stop();
    json(&cluster, "backup wait db");
    drop(source);
    model.check_in(&mut cluster, "db");
    assert!(cluster.used(0) < 2 * DATA);
    refused(&cluster, &format!("volume import {url}/old x"), "refused");

    // A server with simple replies only.
    fs::write(cluster.folder().join("letters"), "x".repeat(3 << 20)).unwrap();
    let (_source, url) = nbd_server(&cluster, "nbdkit -f -i 127.0.0.1 --no-sr file letters");
    json(&cluster, &format!("volume import {url} simple --wait"));
    cluster.assert_filled("simple", 3, "x");
}

#[test]
fn an_image_that_would_take_most_of_the_space_is_compressed_first() {
    let cluster = Cluster::start(&ClusterOptions { size: "64MiB", ..options(1) });
    fs::write(cluster.folder().join("letters"), "x".repeat(32 << 20)).unwrap();
    let (_source, url) = nbd_server(&cluster, "nbdkit -f -i 127.0.0.1 file letters");
    json(&cluster, &format!("volume import {url} db --compress --wait"));
    assert!(cluster.used(0) < 8 << 20, "{} bytes are used", cluster.used(0));
    cluster.assert_filled("db", 32, "x");
}

static VERSION: AtomicU32 = AtomicU32::new(1);
/// Of the mirror that gets the next download.
static TURN: AtomicU32 = AtomicU32::new(0);

fn answer(mut stream: &TcpStream, image: &[u8]) -> Option<()> {
    let lines: Vec<_> = BufReader::new(stream)
        .lines()
        .map_while(Result::ok)
        .take_while(|it| !it.is_empty())
        .collect();
    let (first, last) =
        lines.iter().find_map(|it| it.strip_prefix("range: bytes="))?.split_once('-')?;
    let path = lines[0].split([' ', '?']).nth(1)?;
    if path == "/download" {
        let mirror = TURN.fetch_add(1, Ordering::Relaxed);
        let head =
            format!("HTTP/1.1 302 -\r\nConnection: close\r\nLocation: /mirror{mirror}\r\n\r\n");
        return stream.write_all(head.as_bytes()).ok();
    }
    let is_mirror = path.starts_with("/mirror") && !lines.concat().contains("hidden");
    let (status, image) = match path {
        _ if is_mirror => (206, image),
        "/raw" => (206, image),
        "/qcow2" => (206, &b"QFI\xfb"[..]),
        "/login" => (206, &b"<!DOCTYPE html><title>Sign in</title>"[..]),
        "/whole" => (200, image),
        _ => (404, image),
    };
    let part = &image[first.parse::<usize>().ok()?..=last.parse().ok()?];
    let head = format!(
        "HTTP/1.1 {status} -\r\nConnection: close\r\nETag: \"{path}{}\"\r\nLast-Modified: Mon, 05 \
         Jan 2026 00:00:00 GMT\r\nContent-Range: bytes {first}-{last}/{}\r\n\r\n",
        VERSION.load(Ordering::Relaxed),
        image.len()
    );
    stream.write_all(&[head.as_bytes(), part].concat()).ok()
}

#[test]
fn an_http_image_is_copied_only_while_it_is_unchanged() {
    let mut cluster = Cluster::start(&options(1));
    let mut image = noise(&mut Random::seeded(9), u64::from(REGION) - 1000);
    let (listener, served) = (TcpListener::bind("127.0.0.1:0").unwrap(), image.clone());
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        listener.incoming().flatten().for_each(|stream| _ = answer(&stream, &served))
    });
    for (path, part) in [
        ("missing", "404"),
        ("whole", "does not support range requests"),
        ("qcow2", "qemu-nbd"),
        ("login", "a web page"),
    ] {
        refused(&cluster, &format!("volume import {url}/{path} db"), part);
    }
    json(&cluster, &format!("volume import {url}/raw?signature=hidden db --rate 64KiB"));
    VERSION.store(2, Ordering::Relaxed);
    let server = cluster.serve("db");
    let mut client = server.connect().unwrap();
    let reader = std::thread::spawn(move || client.read(0, REGION).unwrap());
    wait_for_text(&cluster, "status", "has changed");
    assert!(
        ["status", "events"].iter().all(|it| !json(&cluster, it).to_string().contains("hidden"))
    );
    VERSION.store(1, Ordering::Relaxed);
    image.resize(REGION as usize, 0);
    assert!(reader.join().unwrap() == image);
    json(&cluster, "backup wait");

    json(&cluster, &format!("volume import {url}/download?signature=hidden mirrored --wait"));
    assert!(cluster.serve("mirrored").connect().unwrap().read(0, REGION).unwrap() == image);
}

#[test]
fn an_import_takes_a_new_address_of_its_image_and_no_other_image() {
    let cluster = Cluster::start(&options(1));
    for letter in ["x", "y"] {
        fs::write(cluster.folder().join(letter), letter.repeat(4 << 20)).unwrap();
    }
    let (mut first, url) = nbd_server(&cluster, "nbdkit -f -i 127.0.0.1 file x");
    json(&cluster, &format!("volume import {url} db --rate 64KiB"));
    first.kill9();
    let port = url.rsplit(':').next().unwrap();
    let mut second = Command::new(tool("nbdkit"));
    second.current_dir(cluster.folder()).args(["-f", "-i", "127.0.0.1", "-p", port, "file", "y"]);
    let _second = Process::start("nbdkit", &mut second, &cluster.folder().join("second.log"));
    wait_for_text(&cluster, "status", "has changed");
    refused(&cluster, &format!("volume import {url} db"), "differs");

    // This server is strict about the sizes of requests and the name of its export.
    let strict = "--filter=blocksize-policy --filter=exportname file x blocksize-minimum=64K blocksize-preferred=64K \
                  blocksize-maximum=128K blocksize-error-policy=error exportname=/srv/x exportname-strict=true";
    let (_third, url) = nbd_server(&cluster, &format!("nbdkit -f -i 127.0.0.1 {strict}"));
    json(&cluster, &format!("volume import {url}//srv/x db"));
    cluster.assert_filled("db", 4, "x");
}

#[test]
fn an_import_that_waits_for_peers_is_a_problem() {
    let mut cluster = Cluster::start(&options(1));
    let (_source, url) = nbd_server(&cluster, "nbdkit -f -r -i 127.0.0.1 random 1M");
    let line = format!("volume import {url} db --format raw --replication 3");
    let _import = cluster.ctl_begin(&line.split(' ').collect::<Vec<_>>());
    wait_for_text(&cluster, "status", "too few for its copies");
}
