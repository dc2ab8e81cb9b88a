//! Jobs that fail, and backups and mirrors that are late.

use std::collections::BTreeMap;

use torus_backup::{Mirror, Origin, Role, Row, Work};

use super::{Problem, ProblemCode};
use crate::clock::span;
use crate::status::backups::{BackupStatus, Target};
use crate::text::count;

/// A mirror is behind when its copy is twice as old as it should be, and this much more.
const MIRROR_SLACK_MS: u64 = 15_000;

pub fn of_backups(backups: &BackupStatus) -> Vec<Problem> {
    let mut problems = Vec::new();
    for Row { value: job, .. } in &backups.jobs {
        let what = format!("the {} of {}", job.kind(), backups.names(&job.volumes).join(", "));
        let advice = match job.work {
            Work::Fill { origin: Origin::Address { .. }, .. } => {
                "; if it fails because the image has a new address, repeat 'torusctl volume \
                 import' with that"
            }
            _ => "; it continues once the cause is gone",
        };
        problems.extend(job.failure.iter().map(|(_, error)| {
            ProblemCode::JobFailing
                .problem(format!("{what} is failing and will be retried: {error}{advice}"))
                .quoting(error)
                .about(&what)
                .affecting(backups.names(&job.volumes))
        }));
    }
    for Row { key: name, value: store, .. } in &backups.stores {
        let peers = count(store.failures().count(), "daemon");
        problems.extend(store.failures().next().map(|first| {
            ProblemCode::StoreUnreachable
                .problem(format!(
                    "{peers} cannot open backup store {name}; {first}: check the mount or the \
                     network there; for a new address or keys, see 'torusctl backup store set --help'"
                ))
                .quoting(first)
                .about(name)
        }));
    }
    problems.extend(unverified(backups));
    problems.extend(unlocked(backups));
    for target in &backups.targets {
        let overdue = target.is_overdue.then(|| {
            ProblemCode::BackupOverdue.problem(target.overdue_text()).about(target.subject())
        });
        let found = of_damage(target).into_iter().chain(overdue);
        problems.extend(found.map(|it| it.affecting([&target.volume])));
    }
    for Row { key: name, value: mirror, .. } in &backups.mirrors {
        problems.extend(of_mirror(backups, name, mirror).map(|it| it.about(name)));
    }
    problems
}

/// One problem for each store, as a command verifies only one.
fn unverified(backups: &BackupStatus) -> Vec<Problem> {
    let mut stores: BTreeMap<&str, usize> = BTreeMap::new();
    let late = backups.targets.iter().filter(|target| target.is_unverified);
    for store in late.filter_map(|target| target.store.as_deref()) {
        *stores.entry(store).or_default() += 1;
    }
    let problem = |(store, volumes): (&str, usize)| {
        let message = format!(
            "the backups of {} have not been verified on schedule: 'torusctl backup verify \
             --store {store}' does it now, or says what prevents it",
            count(volumes, "volume")
        );
        ProblemCode::BackupUnverified.problem(message).about(store)
    };
    stores.into_iter().map(problem).collect()
}

/// A failure of the last backup, or else damage in older ones.
fn of_damage(target: &Target) -> Option<Problem> {
    let (subject, volume) = (target.subject(), &target.volume);
    let store = target.store.as_ref()?;
    let Some(failure) = &target.problem else {
        let newest = target.damaged.last()?;
        return Some(ProblemCode::OldBackupDamaged.problem(format!(
            "{subject}: {} cannot be restored completely, the newest is {newest}: 'torusctl \
             backup verify {volume} --store {store}' lists them; if you do not need its intact \
             parts, run 'torusctl backup delete {newest} --store {store}'",
            count(target.damaged.len(), "older backup")
        )));
    };
    let mut message = format!("{subject}: {failure}");
    // No object is deleted while a backup cannot say which ones it needs. Only the next backup clears the failure.
    message.extend(target.damaged.first().map(|oldest| {
        format!(
            "; if a new backup does not help, restore what you need of the damaged one, then run \
             'torusctl backup delete {oldest} --store {store}' and 'torusctl backup create \
             {volume} --store {store}'"
        )
    }));
    Some(ProblemCode::BackupFailed.problem(message).quoting(failure).about(subject))
}

fn of_mirror(backups: &BackupStatus, name: &str, mirror: &Mirror) -> Option<Problem> {
    match (&mirror.role, &mirror.common) {
        (Role::Superseded, _) => Some(ProblemCode::MirrorSuperseded.problem(format!(
            "the other side of mirror {name} was promoted by force: 'torusctl mirror demote \
                 {name} --discard' follows it and drops the newer writes of this side, 'torusctl \
                 mirror remove {name}' keeps them"
        ))),
        (Role::Standby, None) => Some(ProblemCode::MirrorStarting.problem(format!(
            "mirror {name} has no complete copy yet; 'torusctl backup status' shows its \
                 progress"
        ))),
        (_, None) => Some(ProblemCode::MirrorStarting.problem(format!(
            "mirror {name} has no complete copy yet; run 'torusctl mirror follow {name}' on \
                 the second cluster if you have not yet"
        ))),
        (_, Some(point)) => {
            let age_ms = backups.age_ms(point.at_ms);
            let is_behind = age_ms.saturating_sub(MIRROR_SLACK_MS) / 2 > mirror.every_ms;
            is_behind.then(|| {
                ProblemCode::MirrorBehind.problem(format!(
                    "the copy of mirror {name} is {} old: see 'torusctl mirror list' on both \
                     clusters",
                    span(age_ms)
                ))
            })
        }
    }
}

fn unlocked(backups: &BackupStatus) -> Option<Problem> {
    let mut all =
        backups.targets.iter().filter_map(|it| Some((&it.volume, it.lock_failure.as_ref()?)));
    let (volume, error) = all.next()?;
    let others = match all.count() {
        0 => String::new(),
        others => format!(" and {}", count(others, "other volume")),
    };
    Some(
        ProblemCode::BackupUnlocked
            .problem(format!(
                "the backups of {volume}{others} cannot be locked, which will be retried: {error}; \
         check that the bucket has Object Lock, and that the keys may set a retention"
            ))
            .quoting(error),
    )
}
