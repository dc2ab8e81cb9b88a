//! `torusctl disk` on loop devices: it formats what it may, and a command that is refused has written nothing.

mod host;

use std::path::Path;

use serde_json::{Value, json};

use self::host::{Drive, Host};
use crate::refused::{FAILURE, assert_refused};

/// Asserts that `torusctl disk ARGUMENTS` is refused for this reason, and leaves the drive and the configuration alone.
#[track_caller]
fn assert_untouched(host: &Host, drive: &Drive, arguments: &str, reason: &str) {
    // Only the mounts of its own drives: a host inherits those of other tests, and loses them when these end.
    let configuration = r#"cat /etc/fstab; ls -R /etc/torus
        while read -r from rest; do [ ! -b "$from" ] || echo "$from $rest"; done </proc/mounts"#;
    let state = || (drive.changes(), host.sh(configuration));
    let before = state();
    assert_refused(&host.try_sh(&format!("torusctl disk {arguments}")), FAILURE, reason);
    assert_eq!(state(), before);
}

/// Asserts that a drive is neither offered nor formatted, and that both commands say why. Returns its record.
#[track_caller]
fn assert_kept(host: &Host, drive: &Drive, reason: &str) -> Value {
    let before = drive.changes();
    let record = host.listed("other_devices", drive);
    assert!(format!("{}; {}", record["reason"], record["hint"]).contains(reason), "{record}");
    assert_untouched(host, drive, &format!("add {drive} --size 64MiB --wipe --yes"), reason);
    assert_eq!(drive.changes(), before);
    record
}

#[track_caller]
fn add(host: &Host, target: &str) -> Value {
    let added = host.sh(&format!("torusctl disk add {target} --size 128MiB --json"));
    serde_json::from_str::<Value>(&added).unwrap()["added"].take()
}

/// Peer 2 is on a drive that its owner has formatted, and has blocks of the volume `data`. Then it is stopped and unmounted.
/// A third peer keeps the majority.
fn dropped_out(copies: u8) -> (Host, Drive) {
    let host = Host::boot();
    let drive = host.drive("second");
    host.sh(&format!("mkfs.ext4 -q {drive}; mkdir /srv/disk2; mount {drive} /srv/disk2"));
    add(&host, "/srv/disk2");
    add(&host, "/srv/disk3 --shared");
    host.sh(&format!(
        "torusctl ring set-replication {copies}; head -c 24M /dev/urandom >content
         torusctl volume import --format raw content data; torusctl wait --healthy --timeout 2m"
    ));
    host.wait_for("torusctl status | grep 'Metadata  3 copies'");
    host.sh("systemctl stop torusd@40001; umount /srv/disk2");
    (host, drive)
}

#[test]
#[ignore = "needs root"]
fn a_replacement_that_is_refused_keeps_the_last_copy() {
    let (host, drive) = dropped_out(1);
    assert_kept(&host, &drive, "the data of disk 2 (127.0.0.1:40001) of this cluster");
    let other = host.drive("other");
    host.sh(&format!("mkfs.ext4 -q {other}"));
    for drive in [&drive, &other] {
        let replace = format!("replace 127.0.0.1:40001 {drive} --size 128MiB --force --wipe --yes");
        assert_untouched(&host, drive, &replace, "--lose-data");
    }
    host.sh(&format!(
        "mount {drive} /srv/disk2; systemctl start torusd@40001
         torusctl volume export data - | cmp - content"
    ));
}

#[test]
#[ignore = "needs root"]
fn a_failed_peer_leaves_before_its_own_drive_is_used_anew() {
    let (host, drive) = dropped_out(2);
    let replace = format!("replace 127.0.0.1:40001 {drive} --size 128MiB --force");
    assert_untouched(&host, &drive, &replace, "add --wipe");
    let report = host.sh(&format!("torusctl disk {replace} --wipe --yes"));
    assert!(report.contains("is disk 4 (127.0.0.1:40001) of the cluster"), "{report}");
    host.sh("torusctl volume export data - | cmp - content");
}

#[test]
#[ignore = "needs root"]
fn a_new_drive_is_erased_only_if_it_can_take_over() {
    let host = Host::boot();
    let [new, last] = ["new", "last"].map(|name| host.drive(name));
    host.sh(&format!(
        "mkfs.ext4 -q {new}; head -c 48M /dev/urandom >content
         torusctl volume import --format raw content data"
    ));
    assert_untouched(&host, &new, &format!("add {new} --size 100% --wipe --yes"), "are free");
    let replace = format!("replace /var/lib/torus {new} --wipe --yes");
    assert_untouched(&host, &new, &format!("{replace} --size 32MiB"), "have room for");
    host.sh(&format!("torusctl disk {replace} --size 128MiB"));
    // The drive of a peer that has left is unused again.
    host.sh(&format!("torusctl disk replace {new} {last} --size 128MiB"));
    let content = host.listed("unused_devices", &new)["content"].to_string();
    assert!(content.contains("the old data of disk"), "{content}");
    add(&host, &format!("{new} --wipe --yes"));
    host.sh("torusctl volume export data - | cmp - content");
}

