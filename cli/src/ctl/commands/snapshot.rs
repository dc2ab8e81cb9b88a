//! `torusctl snapshot`.

mod list;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::json;
use torus_client::Failure;
use torus_client::advice::refused;
use torus_client::checks;
use torus_client::clock::now_ms;
use torus_client::cluster::Cluster;
use torus_client::name::{SnapshotName, shown};
use torus_client::volumes::deletion::reclaim;
use torus_client::volumes::selection::{self};
use torus_client::volumes::writers::perform;
use torus_client::volumes::{
    cannot_open, check_unprotected, clones_of, delete, interrupted, restore,
};
use torus_host::interrupt;
use torus_metadata::{Command, Refusal, Snapshot, Task, Volume};

use crate::ctl::arguments::SnapshotCommand;
use crate::ctl::batch::each;
use crate::report::Report;

pub(super) async fn run(cluster: &Cluster, command: &SnapshotCommand) -> Result<Report, Failure> {
    match command {
        SnapshotCommand::Create { names, limit } => create(cluster, names, limit.timeout).await,
        SnapshotCommand::List { patterns, sort, labels } => {
            list::run(cluster, patterns, *sort, labels).await
        }
        SnapshotCommand::Protect { names } => protect(cluster, names, true).await,
        SnapshotCommand::Unprotect { names } => protect(cluster, names, false).await,
        SnapshotCommand::Delete { names, when_unused: true, .. } => retire(cluster, names).await,
        SnapshotCommand::Delete { names, force, .. } => delete_all(cluster, names, *force).await,
        SnapshotCommand::Restore { names } => restore_all(cluster, names).await,
    }
}

async fn restore_all(cluster: &Cluster, names: &[SnapshotName]) -> Result<Report, Failure> {
    let all = cluster.volumes().await?;
    let chosen = selection::snapshots(&all, names)?;
    if let Some(pair) = chosen.windows(2).find(|pair| pair[0].0.id == pair[1].0.id) {
        let volume = &pair[0].0.name;
        return Err(Failure::usage(format!(
            "several snapshots of volume {volume} match; name one"
        )));
    }
    let stop = interrupt::token()?;
    let connection = cluster.connect_for_blocks().await?;
    let job = async |&(volume, snapshot): &(&Volume, &Snapshot)| {
        let name = SnapshotName { volume: volume.name.clone(), snapshot: snapshot.name.clone() };
        let restoring = stop.run_until_cancelled(restore(&connection, &name));
        restoring.await.ok_or_else(interrupted)?.map_err(cannot_open)?;
        // Frees the data that was replaced.
        reclaim(cluster, &name.volume).await?;
        let text = format!("Restored volume {} to {name}.\n", name.volume);
        Ok(Report::new(text, json!({ "restored": name.to_string(), "size": snapshot.size })))
    };
    each(names, &chosen, job).await
}

async fn delete_all(
    cluster: &Cluster,
    names: &[SnapshotName],
    force: bool,
) -> Result<Report, Failure> {
    let (all, trash) = (cluster.volumes().await?, cluster.trash().await?);
    let chosen = selection::snapshots(&all, names)?;
    let last: BTreeMap<_, _> = chosen.iter().map(|(volume, it)| (volume.id, it.id)).collect();
    let unreclaimed = Cell::new(None);
    let job = async |&(volume, snapshot): &(&Volume, &Snapshot)| {
        check_unprotected(volume, snapshot)?;
        let command = Command::DeleteSnapshot { volume: volume.id, snapshot: snapshot.id, force };
        delete(cluster, command).await?;
        let name = format!("{}@{}", volume.name, snapshot.name);
        let mut text = format!("Deleted snapshot {name}.");
        for clone in clones_of(volume, snapshot, &trash) {
            text += &format!(" Its deleted clone {clone} was purged.");
        }
        let is_last = last[&volume.id] == snapshot.id;
        unreclaimed.set((!is_last).then(|| volume.name.clone()));
        if is_last {
            text += &format!(" {}", reclaim(cluster, &volume.name).await?);
        }
        Ok(Report::new(text + "\n", json!({ "deleted": name })))
    };
    let mut report = each(names, &chosen, job).await?;
    // The command stopped halfway through a volume. The report has the failure that matters.
    if let Some(volume) = unreclaimed.take()
        && let Ok(sentence) = reclaim(cluster, &volume).await
    {
        report.text = format!("{} {sentence}\n", report.text.trim_end());
    }
    Ok(report)
}

