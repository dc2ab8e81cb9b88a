//! The screen of `torusctl status` in good and bad times.

use expect_test::{Expect, expect};
use torus_client::fixtures::{group, store};

use super::*;

/// What a majority says.
fn overview(up: &[bool], store: Store) -> Overview {
    Overview { group: group(up), store: Some(store), is_old: false, is_silent: false }
}

#[track_caller]
fn check(overview: &Overview, expected: Expect) {
    expected.assert_eq(&report(overview).text);
}

#[test]
fn all_is_well() {
    check(
        &overview(&[true, true, true], store(&[1, 2, 3], &[1, 2, 3])),
        expect![[r#"
            2 volumes are healthy.
            The cluster is healthy.

            Capacity  60.0 GiB, 15.0 GiB (25%) used
            Usable    28.5 GiB with 2 copies of each block
            Free      21.0 GiB
            Volumes   2, 1 in use, 20.0 GiB in size
            Copies    no volume lacks copies
            Metadata  2 copies, none can fail safely
            Hosts     1, none can fail safely

            ID  ADDRESS          STATE      SIZE           USED  VERSION
             1  127.0.0.1:40001  up     20.0 GiB  5.0 GiB (25%)  0.1.0
             2  127.0.0.1:40002  up     20.0 GiB  5.0 GiB (25%)  0.1.0
             3  127.0.0.1:40003  up     20.0 GiB  5.0 GiB (25%)  0.1.0
        "#]],
    );
}

#[test]
fn each_thing_that_is_wrong_has_a_line() {
    check(
        &overview(&[true, false, true], store(&[1, 2], &[1, 3])),
        expect![[r#"
            2 volumes are unavailable: myVolume, disk.
            The cluster is unavailable: see below what to do.

            Capacity  20.0 GiB, 5.0 GiB (25%) used
            Usable    19.0 GiB with 2 copies of each block
            Free      14.0 GiB
            Volumes   2, 1 in use, 20.0 GiB in size
            Copies    missing in 2 volumes
            Metadata  2 copies, 1 up: no majority
            Hosts     1, none can fail safely

            ID  ADDRESS          STATE         SIZE           USED  VERSION
             1  127.0.0.1:40001  up        20.0 GiB  5.0 GiB (25%)  0.1.0
             2  127.0.0.1:40002  down      20.0 GiB              ?  ?
             3  127.0.0.1:40003  draining  20.0 GiB  5.0 GiB (25%)  0.1.0

            To do:
            - too few hosts are up to change the metadata: start hosts until 2 of the 2 disks with a vote are up; if they are gone for good, see 'torusctl recover --help'
            - disk 2 (127.0.0.1:40002) is down: start it, or check its hardware and its network, or if it is gone for good, run 'torusctl peer remove 127.0.0.1:40002 --force'

            Notes:
            - disk 3 (127.0.0.1:40003) is being drained: keep it running until its last 5.0 GiB have moved, which waits for the disks that are down, or undo that with 'torusctl peer add 127.0.0.1:40003'
            - the volumes can grow to 20.0 GiB, and the disks have room for 19.0 GiB: add disks before they are full
        "#]],
    );
}

#[test]
fn without_a_leader_the_rest_is_unknown() {
    let group = group(&[false, true, false]);
    check(
        &Overview { group, store: None, is_old: false, is_silent: true },
        expect![[r#"
            The cluster is unavailable: see below what to do.

            Metadata  2 copies, 1 up: no majority

            ID  ADDRESS          ROLE     STATE  LAG  APPLIED  SNAPSHOT
             1  127.0.0.1:40001  voter    down     0        ?         ?
             2  127.0.0.1:40002  voter    up       1      120     1m 5s
             3  127.0.0.1:40003  learner  down     ?        ?         ?

            To do:
            - too few hosts agree on the metadata, so nothing can be changed: start hosts until 2 of the 2 disks with a vote are up; if they are gone for good, see 'torusctl recover --help'
            - disk 1 (127.0.0.1:40001) is down: start it, or check its hardware and its network
            - disk 3 (127.0.0.1:40003) is down: start it, or check its hardware and its network
        "#]],
    );
}

#[test]
fn without_a_majority_there_is_what_was_known_last() {
    let overview = overview(&[false, true, false], store(&[1, 2, 3], &[2]));
    check(
        &Overview { is_old: true, is_silent: true, ..overview },
        expect![[r#"
            2 volumes are unavailable: myVolume, disk.
            The cluster is unavailable: see below what to do.

            (the last state that one host knows; too few others are up to confirm it)
            Capacity  20.0 GiB, 5.0 GiB (25%) used
            Usable    28.5 GiB with 2 copies of each block
            Free      14.0 GiB
            Volumes   2, 1 in use, 20.0 GiB in size
            Copies    missing in 2 volumes
            Metadata  2 copies, 1 up: no majority
            Hosts     1, none can fail safely

            ID  ADDRESS          STATE  VOTE         SIZE           USED  VERSION
             1  127.0.0.1:40001  down   voter    20.0 GiB              ?  ?
             2  127.0.0.1:40002  up     voter    20.0 GiB  5.0 GiB (25%)  0.1.0
             3  127.0.0.1:40003  down   learner  20.0 GiB              ?  ?

            To do:
            - too few hosts agree on the metadata, so nothing can be changed: start hosts until 2 of the 2 disks with a vote are up; if they are gone for good, see 'torusctl recover --help'
            - disk 1 (127.0.0.1:40001) is down: start it, or check its hardware and its network
            - disk 3 (127.0.0.1:40003) is down: start it, or check its hardware and its network
        "#]],
    );
}

#[test]
fn a_leader_that_confirms_nothing_is_a_problem() {
    let overview = overview(&[true, true, true], store(&[1, 2, 3], &[1, 2, 3]));
    let problems = problems(&Overview { is_old: true, is_silent: true, ..overview });
    assert_eq!((problems.len(), problems[0].code), (1, ProblemCode::MetadataSilent));
    assert_eq!(Severity::of(&problems) as u8, 2);
}

#[test]
fn programs_get_the_same() {
    let report = report(&overview(&[true, true, false], store(&[1, 2, 3], &[1, 2])));
    expect![[r#"{"applied":120,"backups":{"defaults":[],"jobs":[],"volumes":[],"without_backup":[]},"block_size":524288,"block_spec":"crc,base","classes":[],"cluster":"00000000-0000-0000-0000-000000000007","cluster_name":null,"committed":120,"feature_level":11,"generation":1,"health":"degraded","hosts":{"count":1,"may_fail":0},"is_old":false,"joint":false,"layouts":[{"free":15032385536,"name":"2 copies","usable":30601641984,"volumes":2}],"leader":"127.0.0.1:40001","members":[{"address":"127.0.0.1:40001","applied":120,"feature_level":11,"id":1,"is_full":false,"lag":0,"role":"leader","snapshot_age_ms":65000,"state":"up","unsaved":20,"version":"0.1.0"},{"address":"127.0.0.1:40002","applied":120,"feature_level":11,"id":2,"is_full":false,"lag":1,"role":"voter","snapshot_age_ms":65000,"state":"up","unsaved":20,"version":"0.1.0"},{"address":"127.0.0.1:40003","applied":null,"feature_level":null,"id":3,"is_full":false,"lag":null,"role":"learner","snapshot_age_ms":null,"state":"down","unsaved":null,"version":null}],"peers":{"count":3,"days_left":null,"free":15032385536,"size":42949672960,"up":2,"usable":30601641984,"used":10737418240},"problems":[{"code":"peer-down","commands":["torusctl peer remove 127.0.0.1:40003 --force"],"message":"disk 3 (127.0.0.1:40003) is down: start it, or check its hardware and its network, or if it is gone for good, run 'torusctl peer remove 127.0.0.1:40003 --force'","severity":"warning"}],"protection":[{"cold_code":null,"replication":2,"survives":{"disks":0,"hosts":0},"volumes":["myVolume","disk"]}],"quorum_acked_ms":40,"redundancy":{"blocks":{"1":0,"2":0,"3":0,"4_or_more":0},"blocks_on_one_host":0,"bytes_per_second":0,"coded_blocks":0,"incomplete_blocks":0,"missing_bytes":0,"seconds_left":null,"unreadable_blocks":0},"revision":9,"ring":{"balanced":false,"blocks_to_move":0,"kind":"ketama","peers":3,"replication":2,"version":2},"sessions":4,"term":2,"volumes":{"count":2,"history_bytes":0,"in_use":1,"size":21474836480,"states":{"damaged":0,"degraded":0,"full":0,"healthy":2,"unavailable":0,"unknown":0}},"voters_max":5}"#]].assert_eq(&report.json.to_string());
}

#[test]
fn disks_are_grouped_by_host() {
    check(
        &torus_client::fixtures::cluster(3, "a* b* c*! a* b* c!"),
        expect![[r#"
            The cluster is degraded: it works, but needs attention.

            Capacity  80.0 GiB, 20.0 GiB (25%) used
            Usable    38.0 GiB with 3 copies of each block
            Free      28.0 GiB
            Volumes   0, 0 in use, 0 B in size
            Copies    no volume lacks copies
            Metadata  5 copies, no host can fail safely
            Hosts     3, none can fail safely

            ID  ADDRESS    STATE       SIZE            USED  VERSION  DEVICE
                a          2/2 up  40.0 GiB  10.0 GiB (25%)
             1    a:40001  up      20.0 GiB   5.0 GiB (25%)  0.1.0    /srv/1 on /dev/vd1
             4    a:40004  up      20.0 GiB   5.0 GiB (25%)  0.1.0    /srv/4 on /dev/vd4
                b          2/2 up  40.0 GiB  10.0 GiB (25%)
             2    b:40002  up      20.0 GiB   5.0 GiB (25%)  0.1.0    /srv/2 on /dev/vd2
             5    b:40005  up      20.0 GiB   5.0 GiB (25%)  0.1.0    /srv/5 on /dev/vd5
                c          0/2 up  40.0 GiB               ?
             3    c:40003  down    20.0 GiB               ?  ?        /srv/3 on /dev/vd3
             6    c:40006  down    20.0 GiB               ?  ?        /srv/6 on /dev/vd6

            To do:
            - host c (disks 3, 6) is down: start it, or check its hardware and its network, or if it is gone for good, run 'torusctl peer remove c:all --force'
        "#]],
    );
}
