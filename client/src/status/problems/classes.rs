//! Classes of disks that are too small or too full for their volumes.

use std::collections::BTreeSet;

use torus_blockstore::{DiskClass, Layout};
use torus_metadata::Volume;

use super::{Problem, ProblemCode};
use crate::metadata::{Metadata, handles};
use crate::status::classes::fewer_zones;
use crate::status::hosts::Hosts;
use crate::status::overview::Store;
use crate::text::{count, some_names};

pub(super) fn of_classes(store: &Store) -> Vec<Problem> {
    let metadata @ Metadata { volumes, .. } = &store.metadata;
    let layouts =
        metadata.layouts().into_iter().filter(|it| it.class.is_some() && it.home.is_none());
    let small = layouts.filter_map(|layout| of_size(metadata, &layout));
    let cold: BTreeSet<&DiskClass> = volumes.iter().filter_map(|it| it.classes.cold()).collect();
    let full = cold.into_iter().filter_map(|class| of_cold_class(store, class));
    small.chain(full).chain(of_mixture(metadata)).chain(of_defaults(metadata)).collect()
}

fn of_size(metadata: &Metadata, layout: &Layout) -> Option<Problem> {
    let (Metadata { ring, volumes, .. }, hosts) = (metadata, Hosts::of(metadata));
    let users = || names(volumes.iter().filter(|it| it.layouts(ring).any(|it| it == *layout)));
    let task = "add a disk of that class, or choose another with 'torusctl volume set \
                VOLUME --class CLASS' or --cold-class";
    if let Err(refusal) = ring.check_class(layout) {
        return Some(
            ProblemCode::ClassTooSmall.problem(format!("{refusal} ({}): {task}", users())),
        );
    }
    let class = layout.class.as_ref()?;
    if let Some((1, all)) = fewer_zones(ring, layout) {
        return Some(ProblemCode::ClassTooSmall.problem(format!(
            "the class {class} is in 1 of {all} zones, so all copies are lost with that one ({}): {task}",
            users()
        )));
    }
    // Otherwise the whole ring has this problem.
    hosts.sharing_in(layout).filter(|_| hosts.sharing(layout.copies).is_none())?;
    Some(ProblemCode::CopiesShareHost.problem(format!(
        "the class {class} can have two copies of a block on one machine ({}): {task}",
        users()
    )))
}

/// Cold data leaves the last room of a peer to healing and to writers.
fn of_cold_class(store: &Store, class: &DiskClass) -> Option<Problem> {
    let name = Some(class.to_string());
    let members = store.peers.peers.iter().filter(|row| row.member && row.class == name);
    let full: Vec<_> = members.filter(|row| row.is_nearly_full()).map(|row| &row.daemon).collect();
    (!full.is_empty()).then(|| {
        ProblemCode::ClassFull.problem(format!(
        "the class {class} has no room for cold data on disk {}, so old data stays on the faster \
         disks: add a disk of that class",
        handles(full)
    ))
    })
}

/// Volumes without a class use all disks.
fn of_mixture(Metadata { ring, volumes, .. }: &Metadata) -> Option<Problem> {
    let classes = || ring.members.iter().filter_map(|member| member.class.as_ref());
    let slow = classes().find(|class| class.is_slow())?;
    let has_all_copies = |class: &&DiskClass| {
        ring.check_class(&Layout::on(Some((*class).clone()), ring.replication)).is_ok()
    };
    let fast = classes().filter(|class| !class.is_slow()).find(has_all_copies)?;
    let uses_both = |layout: Layout| {
        [fast, slow].iter().all(|class| {
            ring.members.iter().any(|it| it.class.as_ref() == Some(class) && it.suits(&layout))
        })
    };
    let slowed: Vec<_> = volumes.iter().filter(|it| uses_both(it.layout(ring))).collect();
    (!slowed.is_empty()).then(|| {
        ProblemCode::MixedClasses.problem(format!(
            "flushes wait for disks of the class {slow} in {} without a class ({}): run 'torusctl \
             volume set VOLUME --class {fast} --cold-class {slow}'",
            count(slowed.len(), "volume"),
            names(slowed.iter().copied())
        ))
    })
}

fn of_defaults(Metadata { ring, defaults, level, .. }: &Metadata) -> Option<Problem> {
    let refusal = ring.check_new_classes(&defaults.classes, ring.replication, *level).err()?;
    Some(ProblemCode::DefaultsUnusable.problem(format!(
        "new volumes cannot get the defaults, because {refusal}: add disks, or change them with \
         'torusctl cluster set SETTING VALUE'"
    )))
}

pub(super) fn names<'a>(volumes: impl Iterator<Item = &'a Volume>) -> String {
    some_names(volumes.map(|volume| &*volume.name))
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use torus_metadata::Classes;

    use super::*;
    use crate::fixtures::{cluster, volume};
    use crate::status::overview::Overview;

    /// A volume `db` has these classes. Prints the problems, and how many hosts may fail.
    #[track_caller]
    fn check(peers: &str, [class, cold_class]: [&str; 2], expected: Expect) {
        let Overview { group, store: Some(mut store), .. } = cluster(3, peers) else { panic!() };
        let classes = Classes {
            cold_code: None,
            class: class.parse().ok(),
            cold_class: cold_class.parse().ok(),
            cold_after_ms: None,
        };
        store.metadata.volumes = vec![Volume { classes, ..volume(1, "db", None) }];
        let problems = super::super::volumes::of_volumes(&store, &store.verdicts())
            .into_iter()
            .chain(of_classes(&store))
            .map(|it| format!("{:?}: {}\n", it.code, it.message));
        let may_fail = Hosts::of(&store.metadata).may_fail(&group, &store);
        expected.assert_eq(&format!("{}{may_fail} may fail", problems.collect::<String>()));
    }

    #[test]
    fn slow_disks_are_a_problem_only_for_volumes_without_a_class() {
        let peers = "a:ssd* b:ssd* c:ssd* a:hdd b:hdd c:hdd";
        check(peers, ["ssd", "hdd"], expect!["1 may fail"]);
        check(
            peers,
            ["", ""],
            expect![[r#"
            MixedClasses: flushes wait for disks of the class hdd in 1 volume without a class (db): run 'torusctl volume set VOLUME --class ssd --cold-class hdd'
            1 may fail"#]],
        );
    }

    #[test]
    fn each_class_needs_its_own_hosts() {
        check(
            "a:ssd* b:ssd* c:hdd* d:hdd e:hdd",
            ["ssd", "hdd"],
            expect![[r#"
            ClassTooSmall: the class ssd has 2 disks on 2 hosts, too few for 3 copies (db): add a disk of that class, or choose another with 'torusctl volume set VOLUME --class CLASS' or --cold-class
            0 may fail"#]],
        );
        check(
            "a:ssd! b:ssd! c:ssd a:hdd* b:hdd* c:hdd*",
            ["ssd", "hdd"],
            expect![[r#"
                PeersLost: volume db is unavailable, as writes need 2 hosts of the class ssd, and 1 is up: start disk 1 (a:40001), 2 (b:40002)
                0 may fail"#]],
        );
        check(
            "r/a:ssd* r/b:ssd r/c:ssd s/d:hdd* t/e:hdd*",
            ["ssd", ""],
            expect![[r#"
            ClassTooSmall: the class ssd is in 1 of 3 zones, so all copies are lost with that one (db): add a disk of that class, or choose another with 'torusctl volume set VOLUME --class CLASS' or --cold-class
            1 may fail"#]],
        );
    }
}