#[test]
#[ignore = "needs root"]
fn the_disk_of_another_cluster_is_recognised_without_a_write() {
    let (host, other) = (Host::boot(), Host::boot());
    let peer = other.sh("torusctl disk list --json | jq -r .disks[0].uuid");
    let files = other
        .sh("systemctl stop torusd; cp -a /var/lib/torus data; find data -size +1M -delete; pwd");
    for (kind, dir) in [("ext4", "."), ("xfs", "my disks/b"), ("btrfs", "@/var/lib/torus")] {
        let drive = host.drive(kind);
        host.sh(&format!(
            "mkfs.{kind} -q {drive}; mount {drive} /srv; mkdir -p '/srv/{dir}'
             cp -a '{files}/data/.' '/srv/{dir}'; umount /srv
             mount {drive} /srv; touch /srv/later; sync -f /srv"
        ));
        // Its journal is yet to be replayed.
        let crashed = host.copy(&drive, &format!("crashed-{kind}"));
        let record = assert_kept(&host, &crashed, "of another Torus cluster");
        assert_eq!(record["peer"], peer);
        if dir == "." {
            // ext4 would write its tables in the background.
            host.sh("mount -o remount,ro /srv");
            assert_kept(&host, &drive, "in use as /srv, and has the data of disk");
            assert_untouched(&host, &crashed, "add /srv", "of another Torus cluster");
        }
        host.sh(&format!("umount /srv; wipefs --all {crashed}"));
        assert_ne!(host.listed("unused_devices", &crashed), Value::Null);
    }
    // A small partition, beside one that is in use.
    let drive = host.drive("shared");
    let [first, second] = host.partition(&drive);
    host.sh(&format!(
        "mkfs.ext4 -q {first}; mount {first} /srv; mkfs.ext4 -q -d '{files}/data' {second}"
    ));
    assert_eq!(host.listed("other_devices", &second)["peer"], peer);
}

#[test]
#[ignore = "needs root"]
fn a_drive_that_a_guest_or_a_loop_device_has_open_is_kept() {
    let host = Host::boot();
    let drive = host.drive("guest");
    let [partition, _] = host.partition(&drive);
    for open in [&drive.to_string(), &partition] {
        let id = host.sh(&format!(
            "qemu-nbd --fork --pid-file /run/guest -f raw -k /run/guest.sock {open} >guest.log 2>&1
             cat /run/guest"
        ));
        let reason = format!("process {id} (qemu-nbd) has {open} open");
        assert_kept(&host, &drive, &reason);
        assert_untouched(&host, &drive, &format!("add {partition} --size 64MiB"), &reason);
        host.sh(&format!("kill {id}"));
        host.wait_for(&format!("test ! -e /proc/{id}"));
    }
    assert_ne!(host.listed("unused_devices", &drive), Value::Null);
    let upper = host.attach(Path::new(&partition));
    assert_kept(&host, &drive, &format!("losetup --detach {upper}"));
}

#[test]
#[ignore = "needs root"]
fn a_drive_that_is_taken_while_the_question_is_open_is_kept() {
    let host = Host::boot();
    let drive = host.drive("taken");
    host.sh(&format!(
        "mkfs.ext4 -q {drive}; mkfifo answer
         script -qfec 'torusctl disk add {drive} --wipe; echo ended with $?' /dev/null <>answer >question.log 2>&1 &"
    ));
    host.wait_for("grep \"Type 'yes'\" question.log");
    let before = drive.changes();
    let id = host.sh(&format!("sleep infinity <{drive} >/dev/null 2>&1 & echo $!"));
    host.wait_for(&format!("grep -x sleep /proc/{id}/comm"));
    host.sh("echo yes >answer");
    host.wait_for("grep 'ended with' question.log");
    host.sh(&format!(
        "grep '(sleep) has {drive} open' question.log; grep 'ended with 1' question.log"
    ));
    assert_eq!(drive.changes(), before);
}

