//! `torusctl volume list` and `info`.

mod space;

use std::cmp::Reverse;

use space::Space;
use torus_client::clock::{Second, span, utc};
use torus_client::cluster::Cluster;
use torus_client::metadata::Metadata;
use torus_client::records::volumes::{ListedRecord, VolumeResult, all_listed, shown};
use torus_client::size::{self, Bytes};
use torus_client::status::backups::BackupStatus;
use torus_client::status::causes;
use torus_client::status::volumes::VolumeHealth;
use torus_client::text::{count, may_fail, some_names};
use torus_client::volumes::history::{covered_text, replay_text};
use torus_client::volumes::lineage::{clones, is_leftover, parent};
use torus_client::volumes::selection::{candidates, means};
use torus_client::volumes::{deletion, losses, rules, settings};
use torus_client::{Failure, records};
use torus_metadata::{Snapshot, Volume};

use crate::ctl::arguments::{VolumeFilter, VolumeOrder};
use crate::ctl::tables;
use crate::report::{Report, Tone, cell, table};

pub(super) async fn list(cluster: &Cluster, filter: &VolumeFilter) -> Result<Report, Failure> {
    let names = filter.patterns.iter().filter(|_| !filter.deleted).map(String::as_str);
    cluster.reach().await?;
    let (metadata, live) =
        tokio::try_join!(Metadata::without_volumes(cluster), candidates(cluster, names))?;
    let metadata = metadata.with(cluster, live).await?;
    let mut volumes =
        if filter.deleted { deletion::deleted(cluster).await? } else { metadata.volumes.clone() };
    if !filter.patterns.is_empty() {
        volumes.retain(|it| filter.patterns.iter().any(|pattern| means(pattern, it)));
    }
    volumes.retain(|it| filter.labels.matches(it) && (!filter.in_use || it.user().is_some()));
    let sort = |volumes: &mut [Volume], order| match order {
        VolumeOrder::Name => volumes.sort_by(|a, b| a.name.cmp(&b.name)),
        VolumeOrder::Size => volumes.sort_by_key(|volume| Reverse(volume.size)),
        VolumeOrder::Used => volumes.sort_by_key(|volume| Reverse(metadata.used(volume))),
    };
    // Without --sort, programs get the order of the IDs.
    if let Some(order) = filter.sort {
        sort(&mut volumes, order);
    }
    let records = all_listed(&volumes, &metadata);
    sort(&mut volumes, filter.sort.unwrap_or(VolumeOrder::Name));
    let text = if filter.deleted {
        trash_text(&volumes, &metadata)
    } else {
        list_text(&volumes, &metadata)
    };
    Ok(Report::new(text, VolumeResult::Volumes { volumes: records }))
}

fn trash_text(volumes: &[Volume], metadata: &Metadata) -> String {
    let row = |(volume, verdict): (&Volume, VolumeHealth)| {
        let [size, used] = [volume.size, metadata.used(volume)].map(|it| Bytes(it).to_string());
        vec![
            volume.name.clone(),
            volume.id.to_string(),
            size,
            used,
            cell(deletion::deleted_ms(volume).map(utc), "-"),
            cell(volume.trashed.map(|it| span(it.left_ms)), "its clones"),
            Tone::from(verdict.state()).paint(verdict.state()),
        ]
    };
    table(
        &["NAME", ">ID", "?>SIZE", "?>USED", "DELETED", "KEPT FOR", "STATE"],
        volumes.iter().zip(metadata.judge(volumes)).map(row),
    )
}

