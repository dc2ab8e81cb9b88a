//! `torusctl snapshot list`.

use std::cmp::Reverse;

use torus_client::clock::utc;
use torus_client::cluster::Cluster;
use torus_client::name::Source;
use torus_client::records::volumes::{ListedSnapshot, VolumeResult};
use torus_client::size::Bytes;
use torus_client::volumes::lineage::clones_of;
use torus_client::volumes::selection::{candidates, is_pattern, matches, means};
use torus_client::volumes::snapshots::snapshot_space;
use torus_client::{Failure, records};
use torus_host::output;
use torus_metadata::{Snapshot, Volume};

use crate::ctl::arguments::SnapshotOrder;
use crate::ctl::batch::LabelFilter;
use crate::report::{Report, cell, table};

struct Row<'a> {
    volume: &'a Volume,
    snapshot: &'a Snapshot,
    /// Bytes that only this snapshot needs, if that is known.
    frees: Option<u64>,
}

pub(super) async fn run(
    cluster: &Cluster,
    patterns: &[Source],
    order: SnapshotOrder,
    labels: &LabelFilter,
) -> Result<Report, Failure> {
    for volume in patterns.iter().map(Source::volume).filter(|name| !is_pattern(name)) {
        cluster.volume(volume).await?;
    }
    let volumes = candidates(cluster, patterns.iter().map(Source::volume)).await?;
    let is_meant = |volume: &Volume, snapshot: &Snapshot| {
        let is_named = |pattern: &Source| match pattern {
            Source::Volume(name) => means(name, volume),
            Source::Snapshot(name) => {
                means(&name.volume, volume) && matches(&name.snapshot, &snapshot.name)
            }
        };
        labels.matches(volume) && (patterns.is_empty() || patterns.iter().any(is_named))
    };
    let all =
        volumes.iter().flat_map(|volume| volume.listed_snapshots().map(move |it| (volume, it)));
    let found = all.filter(|(volume, snapshot)| is_meant(volume, snapshot));
    let mut rows: Vec<_> =
        found.map(|(volume, snapshot)| Row { volume, snapshot, frees: None }).collect();
    // The list of one volume needs only the metadata. Scripts rely on that.
    let is_plain = matches!(patterns, [Source::Volume(name)] if !is_pattern(name))
        && !matches!(order, SnapshotOrder::Frees);
    if !is_plain
        && !cluster.is_stale
        && let Err(failure) = measure(cluster, &mut rows).await
    {
        output::print_error(&format!(
            "the space of some snapshots is unknown: {}\n",
            failure.line()
        ));
    }
    match order {
        SnapshotOrder::Volume => rows.sort_by_key(|row| &row.volume.name),
        SnapshotOrder::Created => rows.sort_by_key(|row| row.snapshot.created_ms),
        SnapshotOrder::Size => rows.sort_by_key(|row| Reverse(row.snapshot.size)),
        SnapshotOrder::Frees => rows.sort_by_key(|row| Reverse(row.frees)),
    }
    let snapshots = rows.iter().map(|&Row { volume, snapshot, frees }| ListedSnapshot {
        volume: &volume.name,
        snapshot: records::snapshot(volume, snapshot, &volumes),
        frees,
    });
    let volume = if let [only] = patterns { only.volume() } else { "*" };
    let json = VolumeResult::Snapshots { volume, snapshots: snapshots.collect() };
    Ok(Report::new(text(&rows, &volumes), json))
}

async fn measure(cluster: &Cluster, rows: &mut [Row<'_>]) -> Result<(), Failure> {
    let connection = cluster.connect_for_blocks().await?;
    for rows in rows.chunk_by_mut(|a, b| a.volume.id == b.volume.id) {
        let usage = snapshot_space(&connection.services, rows[0].volume).await?;
        rows.iter_mut().for_each(|row| row.frees = usage.own.get(&row.snapshot.id).copied());
    }
    Ok(())
}

fn text(rows: &[Row<'_>], volumes: &[Volume]) -> String {
    let has_space = rows.iter().any(|row| row.frees.is_some());
    let has_protected = rows.iter().any(|row| row.snapshot.is_protected);
    let row = |Row { volume, snapshot, frees }: &Row<'_>| {
        let mut cells =
            vec![format!("{}@{}", volume.name, snapshot.name), Bytes(snapshot.size).to_string()];
        cells.extend(has_space.then(|| cell(frees.map(Bytes), "?")));
        cells.extend([utc(snapshot.created_ms), snapshot.readers.len().to_string()]);
        cells.extend(has_protected.then(|| cell(snapshot.is_protected.then_some("yes"), "-")));
        cells.push(clones_of(volume, snapshot, volumes).join(" "));
        cells
    };
    let mut heading = vec!["SNAPSHOT", ">VOLUME SIZE"];
    heading.extend(has_space.then_some(">FREES"));
    heading.extend(["CREATED", "?>OPEN"]);
    heading.extend(has_protected.then_some("PROTECTED"));
    heading.push("?CLONES");
    table(&heading, rows.iter().map(row))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use torus_client::fixtures::{clone_of, with_snapshots};
    use torus_metadata::SessionId;

    use super::*;

    #[test]
    fn snapshots_are_listed_oldest_first() {
        let mut disk = with_snapshots(1, "disk");
        disk.snapshots[1].readers.insert(SessionId(4));
        let volumes = [disk.clone(), clone_of(&disk, 2, "copy"), clone_of(&disk, 3, "other")];
        let row = |snapshot| Row { volume: &disk, snapshot, frees: None };
        let rows: Vec<_> = disk.snapshots.iter().map(row).collect();
        expect![[r#"
            SNAPSHOT  VOLUME SIZE  CREATED               OPEN  CLONES
            disk@mon     10.0 GiB  2023-11-14T22:13:20Z     0  copy other
            disk@tue     10.0 GiB  2023-11-14T22:13:20Z     1
        "#]]
        .assert_eq(&text(&rows, &volumes));
        expect![[r#"{"clones":["copy","other"],"created":"2023-11-14T22:13:20Z","created_ms":1700000000001,"head":{"blocks":1,"epoch":1,"inode":2,"position":{"block":0,"inode":1,"offset":0},"volume":1},"id":1,"name":"mon","owner":null,"protected":false,"readers":0,"size":10737418240}"#]].assert_eq(&records::to_json(records::snapshot(&disk, &disk.snapshots[0], &volumes)).to_string());
    }
}
