//! Which arguments are accepted, and the errors for others.

use expect_test::{Expect, expect};

use super::*;

fn parse(line: &str) -> Result<Arguments, String> {
    let words = std::iter::once("torusctl").chain(line.split_whitespace());
    Arguments::try_parse_from(words).map_err(|error| error.to_string())
}

#[track_caller]
fn check(line: &str, expected: Expect) {
    let found = match parse(line) {
        Ok(arguments) => format!("{:?}", arguments.command),
        Err(error) => error.lines().next().unwrap_or_default().to_owned(),
    };
    expected.assert_eq(&found);
}

#[test]
fn the_seeds_commands_are_understood() {
    check(
        "init",
        expect![
            "Init(InitArguments { replication: None, no_ring: false, block_size: Bytes(524288), block_spec: BlockSpec([BlockLayer { kind: Crc, copies: None }, BlockLayer { kind: Base, copies: None }]), voters: None, unattended: false })"
        ],
    );
    check("peer add --all-peers", expect!["Peer(Add { peers: [], all_peers: true })"]);
    check(
        "volume create-block myVolume 10GiB",
        expect![[
            r#"Volume(Create(CreateVolume { name: "myVolume", size: Bytes(10737418240), rounding: Rounding { exact_size: false }, layers: Layers { block_spec: None, replication: None, encrypt: false }, start: Start { settings: Settings([]), schedules: Schedules { snapshots: None, backups: None, time: TimeOfDay { at: None, time_zone: None } }, store: None, existing: IfNotExists { if_not_exists: false } } }))"#
        ]],
    );
}

#[test]
fn every_command_is_understood() {
    check(
        "init --block-size 1MiB --block-spec crc,rep=3 --replication 3 --no-ring",
        expect![
            "Init(InitArguments { replication: Some(3), no_ring: true, block_size: Bytes(1048576), block_spec: BlockSpec([BlockLayer { kind: Crc, copies: None }, BlockLayer { kind: Replication, copies: Some(3) }, BlockLayer { kind: Base, copies: None }]), voters: None, unattended: false })"
        ],
    );
    check("member list", expect!["Member(List)"]);
    check(
        "member remove 3",
        expect!["Member(Remove { member: Id(NodeId(3)), dry_run: DryRun { dry_run: false } })"],
    );
    check("member transfer-leader", expect!["Member(TransferLeader { member: None })"]);
    check(
        "member transfer-leader 127.0.0.1:40001",
        expect![[
            r#"Member(TransferLeader { member: Some(Address(Address("127.0.0.1:40001"))) })"#
        ]],
    );
    check("member status", expect!["Member(Status)"]);
    check(
        "member voters 3",
        expect!["Member(Voters { number: 3, dry_run: DryRun { dry_run: false } })"],
    );
    check("watch", expect!["Watch(WatchArguments { kinds: [], from: None })"]);
    check(
        "watch heads lock --from 7",
        expect!["Watch(WatchArguments { kinds: [Heads, Locks], from: Some(7) })"],
    );
    check("ring get", expect!["Ring(Get)"]);
    check(
        "ring set-replication 3",
        expect!["Ring(SetReplication { replication: 3, dry_run: DryRun { dry_run: false } })"],
    );

    check("status", expect!["Status(StatusArguments { check: false })"]);
    check("status --check", expect!["Status(StatusArguments { check: true })"]);
    check("health", expect!["Health"]);
    check("version", expect!["Version"]);
    check("completion bash", expect!["Completion { shell: Bash }"]);
}

