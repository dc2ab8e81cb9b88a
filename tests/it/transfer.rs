//! Imports and exports of images and streams.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use torus_tests::{Cluster, ClusterOptions, Outcome, Process, Random, binary, run, wait_until};

use crate::refused::{FAILURE, assert_refused};

const MIB: u64 = 1 << 20;
const MEBIBYTES: u64 = 64;
const BOUND: Duration = Duration::from_secs(60);

fn cluster() -> Cluster {
    Cluster::start(&ClusterOptions { replication: 2, ..ClusterOptions::default() })
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

/// A sparse image: data in every eighth mebibyte.
fn image(folder: &Path) -> PathBuf {
    let path = folder.join("image");
    let file = File::create(&path).unwrap();
    file.set_len(MEBIBYTES * MIB).unwrap();
    let mut random = Random(51);
    for mebibyte in (0..MEBIBYTES).step_by(8) {
        let words = std::iter::repeat_with(|| random.draw()).take(1 << 17);
        let data: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        file.write_all_at(&data, mebibyte * MIB).unwrap();
    }
    path
}

/// Asserts that two files, which may be large, are equal.
#[track_caller]
fn assert_same(one: &Path, other: &Path) {
    let (one, other) = (fs::read(one).unwrap(), fs::read(other).unwrap());
    assert!(one == other, "the files differ: {} and {} bytes", one.len(), other.len());
}

/// Runs a shell command with `torusctl` as `$ctl`.
#[track_caller]
fn shell(cluster: &Cluster, line: &str) -> Outcome {
    let ctl = format!("{} -C {}", text(&binary("torusctl")), cluster.members());
    let line = format!("set -o pipefail; ctl='{ctl}'; cd '{}'; {line}", text(cluster.folder()));
    // Some lines pass a gibibyte through a pipe.
    run(Path::new("/bin/bash"), ["-c", &line], 5 * BOUND)
}

/// Starts an import from a pipe that `feeder` fills and does not close.
#[track_caller]
pub(crate) fn import_of(cluster: &Cluster, feeder: &str) -> Process {
    let mut command = Command::new("/bin/bash");
    let ctl = format!("{} -C {}", text(&binary("torusctl")), cluster.members());
    let line = format!("exec {ctl} volume import --size 64MiB - new < <({feeder}; exec sleep 60)");
    command.args(["-c", &line]).current_dir(cluster.folder());
    Process::start("import", &mut command, &cluster.folder().join("import.log"))
}

#[test]
fn an_image_is_exported_unchanged_with_its_holes() {
    let mut cluster = cluster();
    let folder = cluster.folder().to_owned();
    let image = image(&folder);
    let imported = cluster.ctl_json(&["volume", "import", text(&image), "disk"]);
    let data = MEBIBYTES / 8 * MIB;
    assert_eq!((&imported["bytes"], &imported["size"]), (&data.into(), &(MEBIBYTES * MIB).into()));
    let disk = cluster.info("disk");
    assert_eq!((&disk["space"]["mapped"], &disk["used"]), (&data.into(), &data.into()));
    let out = folder.join("out");
    cluster.ctl(&["volume", "export", "disk", text(&out)]).success();
    assert_same(&image, &out);
    let blocks = fs::metadata(&out).unwrap().blocks() * 512;
    assert!(blocks <= data + MIB, "{blocks} bytes of a sparse file");
    assert_refused(&cluster.ctl(&["volume", "export", "disk", text(&out)]), FAILURE, "--force");

    // Through pipes, with a size that is larger than the image.
    let line = "cat image | $ctl volume import --size 65MiB - piped && \
                $ctl volume export piped - | cat > piped && cmp -n 67108864 piped image";
    shell(&cluster, line).success();
    assert_eq!(cluster.info("piped")["size"], 65 * MIB);

    // A served volume can be imported from, and a snapshot can be exported while its volume is
    // written.
    cluster.snapshot(&["disk@s"]);
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    client.write(0, &[1; 1 << 20]).unwrap();
    client.flush().unwrap();
    assert_refused(&cluster.ctl(&["volume", "export", "disk", "-"]), FAILURE, "in use by");
    cluster.ctl(&["volume", "export", "--force", "disk@s", text(&out)]).success();
    assert_same(&image, &out);
}

#[test]
fn images_of_virtual_machines_are_converted() {
    let cluster = cluster();
    image(cluster.folder());
    let formats = [
        "qcow2",
        "vmdk",
        "vhdx",
        "vdi",
        "vpc",
        "vpc -o subformat=fixed",
        "qcow",
        "qed",
        "parallels",
    ];
    for (index, format) in formats.into_iter().enumerate() {
        let line = format!(
            "qemu-img convert -f raw -O {format} image disk{index} && \
             $ctl volume import disk{index} disk{index} && $ctl volume export disk{index} out{index} && \
             cmp -n 67108864 image out{index}"
        );
        shell(&cluster, &line).success();
    }
    assert_eq!(cluster.info("disk0")["size"], MEBIBYTES * MIB);
    assert_eq!(cluster.info("disk0")["used"], MEBIBYTES / 8 * MIB, "zeroes are stored");

    shell(&cluster, "$ctl volume import --format raw disk0 raw && $ctl volume export raw out")
        .success();
    shell(&cluster, "cmp -n $(stat -c %s disk0) disk0 out").success();
    let volumes = cluster.volumes();
    let path = shell(&cluster, "mkdir none && PATH=none $ctl volume import disk0 new");
    assert_refused(&path, FAILURE, "qemu-utils");
    assert_refused(&shell(&cluster, "cat disk0 | $ctl volume import - new"), FAILURE, "qcow2");
    for length in ["100", "300", "4M"] {
        shell(&cluster, &format!("head -c {length} disk0 > broken")).success();
        assert_refused(&shell(&cluster, "$ctl volume import broken new"), FAILURE, "qemu-img");
    }
    assert_eq!(cluster.volumes(), volumes);
}

#[test]
fn images_that_are_cut_off_or_cannot_be_opened_are_refused_with_the_reason() {
    let cluster = cluster();
    let convert = "head -c 4M /dev/urandom > raw && qemu-img convert -f raw";
    let overlay =
        format!("{convert} -O qcow2 raw base && qemu-img create -q -f qcow2 -F qcow2 -b base top");
    let secret = "--object secret,id=key,data=x -o encrypt.format=aes,encrypt.key-secret=key";
    for (line, part) in [
        (format!("{overlay} && truncate -s 2M base"), "base is damaged or incomplete"),
        (format!("{overlay} && rm base"), "base in its place"),
        (
            format!(
                "{convert} -O vmdk -o subformat=monolithicFlat raw top && truncate -s 2M top-flat"
            ),
            "top-flat is cut off",
        ),
        (format!("{convert} -O vdi raw top && truncate -s 2M top"), "top is cut off"),
        (format!("qemu-img create -q -f qcow2 {secret} top 1M"), "top is encrypted"),
    ] {
        shell(&cluster, &line).success();
        assert_refused(&shell(&cluster, "$ctl volume import top new"), FAILURE, part);
    }
    assert!(cluster.volumes().is_empty());
}

/// Overwrites bytes of an image.
fn patch(path: &Path, offset: usize, bytes: &[u8]) {
    let mut image = fs::read(path).unwrap();
    image[offset..][..bytes.len()].copy_from_slice(bytes);
    fs::write(path, image).unwrap();
}

#[test]
fn images_with_only_changes_need_a_parent_that_is_read() {
    let cluster = cluster();
    let file = |name: &str| cluster.folder().join(name);
    let create = "qemu-img create -q -f";
    let script = format!(
        "head -c 1M /dev/urandom > raw && qemu-img convert -f raw -O vmdk raw base.vmdk && \
         {create} vmdk -F vmdk -b base.vmdk child.vmdk && \
         sed s/parentFileNameHint/xxxxxxxxxxxxxxxxxx/ child.vmdk > orphan.vmdk && \
         {create} vmdk -F vmdk -b base.vmdk -o subformat=twoGbMaxExtentSparse split.vmdk && \
         grep -av parentFileNameHint split.vmdk > unnamed.vmdk && \
         sed 's/^parentCID=.*/parentCID=1/' split.vmdk > outdated.vmdk && \
         {create} vpc child.vhd 1M && {create} qcow2 -F vpc -b child.vhd above.qcow2 && \
         {create} vhdx child.vhdx 1M && {create} vdi child.vdi 1M && {create} parallels child.hds 1M && \
         {create} qed -u -F raw -b gone child.qed 1M && {create} qcow -F raw -b raw child.qcow && \
         echo '<File>child.hds</File><Shot></Shot><Shot></Shot>' > DiskDescriptor.xml"
    );
    shell(&cluster, &script).success();
    // The disk type of a VHD, with a checksum that fits it.
    let sum = u32::from_be_bytes(fs::read(file("child.vhd")).unwrap()[64..68].try_into().unwrap());
    patch(&file("child.vhd"), 60, &[4_u32.to_be_bytes(), (sum - 1).to_be_bytes()].concat());
    patch(&file("child.vdi"), 76, &[4]);
    // qemu-img puts the file parameters 64 KiB behind the table of the metadata.
    let table = fs::read(file("child.vhdx"))
        .unwrap()
        .chunks(1 << 20)
        .position(|it| it.starts_with(b"metadata"));
    patch(&file("child.vhdx"), (table.unwrap() << 20) + (64 << 10) + 4, &[2]);
    fs::write(file("disk-delta.vmdk"), [&b"COWD\x01"[..], &[0; 4091]].concat()).unwrap();
    fs::write(file("disk-sesparse.vmdk"), [&b"\xbe\xba\xfe\xca"[..], &[0; 4092]].concat()).unwrap();

    for name in ["child.vmdk", "split.vmdk", "child.qcow"] {
        let line =
            format!("$ctl volume import {name} {name} && $ctl volume export {name} - | cmp - raw");
        shell(&cluster, &line).success();
    }
    let volumes = cluster.volumes();
    for (name, part) in [
        ("child.vhd", "child.vhd is a differencing disk"),
        ("above.qcow2", "child.vhd is a differencing disk"),
        ("child.vhdx", "is a differencing disk"),
        ("child.vdi", "VBoxManage"),
        ("child.hds", "snapshots"),
        ("child.qed", "gone in its place"),
        ("orphan.vmdk", "does not name it"),
        ("unnamed.vmdk", "does not name it"),
        ("outdated.vmdk", "qemu-img failed"),
        ("split-s001.vmdk", "import its descriptor"),
        ("disk-delta.vmdk", "import its descriptor"),
        ("disk-sesparse.vmdk", "import its descriptor"),
        ("- < child.vhd", "save it to a file"),
    ] {
        assert_refused(&shell(&cluster, &format!("$ctl volume import {name} new")), FAILURE, part);
    }
    assert_eq!(cluster.volumes(), volumes);
}

#[test]
fn what_is_no_disk_is_imported_only_as_raw() {
    let cluster = cluster();
    for (name, content, part) in [
        ("page", &b"<html><body>404 Not Found</body></html>\n"[..], "a web page"),
        ("lz4", b"\x04\x22\x4d\x18\x64\x40\xa7", "lz4cat"),
        ("descriptor", b"\xef\xbb\xbf# Disk DescriptorFile\r\n", "byte order mark"),
        ("diff", b"rbd diff v1\nf", "only the changes"),
    ] {
        fs::write(cluster.folder().join(name), content).unwrap();
        for line in [
            format!("$ctl volume import {name} new"),
            format!("cat {name} | $ctl volume import - new"),
        ] {
            assert_refused(&shell(&cluster, &line), FAILURE, part);
        }
        shell(&cluster, &format!("$ctl volume import --format raw {name} {name}")).success();
    }
    assert_eq!(cluster.volumes().len(), 4);
}

#[test]
fn compressed_images_are_imported_through_a_pipe() {
    let cluster = cluster();
    image(cluster.folder());
    shell(&cluster, "gzip -1 -k image").success();
    assert_refused(&shell(&cluster, "$ctl volume import image.gz new"), FAILURE, "zcat");
    // The end of the image is a hole, and it is larger than a new volume of unknown size.
    shell(&cluster, "truncate -s 1100M large && cat image large | $ctl volume import - new")
        .success();
    assert_eq!(cluster.info("new")["size"], (MEBIBYTES + 1100) * MIB);
    shell(&cluster, "zcat image.gz | $ctl volume import - small").success();
    assert_eq!(cluster.info("small")["size"], MEBIBYTES * MIB);
    shell(&cluster, "cmp image <($ctl volume export small -)").success();
    shell(&cluster, "cmp -n 67108864 image <($ctl volume export new -)").success();
}

/// A volume with three snapshots, each with changes of all kinds.
fn cluster_with_snapshots() -> Cluster {
    let mut cluster = cluster();
    let image = image(cluster.folder());
    cluster.ctl(&["volume", "import", text(&image), "disk"]).success();
    cluster.snapshot(&["disk@one"]);
    let server = cluster.serve("disk");
    let mut client = server.connect().unwrap();
    client.write(3 * MIB, &[3; 1 << 20]).unwrap();
    client.write(8 * MIB + 4096, &[4; 4096]).unwrap();
    client.trim(16 * MIB, 1 << 20).unwrap();
    client.flush().unwrap();
    cluster.snapshot(&["disk@two"]);
    cluster.ctl(&["volume", "resize", "disk", "96MiB"]).success();
    let mut client = server.connect().unwrap();
    client.write(90 * MIB, &[5; 4096]).unwrap();
    client.flush().unwrap();
    cluster.snapshot(&["disk@three"]);
    cluster
}

/// Asserts that two volumes or snapshots have the same content.
#[track_caller]
fn assert_equal(cluster: &Cluster, one: &str, other: &str) {
    let line = format!("cmp <($ctl volume export {one} -) <($ctl volume export {other} -)");
    shell(cluster, &line).success();
}

#[test]
fn streams_carry_a_volume_and_its_changes() {
    let cluster = cluster_with_snapshots();
    shell(&cluster, "$ctl volume export --format stream disk@one one").success();
    shell(&cluster, "$ctl volume export disk@two --since one one-two").success();
    shell(&cluster, "$ctl volume export disk@three --since two two-three").success();
    let length = |file: &str| fs::metadata(cluster.folder().join(file)).unwrap().len();
    assert!(length("one-two") < 2 * MIB, "{} bytes for 1 MiB of changes", length("one-two"));

    shell(&cluster, "$ctl volume import one copy").success();
    let wrong = shell(&cluster, "$ctl volume import two-three copy");
    assert_refused(&wrong, FAILURE, "since disk@two");
    shell(&cluster, "cat one-two | $ctl volume import - copy").success();
    let twice = shell(&cluster, "$ctl volume import one-two copy");
    assert_refused(&twice, FAILURE, "two already");
    shell(&cluster, "$ctl volume import two-three copy").success();
    assert_eq!(cluster.snapshots("copy"), ["one", "two", "three"]);
    assert_eq!(cluster.info("copy")["size"], 96 * MIB);
    for snapshot in ["one", "two", "three"] {
        let [disk, copy] = ["disk", "copy"].map(|volume| format!("{volume}@{snapshot}"));
        assert_equal(&cluster, &disk, &copy);
    }
}

#[test]
fn changes_are_not_applied_to_a_volume_that_was_written_since() {
    let mut cluster = cluster_with_snapshots();
    shell(&cluster, "$ctl volume export --format stream disk@one one").success();
    shell(&cluster, "$ctl volume export disk@two --since one one-two").success();
    shell(&cluster, "$ctl volume import one copy").success();
    let server = cluster.serve("copy");
    let mut client = server.connect().unwrap();
    client.write(60 * MIB, &[1; 4096]).unwrap();
    client.flush().unwrap();
    assert_refused(&shell(&cluster, "$ctl volume import one-two copy"), FAILURE, "in use by");
    drop(client);
    server.stop();
    assert_refused(&shell(&cluster, "$ctl volume import one-two copy"), FAILURE, "--force");
    let server = cluster.serve("copy");
    assert_eq!(server.connect().unwrap().read(60 * MIB, 4096).unwrap(), [1; 4096]);
    server.stop();
    shell(&cluster, "$ctl volume import --force one-two copy").success();
    assert_equal(&cluster, "disk@two", "copy");
}

#[test]
fn damaged_streams_change_nothing() {
    let cluster = cluster_with_snapshots();
    shell(&cluster, "$ctl volume export --format stream disk@one one").success();
    shell(&cluster, "$ctl volume export disk@two --since one one-two").success();
    shell(&cluster, "$ctl volume import one copy").success();
    let volumes = cluster.volumes();
    let mut random = Random::seeded(52);
    for (stream, name) in [("one", "new"), ("one-two", "copy")] {
        let bytes = fs::read(cluster.folder().join(stream)).unwrap();
        let length = bytes.len() as u64;
        let import = format!("$ctl volume import bad {name}");
        let check = |bad: &[u8], what: &str| {
            fs::write(cluster.folder().join("bad"), bad).unwrap();
            let outcome = shell(&cluster, &import);
            assert_refused(&outcome, FAILURE, "stream");
            assert_eq!(cluster.volumes(), volumes, "{stream}, {what}");
            assert_eq!(cluster.snapshots("copy"), ["one"], "{stream}, {what}");
        };
        for _ in 0..3 {
            let cut = usize::try_from(random.within(100..length)).unwrap();
            check(&bytes[..cut], &format!("cut at {cut}"));
            let at = usize::try_from(random.within(12..length)).unwrap();
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << random.within(0..8);
            check(&flipped, &format!("flipped at {at}"));
        }
        check(&[&bytes[..], b"x"].concat(), "a byte too many");
    }
    assert_equal(&cluster, "disk@one", "copy");
    shell(&cluster, "$ctl volume import one-two copy").success();
    assert_equal(&cluster, "disk@two", "copy");
}

/// The volumes whose import is in progress or was killed.
#[track_caller]
fn unfinished(cluster: &Cluster) -> Vec<Value> {
    let mut list = cluster.ctl_json(&["volume", "list"]);
    let Value::Array(mut volumes) = list["volumes"].take() else { panic!("no volumes") };
    volumes.retain(|volume| volume["name"] != "new");
    assert!(cluster.volumes().iter().all(|name| name != "new"), "it looks whole");
    volumes
}

#[test]
fn interrupted_and_killed_imports_leave_no_complete_looking_volume() {
    let cluster = cluster();
    image(cluster.folder());
    for is_killed in [false, true] {
        let mut import = import_of(&cluster, "head -c 33554432 image");
        wait_until("some of the image is with the peers", BOUND, || {
            match cluster.copies_stored() {
                0..4 => Err(import.log()),
                _ => Ok(()),
            }
        });
        let [volume] = unfinished(&cluster).try_into().unwrap();
        assert!(volume["name"].as_str().unwrap().contains(".importing-"), "{volume}");
        if is_killed {
            import.kill9();
            wait_until("the volume says what it is", BOUND, || match &unfinished(&cluster)[..] {
                [volume] if volume["left_by_import"] == true => Ok(()),
                volumes => Err(format!("{volumes:?}")),
            });
            let name = volume["name"].as_str().unwrap();
            cluster.ctl(&["volume", "delete", name]).success();
        } else {
            import.interrupt();
            let code = import.wait(BOUND);
            let stderr = import.log().lines().last().unwrap_or_default().to_owned();
            let outcome = Outcome { code, stdout: String::new(), stderr };
            assert_refused(&outcome, FAILURE, "interrupted");
        }
        assert!(unfinished(&cluster).is_empty());
        cluster.wait_for_space(0);
    }
}