#[test]
#[ignore = "needs root"]
fn members_of_what_is_stopped_are_kept_until_their_tool_releases_them() {
    let host = Host::boot();
    let [one, two] = ["one", "two"].map(|name| host.drive(name));
    let lvm = format!("--driverloaded n --devices {one},{two}");
    host.sh(&format!("vgcreate {lvm} system {one} {two}"));
    assert_kept(&host, &two, &format!("'vgreduce GROUP {two}' and 'pvremove {two}'"));
    host.sh(&format!("vgreduce {lvm} system {two}; pvremove {lvm} {two}"));
    assert_ne!(host.listed("unused_devices", &two), Value::Null);

    host.sh(&format!("mkfs.btrfs -qf {one} {two}"));
    assert_kept(&host, &two, "one of several devices of a Btrfs");

    // The kernel may lack the driver for mdadm. This is the magic number, the version and the offset of a superblock 1.2.
    let raid = host.drive("raid");
    let [partition, _] = host.partition(&raid);
    host.sh(&format!(
        r"printf '\xfc\x4e\x2b\xa9\x01' | dd of={partition} bs=1 seek=4096
          printf '\x08' | dd of={partition} bs=1 seek=4240 conv=fsync"
    ));
    assert_kept(&host, &raid, &format!("mdadm --zero-superblock {partition}"));
}

#[test]
#[ignore = "needs root"]
fn a_closed_encrypted_drive_is_kept_while_the_next_boot_needs_it() {
    let host = Host::boot();
    let drive = host.drive("vault");
    host.sh(&format!(
        "printf secret | cryptsetup luksFormat -q --pbkdf pbkdf2 --pbkdf-force-iterations 1000 {drive} -
         echo \"vault UUID=$(cryptsetup luksUUID {drive}) none luks\" >/etc/crypttab"
    ));
    assert_kept(&host, &drive, &format!("/etc/crypttab has {drive} as the encrypted device vault"));
    host.sh("rm /etc/crypttab");
    add(&host, &format!("{drive} --wipe --yes"));
}

#[test]
#[ignore = "needs root"]
fn each_disk_gets_a_label_of_its_own_and_a_network_device_waits_for_the_network() {
    let host = Host::boot();
    let [local, remote] = ["local", "remote"].map(|name| host.drive(name));
    host.sh(&format!(
        r#"cat >bin/lsblk <<END
#!/bin/sh
$(command -v lsblk) "\$@" | jq '(.blockdevices[] | select(.name == "{remote}").tran) = "iscsi"'
END
           chmod +x bin/lsblk"#
    ));
    let mut labels = vec!["torus".to_owned()];
    for (drive, options) in [(&local, "nofail,noatime"), (&remote, "nofail,noatime,_netdev")] {
        let dir = add(&host, &drive.to_string())["data_dir"].take();
        assert_eq!(host.sh(&format!("findmnt --fstab -no OPTIONS {dir}")), options);
        let label = host.sh(&format!("blkid --probe -o value -s LABEL {drive}"));
        assert!(label.starts_with("torus-") && !labels.contains(&label), "{label}");
        labels.push(label);
    }
}

#[test]
#[ignore = "needs root"]
fn a_repeated_command_finishes_a_disk_but_never_takes_its_copy() {
    let host = Host::boot();
    // Two of the three disks keep the majority.
    add(&host, "/srv/second --shared");
    let drive = host.drive("disk");
    let added = add(&host, &drive.to_string());
    let dir = added["data_dir"].as_str().unwrap();
    assert_eq!(add(&host, &format!("{drive} --wipe --yes")), added);
    host.wait_for("torusctl status | grep 'Metadata  3 copies'");
    host.sh(&format!("sync -f {dir}"));
    let copy = host.copy(&drive, "copy");
    assert_kept(&host, &copy, &format!("a copy of the disk in {dir}"));

    host.sh(&format!("systemctl stop torusd@40002; umount {dir}"));
    assert_untouched(&host, &copy, &format!("add {copy}"), "have the same UUID");
    host.sh(&format!("wipefs --all {copy}"));
    assert_untouched(&host, &drive, &format!("add {drive} --size 64MiB"), "another size");
    assert_eq!(add(&host, &drive.to_string()), added);
}

#[test]
#[ignore = "needs root"]
fn a_flaw_in_fstab_hides_no_drive_and_frees_none() {
    let host = Host::boot();
    let [blank, wanted] = ["blank", "wanted"].map(|name| host.drive(name));
    host.sh(&format!(
        r"mkfs.ext4 -q -L ledger {wanted}
          printf '# The old disk was\nremoved\nLABEL=ledger /opt ext4 nofail, noatime 0 2\n' >/etc/fstab"
    ));
    assert_eq!(host.listed("unused_devices", &blank)["content"], json!([]));
    assert_kept(&host, &wanted, "remove that line first");
    add(&host, &blank.to_string());
}
