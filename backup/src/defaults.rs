//! Gives volumes the default schedules of the cluster and of their labels. Pure.
//!
//! Each such volume gets a plan of its own, so jobs, backups and older programs need not know about defaults.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::VolumeId;
use torus_metadata_core::{RecordEdit, Volume, final_name};

use crate::tables::insert;
use crate::{Plan, PlanKind, Row};

/// The edits after which each volume has what the defaults give it. Those that delete a plan come first.
pub(crate) fn edits(
    plans: &BTreeMap<String, Row<Plan>>,
    volumes: &BTreeMap<VolumeId, Volume>,
    now_ms: u64,
) -> Vec<RecordEdit> {
    let (mut defaults, mut inherited, mut decided) =
        (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new(), BTreeSet::new());
    for row in plans.values() {
        let Plan { store, volumes, kind, .. } = &row.value;
        match kind {
            PlanKind::Own => decided.extend(volumes.iter().map(|id| (store, *id))),
            PlanKind::Exemption(id) => _ = decided.insert((store, *id)),
            PlanKind::Inherited => inherited.extend(volumes.iter().map(|id| ((store, *id), row))),
            PlanKind::Default(label) => {
                defaults.entry(store).or_default().push((label.as_deref(), &row.value))
            }
        }
    }
    let mut changes = Vec::new();
    for (store, mut defaults) in defaults {
        defaults.sort_by_key(|(label, _)| *label);
        for volume in volumes.values().filter(|it| !decided.contains(&(store, it.id))) {
            let Some(wanted) = default_of(volume, &defaults) else { continue };
            let plan = |created_ms, last_ms| Plan {
                volumes: vec![volume.id],
                kind: PlanKind::Inherited,
                created_ms,
                last_ms,
                ..wanted.clone()
            };
            match inherited.remove(&(store, volume.id)) {
                Some(row) => {
                    let value =
                        plan(row.value.created_ms, row.value.last_ms).after(&row.value, now_ms);
                    changes
                        .extend((value != row.value).then(|| Row { value, ..row.clone() }.save()));
                }
                // It first runs when its next period begins: a new volume is empty, and a new default may have thousands.
                None if is_ready(volume) => {
                    let key = format!("inherited/{}/{}", store.as_deref().unwrap_or(""), volume.id);
                    changes.push(insert(&key, &plan(now_ms, now_ms)));
                }
                None => {}
            }
        }
    }
    // A volume that is not in the list may be newer than that.
    let ended = inherited.into_iter().filter(|((_, id), _)| volumes.contains_key(id));
    ended.map(|(_, row)| row.delete()).chain(changes).collect()
}

fn is_ready(volume: &Volume) -> bool {
    Plan::applies_to(volume)
        && volume.feed.is_none()
        && !volume.is_incomplete
        && final_name(&volume.name).is_none()
}

/// The defaults of its labels together, with the time of the first one. Without any, that of the cluster.
fn default_of(volume: &Volume, defaults: &[(Option<&str>, &Plan)]) -> Option<Plan> {
    let labelled =
        defaults.iter().filter(|(label, _)| label.is_some_and(|it| volume.has_label(it)));
    let merged = labelled.map(|(_, plan)| (*plan).clone()).reduce(|mut all, next| {
        all.schedule.merge(&next.schedule);
        all
    });
    merged.or_else(|| {
        defaults.iter().find(|(label, _)| label.is_none()).map(|(_, plan)| (*plan).clone())
    })
}

#[cfg(test)]
mod tests {
    use torus_blockstore::BlockSpec;
    use torus_metadata_core::Revision;

    use super::*;
    use crate::tables::decode;

    /// The volume has a name and labels. Each plan is `KIND/SCHEDULE`, where the kind of a default is its label or `all`.
    #[track_caller]
    fn check(volume: &str, plans: &[&str], expected: &[&str]) {
        let (id, mut words) = (VolumeId::new(1).unwrap(), volume.split(' '));
        let mut volume =
            Volume::new(id, words.next().unwrap().to_owned(), 4096, BlockSpec::default());
        volume.labels = words
            .filter_map(|it| it.split_once('='))
            .map(|(key, value)| (key.into(), value.into()))
            .collect();
        let row = |text: &&str| {
            let (kind, schedule) = text.split_once('/').unwrap();
            let (kind, volumes) = match kind {
                "own" => (PlanKind::Own, vec![id]),
                "inherited" => (PlanKind::Inherited, vec![id]),
                "off" => (PlanKind::Exemption(id), Vec::new()),
                label => {
                    (PlanKind::Default((label != "all").then(|| label.to_owned())), Vec::new())
                }
            };
            let value =
                Plan { kind, ..Plan::new(volumes, schedule.parse().unwrap_or_default(), None) };
            ((*text).to_owned(), Row { key: (*text).to_owned(), revision: Revision(1), value })
        };
        let shown = |edit: &RecordEdit| match &edit.value {
            Some(bytes) => decode::<Plan>("", bytes).unwrap().schedule.to_string(),
            None => format!("no {}", edit.key),
        };
        let found = edits(&plans.iter().map(row).collect(), &[(id, volume)].into(), 1);
        assert_eq!(found.iter().map(shown).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_volume_comes_before_its_labels_and_those_before_the_cluster() {
        let defaults = ["all/daily:30", "tier=gold/hourly:4 daily:3", "audited/daily:9 yearly:7"];
        check("db", &defaults, &["daily:30"]);
        check("db tier=tin", &defaults, &["daily:30"]);
        check("db tier=gold", &defaults, &["hourly:4 daily:3"]);
        check("db tier=gold audited=yes", &defaults, &["hourly:4 daily:9 yearly:7"]);
        check("db", &["all/daily:30", "own/daily:2"], &[]);
        check("db", &["all/daily:30", "off/"], &[]);
        check("db.importing-0123abcd", &defaults, &[]);
    }

    #[test]
    fn an_inherited_plan_follows_its_default() {
        check("db", &["all/daily:7", "inherited/daily:7"], &[]);
        check("db", &["all/daily:9", "inherited/daily:7"], &["daily:9"]);
        check("db", &["tier/daily:7", "inherited/daily:7"], &["no inherited/daily:7"]);
        check(
            "db",
            &["all/daily:7", "inherited/daily:7", "own/daily:2"],
            &["no inherited/daily:7"],
        );
        check("db", &["inherited/daily:7"], &["no inherited/daily:7"]);
    }
}