pub(super) async fn info(cluster: &Cluster, name: &str) -> Result<Report, Failure> {
    let volume = cluster.volume(name).await?;
    let metadata = Metadata::around(cluster, &volume).await?;
    let space = Space::read(cluster, &volume).await;
    let mut text = info_text(&volume, &metadata, &space);
    let loss = losses::describe(cluster, &volume, &metadata).await?;
    text.extend(loss.as_ref().map(|it| format!("\n{}", super::losses::list(&volume.name, it))));
    let copies = BackupStatus::read(cluster, std::slice::from_ref(&volume)).await?;
    if !copies.targets.is_empty() {
        text += &format!("\n{}", tables::backups::list(&copies, &copies.targets));
    }
    let json = VolumeResult::Info {
        space: space.ok().map(|space| space.record(&volume)),
        volume: Box::new(ListedRecord { loss, ..shown(&volume, &metadata) }),
        backups: records::status::backups(&copies),
    };
    Ok(Report::new(text, json))
}

fn list_text(volumes: &[Volume], metadata: &Metadata) -> String {
    if metadata.volumes.is_empty() {
        return "There are no volumes; 'torusctl volume create NAME SIZE' creates one.\n"
            .to_owned();
    }

    let has_clones = volumes.iter().any(|volume| volume.parent.is_some());
    let columns = settings::columns(volumes);
    let row = |(volume, verdict): (&Volume, VolumeHealth)| {
        let mut cells = vec![
            volume.name.clone(),
            Bytes(volume.size).to_string(),
            Bytes(metadata.used(volume)).to_string(),
            volume.copies(&metadata.ring).to_string(),
            volume.listed_snapshots().count().to_string(),
        ];
        cells.extend(columns.iter().map(|(_, value)| cell(value(volume), "-")));
        cells.extend(has_clones.then(|| cell(parent(volume, &metadata.volumes), "-")));
        cells.push(Tone::from(verdict.state()).paint(verdict.state()));
        cells.push(cell(volume.user(), "-"));
        cells
    };
    let mut heading = vec!["NAME", ">SIZE", ">USED", "?>COPIES", "?>SNAPSHOTS"];
    let details = Vec::from_iter(columns.iter().map(|(name, _)| format!("?{name}")));
    heading.extend(details.iter().map(String::as_str));
    heading.extend(has_clones.then_some("?CLONE OF"));
    heading.extend(["STATE", "IN USE BY"]);
    let mut notes: String = volumes.iter().filter_map(leftover).collect();
    let lost = volumes.iter().filter(|it| it.lost_client.is_some()).map(|it| &*it.name);
    if lost.clone().next().is_some() {
        notes += &format!("The client of {} was lost: see 'torusctl status'.\n", some_names(lost));
    }
    table(&heading, volumes.iter().zip(metadata.judge(volumes)).map(row)) + &notes
}

/// A note on a volume whose import was killed.
fn leftover(volume: &Volume) -> Option<String> {
    let name = &volume.name;
    is_leftover(volume).then(|| {
        format!("An interrupted import left {name}: 'torusctl volume delete {name}' deletes it.\n")
    })
}

fn state_lines(volume: &Volume, metadata: &Metadata) -> Vec<(&'static str, String)> {
    let verdict = metadata.verdict(volume);
    let hosts = Vec::from_iter(metadata.hosts_of(&verdict.awaited));
    let mut lines = vec![("State", causes::line(volume, &verdict, metadata.level))];
    lines.extend(verdict.since_ms.map(|ms| ("Since", utc(ms))));
    lines.extend((!hosts.is_empty()).then(|| ("Waits for", hosts.join(", "))));
    lines.extend(verdict.may_fail().map(|hosts| ("Hosts", may_fail(hosts, None))));
    lines
}

