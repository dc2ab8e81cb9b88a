//! Which devices may be formatted, and what the user is told about the others.

use std::path::Path;

use expect_test::{Expect, expect};

use super::*;
use crate::ctl::commands::disk::devices::tests::device;
use crate::ctl::commands::disk::survey::boot;
use crate::ctl::commands::disk::survey::users::Holder;
use crate::ctl::commands::disk::tenant::tests::{identity, roster};

/// The host has sdb with two partitions, and these further disks. A process has the device `open`.
#[track_caller]
fn check_use(name: &str, others: &[Device], open: &str, expected: Expect) {
    let parts = [device("sdb1", "part", &[]), device("sdb2", "part", &[])];
    let all = [&[device("sdb", "disk", &parts)], others].concat();
    let users = [
        User { number: open.to_owned(), holder: Holder::Process { id: 7, name: "kvm".to_owned() } },
        User { number: "sdl".to_owned(), holder: Holder::Loop("/dev/loop3".into()) },
    ];
    let device = all.iter().flat_map(Device::tree).find(|device| device.number == name).unwrap();
    let found = present_use(device, &all, &users);
    expected.assert_eq(&found.map_or("free".to_owned(), |obstacle| obstacle.failure().line()));
}

#[test]
fn a_device_that_a_process_has_open_is_in_use_with_all_that_overlaps_it() {
    check_use("sdb", &[], "", expect!["free"]);
    check_use(
        "sdb",
        &[],
        "sdb",
        expect![
            "process 7 (kvm) has /dev/sdb open; stop that program, or take the device away from it"
        ],
    );
    check_use(
        "sdb",
        &[],
        "sdb2",
        expect![
            "process 7 (kvm) has /dev/sdb2 open; stop that program, or take the device away from it"
        ],
    );
    check_use(
        "sdb1",
        &[],
        "sdb",
        expect![
            "process 7 (kvm) has /dev/sdb open; stop that program, or take the device away from it"
        ],
    );
    check_use("sdb1", &[], "sdb2", expect!["free"]);
}

#[test]
fn a_device_that_the_kernel_uses_is_never_formatted() {
    let mut swap = device("sdc1", "part", &[]);
    swap.mountpoint = Some("[SWAP]".to_owned());
    check_use(
        "sdc",
        &[device("sdc", "disk", &[swap])],
        "",
        expect!["/dev/sdc1 is in use as [SWAP]"],
    );
    let raid = [device("sdc", "disk", &[device("md0", "raid1", &[])])];
    check_use(
        "sdc",
        &raid,
        "",
        expect![
            "it belongs to /dev/md0 (raid1); if that is no longer needed, stop it with 'mdadm --stop'"
        ],
    );
    check_use("md0", &raid, "sdc", expect!["free"]);
    check_use(
        "sdl",
        &[device("sdl", "disk", &[])],
        "",
        expect![
            "/dev/sdl is below the loop device /dev/loop3; release it with 'losetup --detach /dev/loop3'"
        ],
    );
}

#[test]
fn a_second_path_to_a_drive_in_use_is_no_copy() {
    let mut first = device("sdc", "disk", &[]);
    first.wwn = Some("0x5000".to_owned());
    let mut second = device("sdd", "disk", &[]);
    (second.wwn, second.drive) = (first.wwn.clone(), first.drive.clone());
    let mut paths = [first, second];
    check_use("sdd", &paths, "", expect!["free"]);
    check_use("sdd", &paths, "sdc", expect!["it is another path to /dev/sdc, which is in use"]);
    paths[1].wwn = Some("0x5001".to_owned());
    check_use("sdd", &paths, "sdc", expect!["free"]);
}

#[test]
fn some_devices_are_of_no_use() {
    let check = |disk: &Device, identities: &[Identity], expected: Expect| {
        expected.assert_eq(&text(of(
            &[part(disk, "ext4", identities)],
            None,
            false,
            &[],
            &roster(),
        )));
    };
    let mut disk = device("sdc", "disk", &[]);
    disk.size = 1 << 20;
    check(&disk, &[], expect!["it has 1.0 MiB, and needs at least 1.0 GiB"]);
    disk.is_read_only = true;
    check(&disk, &[], expect!["it is read-only"]);
    // The peer is named all the same.
    check(
        &disk,
        &[identity(9, 8)],
        expect![
            "/dev/sdc has the data of disk #9 of another Torus cluster, #8; if its cluster no longer needs it, erase it with 'wipefs --all /dev/sdc'"
        ],
    );
    let nbd = device("nbd0", "disk", &[device("nbd0p1", "part", &[])]);
    check_use(
        "nbd0p1",
        &[nbd],
        "",
        expect!["it is on an NBD disk, which may depend on this cluster"],
    );
}

