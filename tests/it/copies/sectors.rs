//! A volume that ends within a page keeps its size and its last sector, wherever it is copied to.

use super::imports::nbd_server;
use super::mirrors::catch_up;
use super::offline::offline;
use super::*;

const BYTES: u64 = (2 << 20) + 1536;

#[track_caller]
fn assert_content(cluster: &mut Cluster, source: &str, expected: &[u8]) {
    let server = cluster.serve_all(&[source, KEY]);
    let mut client = server.connect().unwrap();
    assert_eq!(client.size(), expected.len() as u64, "{source}");
    let found = client.read(0, expected.len().try_into().unwrap()).unwrap();
    assert!(found == expected, "{source} has other content");
    drop(client);
    server.stop();
}

#[track_caller]
fn write(cluster: &mut Cluster, volume: &str, offset: u64, data: &[u8]) {
    let server = cluster.serve_all(&[volume, KEY]);
    server.connect().unwrap().write_through(offset, data).unwrap();
    server.stop();
}

#[test]
fn backups_mirrors_and_clones_keep_the_last_sector() {
    let (nas, data) = (Nas::new(), noise(&mut Random::seeded(68), BYTES));
    let (mut here, mut there) = (nas.cluster(1), nas.cluster(1));
    json(&here, &format!("volume create db {BYTES}B --exact-size --encrypt {KEY}"));
    write(&mut here, "db", 0, &data);

    back_up(&here);
    json(&here, "backup restore db --as restored --wait");
    assert_content(&mut here, "restored", &data);
    let image = nas.0.path().join("image");
    offline("export", &nas, &format!("db {} {KEY}", image.display())).success();
    assert!(fs::read(image).unwrap() == data);

    json(&here, "mirror add db --to nas --every 1s");
    json(&there, "mirror follow db");
    catch_up(&there);
    json(&here, "mirror demote db");
    json(&there, "mirror promote db");
    assert_content(&mut there, "db", &data);

    here.snapshot(&["restored@now"]);
    json(&here, &format!("volume clone restored@now larger --size {}B --exact-size", BYTES + 512));
    json(&here, &format!("volume flatten larger {KEY}"));
    assert_content(&mut here, "larger", &[&data[..], &[0; 512]].concat());
}

#[test]
fn images_are_imported_with_their_size_on_request() {
    let (mut cluster, data) = (Cluster::start(&options(1)), noise(&mut Random::seeded(69), BYTES));
    let image = cluster.folder().join("image").display().to_string();
    fs::write(&image, &data).unwrap();
    let (_source, url) = nbd_server(&cluster, "qemu-nbd -b 127.0.0.1 -r -t -f raw image");
    json(&cluster, &format!("volume import {image} file --exact-size --compress"));
    json(&cluster, &format!("volume import {url} live --exact-size --wait"));
    for volume in ["file", "live"] {
        assert_content(&mut cluster, volume, &data);
    }
    json(&cluster, &format!("volume import {image} rounded"));
    assert_content(&mut cluster, "rounded", &[&data[..], &[0; 2560]].concat());
    json(&cluster, &format!("volume export file {image} --force"));
    assert!(fs::read(image).unwrap() == data);
}

#[test]
fn what_was_beyond_the_end_never_comes_back() {
    let mut cluster = Cluster::start(&options(1));
    let stream = cluster.folder().join("stream").display().to_string();
    let send = |cluster: &Cluster, snapshot: &str, since: &str| {
        cluster.snapshot(&[&format!("db@{snapshot}")]);
        json(cluster, &format!("volume export db@{snapshot} {stream} --force {since}"));
        json(cluster, &format!("volume import {stream} copy"));
    };
    json(&cluster, "volume create db 4608B --exact-size");
    write(&mut cluster, "db", 0, &[1; 4608]);
    send(&cluster, "small", "--format stream");
    assert_content(&mut cluster, "copy", &[1; 4608]);

    json(&cluster, "volume resize db 5120B");
    write(&mut cluster, "db", 4608, &[2; 512]);
    send(&cluster, "large", "--since small");
    let shrunk = cluster.ctl_line("volume resize db 4608B --exact-size --discard");
    assert!(shrunk.code == 2 && shrunk.stderr.contains("multiple of 4 KiB"), "{shrunk}");

    json(&cluster, "snapshot restore db@small");
    send(&cluster, "again", "--since large");
    json(&cluster, "volume resize db 8KiB");
    send(&cluster, "grown", "--since again");
    for volume in ["db", "copy"] {
        assert_content(&mut cluster, volume, &[&[1; 4608][..], &[0; 3584]].concat());
    }
}
