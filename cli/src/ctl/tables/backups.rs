//! BackupStatus, schedules and jobs.

use torus_backup::{Job, Row};
use torus_client::clock::{span, utc};
use torus_client::size::Bytes;
use torus_client::status::backups::{BackupStatus, Target, peers};
use torus_client::text::count;

use crate::report::{cell, table};

/// Rows of backups that `torusctl status` prints.
const STATUS_ROWS: usize = 10;

pub(crate) fn list<'a>(
    backups: &BackupStatus,
    targets: impl IntoIterator<Item = &'a Target>,
) -> String {
    let row = |it: &Target| {
        let last = it.last.as_ref().map(|last| last.point.name.clone()).or(it.last_ms.map(utc));
        vec![
            it.volume.clone(),
            cell(it.store.as_ref(), "(snapshots)"),
            cell(last, "none"),
            age(backups, it.last_ms),
            age(backups, it.verified_ms),
            match &it.together[..] {
                [] => cell(it.schedule.as_ref(), "-"),
                others => {
                    format!("{}, together with {}", cell(it.schedule.as_ref(), "-"), few(others))
                }
            },
        ]
    };
    table(
        &["VOLUME", "STORE", "LAST GOOD", "AGE", "VERIFIED", "SCHEDULE"],
        targets.into_iter().map(row),
    )
}

/// A group can have 64 volumes.
fn few(names: &[String]) -> String {
    if names.len() <= 3 { names.join(", ") } else { count(names.len(), "other") }
}

pub(crate) fn jobs(backups: &BackupStatus) -> String {
    let row = |Row { value: job, .. }: &Row<Job>| {
        vec![
            job.kind().to_owned(),
            backups.names(&job.volumes).join(", ")
                + if backups.is_paused(job) { " (deleted)" } else { "" },
            Bytes(job.bytes()).to_string(),
            peers(job).to_string(),
        ]
    };
    table(&["JOB", "VOLUMES", ">COPIED", ">PEERS"], backups.jobs.iter().map(row))
}

/// For `torusctl status`: the last backups, the oldest first.
pub(crate) fn summary(backups: &BackupStatus) -> String {
    let mut oldest: Vec<_> = backups.targets.iter().filter(|it| it.store.is_some()).collect();
    oldest.sort_by_key(|it| it.last_ms);
    let more = match oldest.len() {
        0 => return String::new(),
        1..=STATUS_ROWS => String::new(),
        all => format!(
            "'torusctl backup status' shows {}.\n",
            count(all - STATUS_ROWS, "newer backup")
        ),
    };
    format!("\n{}{more}", list(backups, oldest.into_iter().take(STATUS_ROWS)))
}

/// The cell for the age of something that may not exist.
pub(crate) fn age(backups: &BackupStatus, ms: Option<u64>) -> String {
    cell(ms.map(|ms| span(backups.age_ms(ms))), "-")
}
