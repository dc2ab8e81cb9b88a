//! BackupStatus, schedules and jobs.

use torus_backup::{Job, Plan, Row};
use torus_client::clock::{span, utc};
use torus_client::size::Bytes;
use torus_client::status::backups::{BackupStatus, Target, peers};
use torus_client::text::count;

use crate::report::{cell, table};

/// Rows of backups that `torusctl status` prints.
const STATUS_ROWS: usize = 10;
/// The same for the names of volumes without a backup.
const STATUS_NAMES: usize = 5;

pub(crate) fn list<'a>(
    backups: &BackupStatus,
    targets: impl IntoIterator<Item = &'a Target>,
) -> String {
    let has_locks = backups.targets.iter().any(|it| it.locked_until_ms.is_some());
    let row = |it: &Target| {
        let last = it.last.as_ref().map(|last| last.point.name.clone()).or(it.last_ms.map(utc));
        let mut row = vec![
            it.volume.clone(),
            cell(it.store.as_ref(), "(snapshots)"),
            cell(last, "none"),
            age(backups, it.last_ms),
            age(backups, it.verified_ms),
        ];
        row.extend(has_locks.then(|| cell(it.locked_until_ms.map(utc), "-")));
        row.push(schedule(it));
        row
    };
    let mut heading = vec!["VOLUME", "STORE", "?LAST GOOD", "AGE", "?VERIFIED"];
    heading.extend(has_locks.then_some("?LOCKED UNTIL").into_iter().chain(["SCHEDULE"]));
    table(&heading, targets.into_iter().map(row))
}

fn schedule(target: &Target) -> String {
    let text =
        cell(target.schedule.as_ref().map(|it| it.text_from(target.day_start.as_ref())), "-");
    match &target.together[..] {
        [] if target.is_inherited => format!("{text} (default)"),
        [] => text,
        others => format!("{text}, together with {}", few(others)),
    }
}

pub(crate) fn defaults(defaults: &[(Option<String>, Plan)]) -> String {
    let row = |(label, plan): &(Option<String>, Plan)| {
        vec![
            cell(label.as_ref().map(|it| format!("label {it}")), "the cluster"),
            cell(plan.store.as_ref(), "(snapshots)"),
            plan.schedule.text_from(plan.day_start.as_ref()),
        ]
    };
    table(&["DEFAULT OF", "STORE", "SCHEDULE"], defaults.iter().map(row))
}

/// A paragraph with the first names of the volumes that have no backup, if there are any.
pub(crate) fn without_backup(backups: &BackupStatus, names_max: usize) -> String {
    let all = &backups.without_backup;
    match all.split_at(names_max.min(all.len())) {
        ([], _) => String::new(),
        (names, []) => {
            format!("\nNo backup of: {}; see 'torusctl backup --help'\n", names.join(", "))
        }
        (names, rest) => format!(
            "\nNo backup of: {} and {}; see 'torusctl backup status'\n",
            names.join(", "),
            count(rest.len(), "other")
        ),
    }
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
    table(&["JOB", "VOLUMES", ">COPIED", ">DAEMONS"], backups.jobs.iter().map(row))
}

/// For `torusctl status`: the last backups, the oldest first.
pub(crate) fn summary(backups: &BackupStatus) -> String {
    let mut oldest: Vec<_> = backups.targets.iter().filter(|it| it.store.is_some()).collect();
    oldest.sort_by_key(|it| it.last_ms);
    let without = without_backup(backups, STATUS_NAMES);
    let more = match oldest.len() {
        0 => return without,
        1..=STATUS_ROWS => String::new(),
        all => format!(
            "'torusctl backup status' shows {}.\n",
            count(all - STATUS_ROWS, "newer backup")
        ),
    };
    format!("\n{}{more}{without}", list(backups, oldest.into_iter().take(STATUS_ROWS)))
}

/// The cell for the age of something that may not exist.
pub(crate) fn age(backups: &BackupStatus, ms: Option<u64>) -> String {
    cell(ms.map(|ms| span(backups.age_ms(ms))), "-")
}
