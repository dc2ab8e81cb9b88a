//! `torusctl snapshot`.

mod list;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::OnceCell;
use torus_client::Failure;
use torus_client::clock::{Second, utc};
use torus_client::cluster::Cluster;
use torus_client::name::{SnapshotName, Source};
use torus_client::records::volumes::VolumeResult;
use torus_client::volumes::history::undo_text;
use torus_client::volumes::operations::delete_snapshot;
use torus_client::volumes::selection;
use torus_client::volumes::snapshots::{self, Retired, Space, reclaim};
use torus_metadata::{Snapshot, Volume};

use crate::ctl::arguments::SnapshotCommand;
use crate::ctl::batch::Batch;
use crate::ctl::progress::Progress;
use crate::ctl::repeat::IfNotExists;
use crate::report::Report;

pub(super) async fn run(cluster: &Cluster, command: &SnapshotCommand) -> Result<Report, Failure> {
    match command {
        SnapshotCommand::Create { names, as_of, limit, existing } => {
            let names = &named(names, as_of.unwrap_or_else(Second::now));
            let created = match as_of {
                Some(second) => keep(cluster, names, *second).await,
                None => create(cluster, names, limit.timeout).await,
            };
            accept_all(cluster, names, *existing, created).await
        }
        SnapshotCommand::List { patterns, sort, labels } => {
            list::run(cluster, patterns, *sort, labels).await
        }
        SnapshotCommand::Protect { names, batch } => protect(cluster, names, batch, true).await,
        SnapshotCommand::Unprotect { names, batch } => protect(cluster, names, batch, false).await,
        SnapshotCommand::Delete { names, force, when_unused, batch, missing } => {
            let all = &volumes_of(cluster, names).await?;
            let found = missing.narrow(names, async |it| selection::snapshots(all, it)).await?;
            missing.accept(
                match selection::snapshots(all, &found).and_then(|it| batch.labelled(it)) {
                    Ok(chosen) if *when_unused => retire(cluster, names, batch, &chosen).await,
                    Ok(chosen) => delete_all(cluster, names, batch, &chosen, *force).await,
                    Err(failure) => Err(failure),
                },
            )
        }
        SnapshotCommand::Restore { names, batch } => restore_all(cluster, names, batch).await,
    }
}

/// A volume alone gets a snapshot like `manual-20270102T130307Z`.
fn named(sources: &[Source], second: Second) -> Vec<SnapshotName> {
    let snapshot = format!("manual-{}", utc(second.ms()).replace(['-', ':'], ""));
    let name = |source: &Source| match source.clone() {
        Source::Snapshot(name) => name,
        Source::Volume(volume) => SnapshotName { volume, snapshot: snapshot.clone() },
    };
    sources.iter().map(name).collect()
}

/// At least the volumes of these snapshots, with their clones.
async fn volumes_of(cluster: &Cluster, names: &[SnapshotName]) -> Result<Vec<Volume>, Failure> {
    selection::candidates(cluster, names.iter().map(|name| &*name.volume)).await
}

/// If only some snapshots of a group exist, the others could not show the same moment.
async fn accept_all(
    cluster: &Cluster,
    names: &[SnapshotName],
    existing: IfNotExists,
    created: Result<Report, Failure>,
) -> Result<Report, Failure> {
    if existing.would_excuse(&created)
        && selection::snapshots(&volumes_of(cluster, names).await?, names).is_err()
    {
        return created.map_err(|it| it.context("only some of these snapshots exist"));
    }
    existing.accept(created)
}

async fn restore_all(
    cluster: &Cluster,
    names: &[SnapshotName],
    batch: &Batch,
) -> Result<Report, Failure> {
    let all = volumes_of(cluster, names).await?;
    let chosen = batch.labelled(selection::snapshots(&all, names)?)?;
    if let Some(pair) = chosen.windows(2).find(|pair| pair[0].0.id == pair[1].0.id) {
        let volume = &pair[0].0.name;
        return Err(Failure::usage(format!(
            "several snapshots of volume {volume} match; name one"
        )));
    }
    let connection = OnceCell::new();
    let job = async |&(volume, snapshot): &(&Volume, &Snapshot)| {
        let name = SnapshotName { volume: volume.name.clone(), snapshot: snapshot.name.clone() };
        let connection = connection.get_or_try_init(|| cluster.connect_for_blocks()).await?;
        snapshots::restore(cluster, connection, &name, &Progress::idle()).await?;
        let mut text = format!("Restored volume {} to {name}.\n", name.volume);
        if volume.history.is_some() {
            text += &undo_text(&[cluster.volume(&name.volume).await?]);
        }
        Ok(Report::new(
            text,
            VolumeResult::Restored { restored: name.to_string(), size: snapshot.size },
        ))
    };
    batch.each("restore", names, &chosen, job).await
}