fn info_text(volume: &Volume, metadata: &Metadata, space: &Result<Space, Failure>) -> String {
    let mut lines = vec![
        ("Name", volume.name.clone()),
        ("Size", size::of_volume(volume.size)),
        ("Used", Bytes(metadata.used(volume)).to_string()),
        ("Copies", volume.copies(&metadata.ring).to_string()),
        ("In use by", cell(volume.user(), "nobody")),
    ];
    lines.splice(1..1, state_lines(volume, metadata));
    let sharers: Vec<&str> = volume.sharers.values().map(String::as_str).collect();
    lines.extend((!sharers.is_empty()).then(|| ("Shared by", sharers.join(", "))));
    let lost = volume.lost_client.as_ref();
    lines.extend(
        lost.map(|it| ("Lost client", format!("{} {}", it.owner, causes::disconnect(it.cause)))),
    );
    lines.extend(volume.mirror.clone().map(|mirror| ("Mirror", mirror)));
    let feed = || records::feed(volume).map(|feed| ("Feed", feed.to_owned()));
    lines.extend(replay_text(volume).map(|text| ("Replaying", text)).or_else(feed));
    lines.extend(
        settings::describe(volume).into_iter().filter_map(|(name, value)| Some((name, value?))),
    );
    if volume.history.is_some() {
        let covered = covered_text(volume, Second::now());
        let more = (covered.len() > 1)
            .then(|| format!(", and {} before", count(covered.len() - 1, "span")));
        let bytes = Bytes(volume.history_bytes(metadata.global.block_size));
        lines.extend(
            covered
                .last()
                .map(|last| ("History covers", format!("{last}{}", more.unwrap_or_default()))),
        );
        lines.push(("History takes", format!("about {bytes} per copy")));
    }
    lines.extend(volume.key.is_some().then(|| ("Encrypted", "yes".to_owned())));
    lines.extend(parent(volume, &metadata.volumes).map(|parent| ("Clone of", parent)));
    let clones = clones(volume, &metadata.volumes);
    if !clones.is_empty() {
        lines.push(("Clones", clones.join(", ")));
    }
    let snapshot = |snapshot: &Snapshot| {
        let own = space.as_ref().ok().and_then(|space| space.own(snapshot.id)).map(Bytes);
        let own = own.map_or_else(String::new, |own| format!(" ({own} of its own)"));
        snapshot.name.clone() + &own
    };
    let snapshots: Vec<String> = volume.listed_snapshots().map(snapshot).collect();
    if !snapshots.is_empty() {
        lines.push(("Snapshots", snapshots.join(", ")));
    }
    match space {
        Ok(space) => lines.extend(space.lines(volume.is_compressed)),
        Err(failure) => lines.push(("Stored", format!("unknown ({})", failure.line()))),
    }
    let width = lines.iter().map(|(name, _)| name.len() + 1).max().unwrap_or_default();
    let line = |(name, value): (&str, String)| {
        let name = format!("{name}:");
        format!("{name:width$}  {value}\n")
    };
    let text: String = lines.into_iter().map(line).collect();
    let notes: String =
        rules::standing(volume, metadata).iter().map(|it| it.sentence() + "\n").collect();
    text + &leftover(volume).unwrap_or_default() + &notes
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use torus_blockstore::{BlockIndex, Epoch, INodeIndex};
    use torus_client::fixtures::{clone_of, metadata, volume, with_snapshots};
    use torus_metadata::{RingVersion, Window};

    use super::*;

    fn with(volumes: Vec<Volume>) -> Metadata {
        Metadata { volumes, ..metadata(&[1, 2]) }
    }

    /// What `volume info` prints if the checkpoint cannot be read.
    fn info_of(metadata: &Metadata, index: usize) -> String {
        let space = Err(Failure::failed("no disk answers"));
        info_text(&metadata.volumes[index], metadata, &space)
    }

    #[test]
    fn volumes_are_listed_by_name() {
        let metadata = with(vec![
            volume(1, "myVolume", None),
            volume(2, "disk", Some("host-1 (torusblk 77)")),
        ]);
        expect![[r#"
            NAME          SIZE  USED  COPIES  SNAPSHOTS  STATE    IN USE BY
            myVolume  10.0 GiB   0 B       2          0  healthy  -
            disk      10.0 GiB   0 B       2          0  healthy  host-1 (torusblk 77)
        "#]]
        .assert_eq(&list_text(&metadata.volumes, &metadata));
        expect![[r#"{"block_spec":"crc,base","class":null,"clones":[],"cold_after_ms":604800000,"cold_class":null,"cold_code":null,"compress":false,"encrypted":false,"epoch":2,"feed":null,"head":null,"history_budget":null,"history_min_ms":null,"history_ms":null,"home":"none","home_host":null,"hosts_may_fail":null,"id":2,"in_use_by":"host-1 (torusblk 77)","incomplete":false,"inode_index":4,"labels":{},"left_by_import":false,"limits":{"burst_ms":null,"bytes_per_second":null,"iops":null},"lost_client":null,"mirror":null,"name":"disk","parent":null,"replication":2,"requests":[],"shared_by":[],"size":10737418240,"snapshots":[],"state":"healthy","state_reason":null,"state_since_ms":null,"used":0,"waits_for":[],"windows":[]}"#]].assert_eq(&records::to_json(records::volumes::listed(&metadata.volumes[1], &metadata)).to_string());
        expect![[r#"
            Name:       myVolume
            State:      healthy
            Size:       10.0 GiB
            Used:       0 B
            Copies:     2
            In use by:  nobody
            Stored:     unknown (no disk answers)
        "#]]
        .assert_eq(&info_of(&metadata, 0));
    }

    #[test]
    fn data_is_counted_with_the_log_since_the_last_checkpoint() {
        let metadata = with(vec![]);
        let mut disk = with_snapshots(1, "disk");
        let head = disk.head.as_mut().unwrap();
        (head.used_bytes, head.position.block) = (1 << 30, BlockIndex(10));
        let window = |first| Window {
            layout: None,
            epoch: Epoch(2),
            inode: INodeIndex(1),
            ring: RingVersion(1),
            excluded: [].into(),
            first: BlockIndex(first),
            count: 128,
            after: None,
        };
        assert_eq!(metadata.used(&disk), 1 << 30);
        disk.windows = vec![window(0)];
        assert_eq!(metadata.used(&disk), 1 << 30, "the newest window may be empty");
        disk.windows.push(window(128));
        assert_eq!(metadata.used(&disk), (1 << 30) + 118 * (512 << 10));
        disk.size = 1 << 30;
        assert_eq!(metadata.used(&disk), 1 << 30, "overwritten data counts once");
        let clone = Volume { head: disk.head.clone(), ..clone_of(&disk, 2, "copy") };
        assert_eq!(metadata.used(&clone), 0, "its data is in the blocks of the parent");
    }

    #[test]
    fn clones_are_shown_with_their_parents() {
        let disk = with_snapshots(1, "disk");
        let left = volume(4, "new.importing-1a2b3c4d", None);
        let metadata = with(vec![disk.clone(), clone_of(&disk, 2, "copy"), left]);
        expect![[r#"
            NAME                        SIZE  USED  COPIES  SNAPSHOTS  CLONE OF  STATE    IN USE BY
            disk                    10.0 GiB   0 B       2          2  -         unknown  -
            copy                    10.0 GiB   0 B       2          0  disk@mon  healthy  -
            new.importing-1a2b3c4d  10.0 GiB   0 B       2          0  -         healthy  -
            An interrupted import left new.importing-1a2b3c4d: 'torusctl volume delete new.importing-1a2b3c4d' deletes it.
        "#]]
        .assert_eq(&list_text(&metadata.volumes, &metadata));
        expect![[r#"
            Name:       disk
            State:      unknown (its copies have not been counted since the last change)
            Size:       10.0 GiB
            Used:       0 B
            Copies:     2
            In use by:  nobody
            Clones:     copy
            Snapshots:  mon, tue
            Stored:     unknown (no disk answers)
        "#]]
        .assert_eq(&info_of(&metadata, 0));
        expect![[r#"
            Name:       copy
            State:      healthy
            Size:       10.0 GiB
            Used:       0 B
            Copies:     2
            In use by:  nobody
            Clone of:   disk@mon
            Stored:     unknown (no disk answers)
        "#]]
        .assert_eq(&info_of(&metadata, 1));
    }
}