fn part<'a>(device: &'a Device, kind: &str, identities: &[Identity]) -> Part<'a> {
    let signature = Signature {
        kind: kind.to_owned(),
        uuid: Some("abc-1".to_owned()),
        label: Some("my data".to_owned()),
        usage: kind.ends_with("raid_member").then(|| "raid".to_owned()),
        is_spread: false,
    };
    let signatures = Vec::from_iter((!kind.is_empty()).then_some(signature));
    Part { device, signatures, identities: Ok(identities.to_vec()) }
}

fn text(verdict: Usability) -> String {
    match verdict {
        Usability::Unused { content } => format!("unused: {}", content.join(", ")),
        Usability::Refused(obstacle) => obstacle.failure().line(),
    }
    .replace("00000000-0000-0000-0000-00000000000", "#")
}

/// sdb has a partition with a signature of this kind, and with the data of these peers.
#[track_caller]
fn check(kind: &str, identities: &[Identity], references: &[Reference], expected: Expect) {
    let (disk, mut first) = (device("sdb", "disk", &[]), device("sdb1", "part", &[]));
    first.partuuid = Some("def-2".to_owned());
    let parts = [part(&disk, "", &[]), part(&first, kind, identities)];
    expected.assert_eq(&text(of(&parts, None, false, references, &roster())));
}

#[test]
fn a_member_of_something_that_is_stopped_is_released_by_its_own_tool() {
    check(
        "LVM2_member",
        &[],
        &[],
        expect![[
            r#"/dev/sdb1 is a physical volume of LVM, with a signature of LVM2_member named "my data"; if it is no longer needed, release it with 'vgreduce GROUP /dev/sdb1' and 'pvremove /dev/sdb1'; 'pvs /dev/sdb1' shows its group"#
        ]],
    );
    check(
        "linux_raid_member",
        &[],
        &[],
        expect![[
            r#"/dev/sdb1 is a member of a RAID, with a signature of linux_raid_member named "my data"; if it is no longer needed, release it with 'mdadm --zero-superblock /dev/sdb1'"#
        ]],
    );
    check(
        "zfs_member",
        &[],
        &[],
        expect![[
            r#"/dev/sdb1 is a member of a ZFS pool, with a signature of zfs_member named "my data"; if it is no longer needed, release it with 'zpool labelclear /dev/sdb1'"#
        ]],
    );
    check(
        "via_raid_member",
        &[],
        &[],
        expect![[
            r#"/dev/sdb1 is a member of a RAID or a pool, with a signature of via_raid_member named "my data"; if it is no longer needed, release it with 'wipefs --all /dev/sdb1'"#
        ]],
    );
}

#[test]
fn a_partition_of_a_member_is_a_member() {
    let (disk, first) = (device("sdb", "disk", &[]), device("sdb1", "part", &[]));
    let whole = part(&disk, "isw_raid_member", &[]);
    let verdict = of(&[part(&first, "", &[])], Some(&whole), true, &[], &roster());
    assert!(
        matches!(verdict, Usability::Refused(Obstacle::Member { part, .. }) if part == disk.path)
    );
}

#[test]
fn the_disk_of_a_peer_stays_until_the_peer_has_left() {
    check(
        "ext4",
        &[identity(9, 7), identity(2, 7)],
        &[],
        expect![
            "/dev/sdb1 has the data of disk 2 (127.0.0.1:40002) of this cluster; mount the disk in its place and start its service, or give it up with 'torusctl peer remove 2 --force' first"
        ],
    );
    check(
        "ext4",
        &[identity(1, 7)],
        &[],
        expect![
            "/dev/sdb1 has a copy of the disk in /srv/one; if this is the copy and nobody needs it, erase it with 'wipefs --all /dev/sdb1'"
        ],
    );
    check(
        "ext4",
        &[identity(9, 8)],
        &[],
        expect![
            "/dev/sdb1 has the data of disk #9 of another Torus cluster, #8; if its cluster no longer needs it, erase it with 'wipefs --all /dev/sdb1'"
        ],
    );
    check(
        "ext4",
        &[identity(9, 7)],
        &[],
        expect![[
            r#"unused: the partition /dev/sdb1 of 1.0 TiB with a signature of ext4 named "my data" with the old data of disk #9 of this cluster"#
        ]],
    );
}