async fn delete_all(
    cluster: &Cluster,
    names: &[SnapshotName],
    batch: &Batch,
    chosen: &[(&Volume, &Snapshot)],
    force: bool,
) -> Result<Report, Failure> {
    let trash = cluster.trash().await?;
    let last: BTreeMap<_, _> = chosen.iter().map(|(volume, it)| (volume.id, it.id)).collect();
    let unreclaimed = Cell::new(None);
    let job = async |&(volume, snapshot): &(&Volume, &Snapshot)| {
        let deleted = delete_snapshot(cluster, (volume, snapshot), force, &trash).await?;
        let name = format!("{}@{}", volume.name, snapshot.name);
        let mut text = format!("Deleted snapshot {name}.");
        let is_last = last[&volume.id] == snapshot.id;
        unreclaimed.set((!is_last).then(|| volume.name.clone()));
        if is_last {
            text += &format!(" {}", describe(reclaim(cluster, &volume.name).await?));
        }
        Ok(Report::new(text + "\n", VolumeResult::Deleted { deleted: &name })
            .with_warnings(deleted.warnings))
    };
    let mut report = batch.each("delete", names, chosen, job).await?;
    // The command stopped halfway through a volume. The report has the failure that matters.
    if let Some(volume) = unreclaimed.take()
        && let Ok(space) = reclaim(cluster, &volume).await
    {
        report.text = format!("{} {}\n", report.text.trim_end(), describe(space));
    }
    Ok(report)
}

async fn retire(
    cluster: &Cluster,
    names: &[SnapshotName],
    batch: &Batch,
    chosen: &[(&Volume, &Snapshot)],
) -> Result<Report, Failure> {
    let job = async |&(volume, snapshot): &(&Volume, &Snapshot)| {
        let name = format!("{}@{}", volume.name, snapshot.name);
        let (sentence, kept) = match snapshots::retire(cluster, volume, snapshot).await? {
            Retired::KeptAs(kept) => {
                (format!("It stays as {kept} until its clones and readers are gone."), Some(kept))
            }
            Retired::Deleted(space) => (describe(space).to_owned(), None),
        };
        let json = VolumeResult::Retired { deleted: &name, kept_as: kept };
        Ok(Report::new(format!("Deleted snapshot {name}. {sentence}\n"), json))
    };
    batch.each("delete", names, chosen, job).await
}

async fn protect(
    cluster: &Cluster,
    names: &[SnapshotName],
    batch: &Batch,
    is_protected: bool,
) -> Result<Report, Failure> {
    let job = async |&(volume, snapshot): &(&Volume, &Snapshot)| {
        let name = format!("{}@{}", volume.name, snapshot.name);
        snapshots::protect(cluster, volume, snapshot, is_protected).await?;
        let text = format!(
            "Snapshot {name} {}.\n",
            if is_protected { "is protected" } else { "can be deleted" }
        );
        Ok(Report::new(text, VolumeResult::Protected { name: &name, protected: is_protected })
            .with_changed(is_protected != snapshot.is_protected))
    };
    let (all, verb) =
        (volumes_of(cluster, names).await?, if is_protected { "protect" } else { "unprotect" });
    batch.each(verb, names, &batch.labelled(selection::snapshots(&all, names)?)?, job).await
}

async fn create(
    cluster: &Cluster,
    names: &[SnapshotName],
    limit: Duration,
) -> Result<Report, Failure> {
    snapshots::create(cluster, names, limit, &Progress::idle()).await?;
    let list: Vec<String> = names.iter().map(SnapshotName::to_string).collect();
    let json = VolumeResult::SnapshotsCreated { created: &list };
    Ok(match names {
        [name] => Report::new(format!("Created snapshot {name}.\n"), json).with_next_step(format!(
            "'torusctl volume clone {name} NAME' makes a writable copy, 'sudo torusblk mount {name} FOLDER' \
             shows its files."
        )),
        _ => Report::new(
            format!("Created snapshots {}, all at the same moment.\n", list.join(", ")),
            json,
        ),
    })
}

async fn keep(
    cluster: &Cluster,
    names: &[SnapshotName],
    second: Second,
) -> Result<Report, Failure> {
    let kept = snapshots::create_as_of(cluster, names, second, &Progress::idle()).await?;
    let list: Vec<String> = names.iter().map(SnapshotName::to_string).collect();
    let text: String =
        list.iter().map(|name| format!("Created snapshot {name} as of {second}.\n")).collect();
    let json = VolumeResult::SecondKept { created: &list, as_of_ms: second.ms() };
    Ok(Report::new(text, json).with_warnings(kept.warnings))
}

fn describe(space: Space) -> &'static str {
    match space {
        Space::NoneUsed => "It had no blocks of its own.",
        Space::Freed => "Its own blocks were freed.",
        Space::FreedSoon => "Its own blocks are freed within a minute.",
        Space::FreedLater => "Its space is freed later, when all disks answer.",
        Space::InTrash => "Its deleted volume is in the trash now.",
    }
}
