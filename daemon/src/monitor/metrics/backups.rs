//! Metrics of backups and mirrors.

use torus_backup::Role;

use super::{Metrics, Sample};

pub(super) fn add(metrics: &mut Metrics, sample: Option<&Sample>) {
    let backups = sample.and_then(Sample::store).map(|it| &it.backups);
    let targets = backups.iter().flat_map(|it| &it.targets);
    metrics
        .each(
            ["volume", "store"],
            targets.filter_map(|it| Some(([it.volume.clone(), it.store.clone()?], it))),
        )
        .add_known(
            "volume_backup_timestamp_seconds",
            "Point in time of its last good backup",
            |it| Some(it.last_ms? / 1000),
        )
        .add_known("volume_backup_sent_bytes", "What that backup has added to the store", |it| {
            Some(it.last.as_ref()?.sent_bytes)
        })
        .add_known(
            "volume_backup_verified_timestamp_seconds",
            "When a verification last found the newest backup intact",
            |it| Some(it.verified_ms? / 1000),
        )
        .add_known(
            "volume_backup_locked_until_seconds",
            "Until when nobody can destroy its backups",
            |it| Some(it.locked_until_ms? / 1000),
        )
        .add("volume_backup_overdue", "Whether its schedule is late", |it| it.is_overdue);
    metrics.each([], backups.map(|it| ([], it))).add(
        "volumes_without_backup",
        "Volumes that have no good backup",
        |it| it.without_backup.len() as u64,
    );
    metrics
        .each(
            ["mirror"],
            backups.iter().flat_map(|it| &it.mirrors).map(|it| ([it.key.clone()], &it.value)),
        )
        .add_known(
            "mirror_timestamp_seconds",
            "Newest point in time that both clusters have",
            |it| Some(it.common.as_ref()?.at_ms / 1000),
        )
        .add("mirror_primary", "Whether its volumes can be written in this cluster", |it| {
            it.role == Role::Primary
        });
}