#[test]
fn a_file_system_that_cannot_be_searched_stays() {
    let disk = device("sdb", "disk", &[]);
    let parts = [Part { identities: Err(Failure::failed("no xfs_db")), ..part(&disk, "xfs", &[]) }];
    expect!["/dev/sdb may have data of Torus, but cannot be searched (no xfs_db); if nobody needs its data, erase it with 'wipefs --all /dev/sdb'"].assert_eq(&text(of(&parts, None, false, &[], &roster())));
}

#[test]
fn an_encrypted_device_stays_if_the_next_boot_needs_it() {
    check(
        "crypto_LUKS",
        &[],
        &boot::of_crypttab(b"# a UUID=abc-1\nb UUID=x none"),
        expect![[
            r#"unused: the partition /dev/sdb1 of 1.0 TiB with a signature of crypto_LUKS named "my data""#
        ]],
    );
    check(
        "crypto_LUKS",
        &[],
        &boot::of_crypttab(b"vault UUID=ABC-1 none luks"),
        expect![
            "/etc/crypttab has /dev/sdb1 as the encrypted device vault; remove it there first, or the next boot may fail"
        ],
    );
    check(
        "",
        &[],
        &boot::of_crypttab(b"plain /dev/sdb /dev/urandom swap"),
        expect![
            "/etc/crypttab has /dev/sdb as the encrypted device plain; remove it there first, or the next boot may fail"
        ],
    );
    check(
        "crypto_LUKS",
        &[],
        &boot::of_command_line("ro rd.luks.name=abc-1=root"),
        expect![
            "the kernel's command line has /dev/sdb1 as an encrypted device; remove it there first, or the next boot may fail"
        ],
    );
}

#[test]
fn every_way_to_name_a_device_counts() {
    let unit = boot::of_unit(Path::new("srv.mount"), "[Mount]\nWhat = LABEL=my data\nWhere=/srv");
    let fstab = |line: &str| boot::of_fstab(format!("removed\n{line}").as_bytes());
    let crypttab = |line: &str| boot::of_crypttab(line.as_bytes());
    for references in [
        Vec::from_iter(unit),
        fstab("UUID=\"abc-1\" /srv ext4 defaults 0 2"),
        fstab("LABEL=my\\040data /srv ext4 defaults, noatime 0 2"),
        fstab("PARTUUID=DEF-2 /srv"),
        fstab("/dev/disk/by-uuid/abc-1 none swap"),
        crypttab("vault UUID=x /key:UUID=abc-1"),
        crypttab("vault UUID=x /dev/sdb:/key keyscript=passdev"),
        crypttab("vault UUID=x none luks,header=/dev/sdb"),
        boot::of_command_line("luks.uuid=luks-abc-1"),
    ] {
        let mut disk = device("sdb", "disk", &[]);
        disk.partuuid = Some("def-2".to_owned());
        let verdict = of(&[part(&disk, "ext4", &[])], None, false, &references, &roster());
        assert!(matches!(verdict, Usability::Refused(Obstacle::Needed { .. })), "{references:?}");
    }
}

#[test]
fn the_line_of_a_mounted_disk_is_not_blamed_for_its_copy() {
    let mut references = boot::of_fstab(b"UUID=abc-1 /srv ext4");
    check(
        "ext4",
        &[],
        &references,
        expect![
            "/etc/fstab has /dev/sdb1 as /srv; remove that line first, or the next boot may fail"
        ],
    );
    references[0].mounted = Some("/dev/sdc".into());
    check(
        "ext4",
        &[],
        &references,
        expect![
            "/etc/fstab has /dev/sdb1 as /srv, where /dev/sdc is mounted; the next boot may mount either; if this is a copy that nobody needs, erase it with 'wipefs --all /dev/sdb1'"
        ],
    );
}

#[test]
fn data_without_a_signature_is_not_blank() {
    let disk = device("sdb", "disk", &[]);
    let content = |is_zero| text(of(&[part(&disk, "", &[])], None, is_zero, &[], &roster()));
    assert_eq!([true, false].map(content), ["unused: ", "unused: data of an unknown kind"]);
}