async fn retire(cluster: &Cluster, names: &[SnapshotName]) -> Result<Report, Failure> {
    let job = async |&(volume, snapshot): &(&Volume, &Snapshot)| {
        check_unprotected(volume, snapshot)?;
        cluster
            .execute(Command::RetireSnapshot { volume: volume.id, snapshot: snapshot.id })
            .await?;
        let name = format!("{}@{}", volume.name, snapshot.name);
        let now = cluster.find_volume(volume.id).await?;
        let kept = now.iter().flat_map(|now| &now.snapshots).find(|it| it.id == snapshot.id);
        let sentence = match (kept, &now) {
            (Some(kept), _) => {
                format!("It stays as {} until its clones and readers are gone.", kept.name)
            }
            (None, Some(now)) => reclaim(cluster, &now.name).await?.to_owned(),
            (None, None) => "Its deleted volume is in the trash now.".to_owned(),
        };
        let json = json!({ "deleted": name, "kept_as": kept.map(|it| &it.name) });
        Ok(Report::new(format!("Deleted snapshot {name}. {sentence}\n"), json))
    };
    each(names, &selection::snapshots(&cluster.volumes().await?, names)?, job).await
}

async fn protect(
    cluster: &Cluster,
    names: &[SnapshotName],
    is_protected: bool,
) -> Result<Report, Failure> {
    let job = async |&(volume, snapshot): &(&Volume, &Snapshot)| {
        let name = format!("{}@{}", volume.name, snapshot.name);
        cluster
            .execute(Command::ProtectSnapshot {
                volume: volume.id,
                snapshot: snapshot.id,
                is_protected,
            })
            .await?;
        let text = format!(
            "Snapshot {name} {}.\n",
            if is_protected { "is protected" } else { "can be deleted" }
        );
        Ok(Report::new(text, json!({ "name": name, "protected": is_protected })))
    };
    each(names, &selection::snapshots(&cluster.volumes().await?, names)?, job).await
}

async fn create(
    cluster: &Cluster,
    names: &[SnapshotName],
    limit: Duration,
) -> Result<Report, Failure> {
    let snapshot = check(names)?;
    let stop = interrupt::token()?;
    for name in names {
        // Checked before anything is opened.
        let volume = cluster.volume(&name.volume).await?;
        if volume.snapshots.iter().any(|taken| taken.name == name.snapshot) {
            let (volume, snapshot) = (name.volume.clone(), name.snapshot.clone());
            return Err(refused(&Refusal::SnapshotExists { volume, snapshot }));
        }
    }
    let task = Task::Snapshot { name: snapshot.to_owned(), created_ms: now_ms() };
    let volumes: Vec<String> = names.iter().map(|name| name.volume.clone()).collect();
    perform(cluster, &volumes, &task, limit, &stop).await?;
    let list: Vec<String> = names.iter().map(SnapshotName::to_string).collect();
    let text = match names {
        [name] => format!(
            "Created snapshot {name}.\nNext: 'torusctl volume clone {name} NAME' makes a writable copy, \
             'torusblk nbdserve {name}' serves it read-only.\n"
        ),
        _ => format!("Created snapshots {}, all of the same moment.\n", list.join(", ")),
    };
    Ok(Report::new(text, json!({ "created": list })))
}

/// Checks the names; returns the name that all the snapshots get.
fn check(names: &[SnapshotName]) -> Result<&str, Failure> {
    let first = names.first().ok_or_else(|| Failure::usage("name a snapshot: VOLUME@SNAPSHOT"))?;
    if let Some(other) = names.iter().find(|name| name.snapshot != first.snapshot) {
        return Err(Failure::usage(format!(
            "snapshots that are taken together have one name, not {} and {}",
            shown(&first.snapshot),
            shown(&other.snapshot)
        )));
    }
    let mut volumes = BTreeSet::new();
    if let Some(twice) = names.iter().find(|name| !volumes.insert(&name.volume)) {
        return Err(Failure::usage(format!("volume {} is named twice", shown(&twice.volume))));
    }
    checks::snapshot_name(&first.snapshot).map(|()| &*first.snapshot)
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    #[track_caller]
    fn check_of(names: &[&str], expected: Expect) {
        let names: Vec<SnapshotName> = names.iter().map(|name| name.parse().unwrap()).collect();
        let found = match check(&names) {
            Ok(name) => name.to_owned(),
            Err(failure) => {
                assert!(matches!(failure, Failure::Usage(_)));
                failure.line()
            }
        };
        expected.assert_eq(&found);
    }

    #[test]
    fn snapshots_taken_together_have_one_name() {
        check_of(&["disk@mon"], expect!["mon"]);
        check_of(&["disk@mon", "log@mon"], expect!["mon"]);
        check_of(
            &["disk@mon", "log@tue"],
            expect![[r#"snapshots that are taken together have one name, not "mon" and "tue""#]],
        );
        check_of(&["disk@mon", "disk@mon"], expect![[r#"volume "disk" is named twice"#]]);
        check_of(
            &["disk@a b"],
            expect![[
                r#"snapshot "a b": the snapshot name is not valid: it may only contain A-Z, a-z, 0-9, '.', '_' and '-'"#
            ]],
        );
        check_of(
            &["disk@-mon"],
            expect![[
                r#"snapshot "-mon": the snapshot name is not valid: it must not start with '-' or '.'"#
            ]],
        );
        check_of(&[], expect!["name a snapshot: VOLUME@SNAPSHOT"]);
    }
}
