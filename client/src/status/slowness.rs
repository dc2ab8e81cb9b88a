//! Why a volume is slow. Pure.

use torus_metadata::{Activity, Volume, VolumeState};

use super::load::{Load, Rate, milliseconds};
use super::overview::Store;
use super::problem::Problem;
use crate::metadata::Metadata;
use crate::size::Bytes;

/// A request that takes less has not waited for a sick disk, a bad link or other work.
const SLOW_MICROS: u64 = 5000;
/// Another volume that moves at least this much takes a noticeable share of a disk or a link.
const BUSY_BYTES_PER_SECOND: u64 = 20 << 20;
/// With this many requests in progress, most of them wait for each other.
const LONG_QUEUE: u64 = 32;

/// All that is known to slow it down now, the most likely cause first.
pub fn reasons(
    volume: &Volume,
    store: &Store,
    problems: &[Problem],
    activity: &Activity,
) -> Vec<String> {
    let (load, metadata) = (Load::of(volume, activity, None), &store.metadata);
    let verdict = store.verdicts().into_iter().find(|(it, _)| it.id == volume.id);
    let is_stopped = verdict
        .is_some_and(|(_, it)| matches!(it.state(), VolumeState::Unavailable | VolumeState::Full));
    let is_slow = |rate: &Rate| rate.latency_micros >= Some(SLOW_MICROS);
    let is_quick = load.latency_micros.is_some()
        && ![&load.read, &load.write, &load.flush].into_iter().any(is_slow);
    let is_relevant = |it: &&Problem| match it.volumes.contains(&volume.name) {
        true => is_stopped || it.code.is_about_sickness(),
        false => it.code.is_about_sickness() && it.volumes.is_empty() && !is_quick,
    };
    let limited = (load.throttled_percent > 0).then(|| {
        format!(
            "its limits ({}) hold it back {}% of the time: raise them in its settings",
            volume.limits, load.throttled_percent
        )
    });
    let filling = (volume.feed.is_some() && volume.replay().is_none()).then(|| {
        "it is still being restored or imported, so some reads wait for the source".to_owned()
    });
    let rebuild = store.peers.safety.bytes_per_second;
    let rebuilding = (rebuild > 0).then(|| {
        format!(
            "blocks are being copied at {}/s: 'torusctl cluster set rebuild-rate' limits that",
            Bytes(rebuild)
        )
    });
    let queued = (load.queue >= LONG_QUEUE).then(|| {
        format!("its client has {} requests in progress, so each waits for others", load.queue)
    });
    let cold = volume.classes.cold_class.as_ref().filter(|_| load.read.iops > 0.0);
    let cold = cold.map(|class| format!("its old data is read from disks of the class {class}"));
    let named = problems.iter().filter(is_relevant).map(|it| it.message.clone());
    let syncs = slowest_disk(volume, store).filter(|_| is_slow(&load.flush));
    let shared = [rebuilding, syncs, neighbour(&load, metadata, activity), queued, cold];
    let all = [limited, filling].into_iter().chain(shared.into_iter().filter(|_| !is_quick));
    named.chain(all.flatten()).collect()
}

fn slowest_disk(volume: &Volume, store: &Store) -> Option<String> {
    let class = volume.classes.class.as_ref().map(ToString::to_string);
    let used = store.peers.peers.iter();
    let used = used.filter(|row| row.member && (class.is_none() || row.class == class));
    let times = used.filter_map(|row| Some((row.work.as_ref()?.sync_micros, &row.daemon)));
    let (micros, daemon) = times.max_by_key(|it| it.0)?;
    (micros >= SLOW_MICROS).then(|| {
        format!(
            "each flush waits for the disks, and disk {daemon} takes {} ms for one: SSDs \
             with power-loss protection are much quicker",
            milliseconds(Some(micros))
        )
    })
}

fn neighbour(own: &Load<'_>, metadata: &Metadata, activity: &Activity) -> Option<String> {
    let loads = metadata.volumes.iter().map(|it| Load::of(it, activity, None));
    let Load { name, bytes_per_second, .. } = loads.max_by_key(|it| it.bytes_per_second)?;
    (bytes_per_second >= BUSY_BYTES_PER_SECOND.max(2 * own.bytes_per_second)).then(|| {
        format!(
            "volume {name} moves {}/s: 'torusctl volume set {name} --bandwidth SIZE' limits it",
            Bytes(bytes_per_second)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{store, volume};
    use crate::status::problem::ProblemCode;

    #[test]
    fn only_problems_that_can_slow_down_this_volume_are_reasons() {
        let (mut store, db) = (store(&[1, 2, 3], &[1, 2, 3]), volume(1, "db", None));
        store.metadata.volumes = vec![db.clone()];
        let problems = [
            ProblemCode::DiskSlow.problem("a slow disk"),
            ProblemCode::PathDown.problem("its client").affecting(["db"]),
            ProblemCode::PathDown.problem("another client").affecting(["web"]),
            ProblemCode::BackupOverdue.problem("its backup").affecting(["db"]),
        ];
        let found = reasons(&db, &store, &problems, &Activity::default());
        assert_eq!(found, ["a slow disk", "its client"]);
        store.peers.safety.bytes_per_second = 1 << 20;
        let [found] = &reasons(&db, &store, &[], &Activity::default())[..] else { panic!() };
        assert!(found.starts_with("blocks are being copied at 1.0 MiB/s"), "{found}");
    }
}
