//! The checks of requests.

use expect_test::{Expect, expect};

use super::*;

fn arguments(source: &str, format: Option<Format>, since: Option<&str>) -> Export {
    Export {
        source: source.parse().unwrap(),
        file: PathBuf::from("disk.img"),
        format,
        since: since.map(str::to_owned),
        force: false,
    }
}

#[track_caller]
fn check(source: &str, format: Option<Format>, since: Option<&str>, expected: Expect) {
    let plan = Selection::check(&arguments(source, format, since));
    expected.assert_eq(&plan.map_or_else(|error| error, |plan| format!("{plan:?}")));
}

#[test]
fn an_export_is_an_image_unless_a_stream_is_asked_for() {
    check(
        "disk",
        None,
        None,
        expect![[r#"Selection { source: Volume("disk"), format: Raw, since: None }"#]],
    );
    check(
        "disk@mon",
        None,
        None,
        expect![[
            r#"Selection { source: Snapshot(SnapshotName { volume: "disk", snapshot: "mon" }), format: Raw, since: None }"#
        ]],
    );
    check(
        "disk@mon",
        Some(Format::Stream),
        None,
        expect![[
            r#"Selection { source: Snapshot(SnapshotName { volume: "disk", snapshot: "mon" }), format: Stream, since: None }"#
        ]],
    );
}

#[test]
fn changes_are_a_stream_between_snapshots() {
    check(
        "disk@tue",
        None,
        Some("mon"),
        expect![[
            r#"Selection { source: Snapshot(SnapshotName { volume: "disk", snapshot: "tue" }), format: Stream, since: Some(SnapshotName { volume: "disk", snapshot: "mon" }) }"#
        ]],
    );
    check(
        "disk@tue",
        Some(Format::Stream),
        Some("disk@mon"),
        expect![[
            r#"Selection { source: Snapshot(SnapshotName { volume: "disk", snapshot: "tue" }), format: Stream, since: Some(SnapshotName { volume: "disk", snapshot: "mon" }) }"#
        ]],
    );
    check(
        "disk@tue",
        Some(Format::Raw),
        Some("mon"),
        expect!["--since writes a stream, not an image; leave out --format raw"],
    );
    check(
        "disk",
        None,
        Some("mon"),
        expect![
            "--since compares two snapshots: run 'torusctl snapshot create disk@NAME' and export disk@NAME"
        ],
    );
    check(
        "disk@tue",
        None,
        Some("log@mon"),
        expect![[r#"--since "log@mon" is not a snapshot of volume disk"#]],
    );
    check(
        "disk@tue",
        None,
        Some(""),
        expect![[r#"--since "" (empty) is not a snapshot of volume disk"#]],
    );
}