#[test]
fn the_commands_for_peers_are_understood() {
    check("peer list", expect!["Peer(List)"]);
    check(
        "peer add 127.0.0.1:40001 00000000-0000-0000-0000-000000000002",
        expect![[
            r#"Peer(Add { peers: [Address(Address("127.0.0.1:40001")), Uuid(PeerId(00000000-0000-0000-0000-000000000002))], all_peers: false })"#
        ]],
    );
    check(
        "peer drain 3 --no-wait",
        expect![
            "Peer(Drain { peers: [Id(NodeId(3))], no_wait: true, dry_run: DryRun { dry_run: false } })"
        ],
    );
    check(
        "peer replace 3 127.0.0.1:40003",
        expect![[
            r#"Peer(Replace { old: Id(NodeId(3)), new: Address(Address("127.0.0.1:40003")), force: false, lose_data: false, dry_run: DryRun { dry_run: false } })"#
        ]],
    );
    check(
        "peer promote 3 --instead-of 1",
        expect![
            "Peer(Promote { peer: Id(NodeId(3)), instead_of: Some(Id(NodeId(1))), dry_run: DryRun { dry_run: false } })"
        ],
    );
    check(
        "peer remove 127.0.0.1:40001 --force",
        expect![[
            r#"Peer(Remove { peers: [Address(Address("127.0.0.1:40001"))], force: true, lose_data: false, missing: IfExists { if_exists: false }, dry_run: DryRun { dry_run: false } })"#
        ]],
    );
    check(
        "peer blocks 127.0.0.1:40001 --with-places",
        expect![[
            r#"Peer(Blocks { peer: Address(Address("127.0.0.1:40001")), with_places: true })"#
        ]],
    );
}

