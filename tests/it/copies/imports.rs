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

static VERSION: AtomicU32 = AtomicU32::new(1);

fn answer(mut stream: &TcpStream, image: &[u8]) -> Option<()> {
    let lines: Vec<_> = BufReader::new(stream)
        .lines()
        .map_while(Result::ok)
        .take_while(|it| !it.is_empty())
        .collect();
    let (first, last) =
        lines.iter().find_map(|it| it.strip_prefix("range: bytes="))?.split_once('-')?;
    let (status, image) = match lines[0].split([' ', '?']).nth(1)? {
        "/raw" => (206, image),
        "/qcow2" => (206, &b"QFI\xfb"[..]),
        "/whole" => (200, image),
        _ => (404, image),
    };
    let (part, version) = (
        &image[first.parse::<usize>().ok()?..=last.parse().ok()?],
        VERSION.load(Ordering::Relaxed),
    );
    let head = format!(
        "HTTP/1.1 {status} -\r\nConnection: close\r\nETag: \"{version}\"\r\nContent-Range: bytes {first}-{last}/{}\r\n\r\n",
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
    for (path, part) in
        [("missing", "404"), ("whole", "does not support range requests"), ("qcow2", "qemu-nbd")]
    {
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
}