#[test]
fn volumes_are_listed_shown_and_deleted() {
    check(
        "volume list",
        expect![
            "Volume(List(VolumeFilter { patterns: [], sort: None, in_use: false, deleted: false, labels: LabelFilter { label: [] } }))"
        ],
    );
    check("volume info disk", expect![[r#"Volume(Info { name: "disk" })"#]]);
    check(
        "volume delete disk",
        expect![[
            r#"Volume(Delete { names: Names { names: ["disk"] }, force: false, now: false, when_unused: false, batch: Batch { labels: LabelFilter { label: [] }, dry_run: false }, missing: IfExists { if_exists: false } })"#
        ]],
    );
}

#[test]
fn commands_on_volumes_are_understood() {
    check(
        "volume create-block disk 1GiB --replication 3 --block-spec crc",
        expect![[
            r#"Volume(Create(CreateVolume { name: "disk", size: Bytes(1073741824), rounding: Rounding { exact_size: false }, layers: Layers { block_spec: Some(BlockSpec([BlockLayer { kind: Crc, copies: None }, BlockLayer { kind: Base, copies: None }])), replication: Some(3), encrypt: false }, start: Start { settings: Settings([]), schedules: Schedules { snapshots: None, backups: None, time: TimeOfDay { at: None, time_zone: None } }, store: None, existing: IfNotExists { if_not_exists: false } } }))"#
        ]],
    );
    check(
        "volume delete disk --force",
        expect![[
            r#"Volume(Delete { names: Names { names: ["disk"] }, force: true, now: false, when_unused: false, batch: Batch { labels: LabelFilter { label: [] }, dry_run: false }, missing: IfExists { if_exists: false } })"#
        ]],
    );
    check("volume rename disk old", expect![[r#"Volume(Rename { name: "disk", to: "old" })"#]]);
    check(
        "volume resize disk 20GiB --discard --timeout 5",
        expect![[
            r#"Volume(Resize { words: ["disk", "20GiB"], discard: true, rounding: Rounding { exact_size: false }, limit: RequestLimit { timeout: 5s }, batch: Batch { labels: LabelFilter { label: [] }, dry_run: false } })"#
        ]],
    );
    check(
        "volume clone disk@mon copy",
        expect![[
            r#"Volume(Clone(CloneVolume { source: Snapshot(SnapshotName { volume: "disk", snapshot: "mon" }), name: "copy", more: [], as_of: None, size: None, rounding: Rounding { exact_size: false }, replication: Replication(None), start: Start { settings: Settings([]), schedules: Schedules { snapshots: None, backups: None, time: TimeOfDay { at: None, time_zone: None } }, store: None, existing: IfNotExists { if_not_exists: false } } }))"#
        ]],
    );
    check(
        "volume clone disk copy",
        expect![[
            r#"Volume(Clone(CloneVolume { source: Volume("disk"), name: "copy", more: [], as_of: None, size: None, rounding: Rounding { exact_size: false }, replication: Replication(None), start: Start { settings: Settings([]), schedules: Schedules { snapshots: None, backups: None, time: TimeOfDay { at: None, time_zone: None } }, store: None, existing: IfNotExists { if_not_exists: false } } }))"#
        ]],
    );
    check(
        "volume flatten copy",
        expect![[
            r#"Volume(Flatten { names: Names { names: ["copy"] }, batch: Batch { labels: LabelFilter { label: [] }, dry_run: false } })"#
        ]],
    );
    check(
        "volume import disk.img disk --size 1GiB",
        expect![[
            r#"Volume(Import { existing: IfNotExists { if_not_exists: false }, import: Import { file: "disk.img", name: "disk", size: Some(Bytes(1073741824)), rounding: Rounding { exact_size: false }, length: None, format: None, layers: Layers { block_spec: None, replication: None, encrypt: false }, compression: Compression(None), tiers: Tiers([]), force: false, fill: Fill { wait: false, rate: None } } })"#
        ]],
    );
    check(
        "volume import - disk --replication 2 --force",
        expect![[
            r#"Volume(Import { existing: IfNotExists { if_not_exists: false }, import: Import { file: "-", name: "disk", size: None, rounding: Rounding { exact_size: false }, length: None, format: None, layers: Layers { block_spec: None, replication: Some(2), encrypt: false }, compression: Compression(None), tiers: Tiers([]), force: true, fill: Fill { wait: false, rate: None } } })"#
        ]],
    );
    check(
        "volume export disk@mon disk.img --format raw --force",
        expect![[
            r#"Volume(Export(Export { source: Snapshot(SnapshotName { volume: "disk", snapshot: "mon" }), file: "disk.img", format: Some(Raw), since: None, force: true }))"#
        ]],
    );
    check(
        "volume export disk@tue - --since mon",
        expect![[
            r#"Volume(Export(Export { source: Snapshot(SnapshotName { volume: "disk", snapshot: "tue" }), file: "-", format: None, since: Some("mon"), force: false }))"#
        ]],
    );
}

#[test]
fn commands_on_snapshots_are_understood() {
    for words in [
        "create disk@mon log@mon --timeout 5",
        "list disk",
        "delete disk@mon --force",
        "restore disk@mon",
    ] {
        let parsed = parse(&format!("snapshot {words}")).map(|_| ());
        assert_eq!(parsed, Ok(()), "{words}");
    }
    check(
        "snapshot create disk@mon log@mon",
        expect![[
            r#"Snapshot(Create { names: [Snapshot(SnapshotName { volume: "disk", snapshot: "mon" }), Snapshot(SnapshotName { volume: "log", snapshot: "mon" })], as_of: None, limit: RequestLimit { timeout: 30s }, existing: IfNotExists { if_not_exists: false } })"#
        ]],
    );
}

#[test]
fn bad_snapshots_are_named() {
    check(
        "snapshot create disk",
        expect![[
            r#"Snapshot(Create { names: [Volume("disk")], as_of: None, limit: RequestLimit { timeout: 30s }, existing: IfNotExists { if_not_exists: false } })"#
        ]],
    );
    check("snapshot create", expect!["error: the following required arguments were not provided:"]);
    check(
        "snapshot delete disk@",
        expect![[
            r#"error: invalid value 'disk@' for '<VOLUME@SNAPSHOT>...': "disk@" is not a snapshot; write VOLUME@SNAPSHOT"#
        ]],
    );
    check(
        "snapshot restore @mon",
        expect![[
            r#"error: invalid value '@mon' for '<VOLUME@SNAPSHOT>...': "@mon" has no volume name; write VOLUME@SNAPSHOT"#
        ]],
    );
    check(
        "snapshot create a@b@c",
        expect![[
            r#"error: invalid value 'a@b@c' for '<VOLUME[@SNAPSHOT]>...': "a@b@c" has more than one @; write VOLUME@SNAPSHOT"#
        ]],
    );
    check(
        "snapshot create a@b --timeout 0",
        expect![
            "error: invalid value '0' for '--timeout <TIME>': write a time like 5m, or a number of seconds from 1 to 86400"
        ],
    );
    check(
        "volume export disk@ -",
        expect![[
            r#"error: invalid value 'disk@' for '<VOLUME[@SNAPSHOT]>': "disk@" is not a snapshot; write VOLUME@SNAPSHOT"#
        ]],
    );
    check(
        "volume export disk@mon - --format gzip",
        expect!["error: invalid value 'gzip' for '--format <FORMAT>'"],
    );
}

#[test]
fn global_options_stand_anywhere() {
    let cluster = |line| parse(line).map(|arguments| (arguments.cluster, arguments.json)).unwrap();
    let addresses: Vec<Address> =
        ["127.0.0.1:1", "node:2"].map(|address| address.parse().unwrap()).to_vec();
    assert_eq!(cluster("-C http://127.0.0.1:1,node:2 --json status"), (addresses.clone(), true));
    assert_eq!(cluster("status --cluster 127.0.0.1:1,node:2"), (addresses, false));
}

#[test]
fn nonsense_is_named() {
    check(
        "init --block-size 10XB",
        expect![[
            r#"error: invalid value '10XB' for '--block-size <SIZE>': "10XB" is not a size; write a number with a unit, like 512MiB, 20G or 1.5TiB"#
        ]],
    );
    check(
        "init --block-spec parity",
        expect![[
            r#"error: invalid value 'parity' for '--block-spec <SPEC>': unknown block layer "parity"; the layers are base, crc and rep=N"#
        ]],
    );
    check(
        "init --replication many",
        expect![
            "error: invalid value 'many' for '--copies <COPIES>': invalid digit found in string"
        ],
    );
    check(
        "volume create-block new 10XB",
        expect![[
            r#"error: invalid value '10XB' for '<SIZE>': "10XB" is not a size; write a number with a unit, like 512MiB, 20G or 1.5TiB"#
        ]],
    );
    check("peer add", expect!["error: the following required arguments were not provided:"]);
    check(
        "peer add --all-peers 127.0.0.1:40001",
        expect!["error: the argument '--all-peers' cannot be used with '[PEER]...'"],
    );
    check(
        "status -C nowhere:0",
        expect![[
            r#"error: invalid value 'nowhere:0' for '--cluster <HOST:PORT>': "nowhere:0" is not an address; write HOST:PORT, like 127.0.0.1:40000"#
        ]],
    );
}

#[test]
fn etcd_is_answered_with_a_sentence() {
    for line in ["--etcd 127.0.0.1:2379", "--etcd 127.0.0.1:2379 init", "peer list --etcd x:1"] {
        let error = parse(line).unwrap_err();
        assert!(error.contains("no etcd is needed"), "{line}: {error}");
    }
}

#[test]
fn commands_on_all_metadata_are_understood() {
    check("metadata backup -", expect![[r#"Metadata(Backup { file: "-", force: false })"#]]);
    check(
        "metadata backup --force a/b",
        expect![[r#"Metadata(Backup { file: "a/b", force: true })"#]],
    );
    check("metadata restore a", expect![[r#"Metadata(Restore { file: "a" })"#]]);
    check("metadata dump", expect!["Metadata(Dump { from: None })"]);
    check("metadata dump --from -", expect![[r#"Metadata(Dump { from: Some("-") })"#]]);
    check("metadata forget-lost", expect!["Metadata(ForgetLost)"]);
    check(
        "recover --data-dir d --yes",
        expect![[
            r#"Recover(RecoverArguments { data_dir: "d", peer_address: None, lose_data: false, yes: true })"#
        ]],
    );
    check("recover --yes", expect!["error: the following required arguments were not provided:"]);
}

#[test]
fn the_usual_short_names_work() {
    for line in ["volume ls", "volume show db", "volume rm db", "backup store rm nas", "ring show"]
    {
        let words = ["torusctl"].into_iter().chain(line.split(' '));
        assert!(Arguments::try_parse_from(words).is_ok(), "{line}");
    }
}
