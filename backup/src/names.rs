//! Which backups a name stands for, and which of them a restore takes. Pure.
//!
//! A name is `VOLUME` or `VOLUME@BACKUP`. Several series can have the same name: volumes are renamed, deleted and created
//! again, and a cluster begins new series when its metadata was restored or rolled back.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::Result;
use crate::{Error, Manifest};

/// The names that are in use.
pub(crate) struct Names {
    /// Of the volumes that the cluster has.
    pub(crate) live: BTreeSet<String>,
    /// Of the backups in the store.
    listed: BTreeSet<String>,
}

impl Names {
    pub(crate) fn new(live: BTreeSet<String>, backups: &[Manifest]) -> Self {
        Self { live, listed: backups.iter().map(Manifest::name).collect() }
    }

    /// The backups that these names stand for, or all if there is no name. Fails if one stands for none.
    pub(crate) fn choose(
        &self,
        names: &[String],
        mut backups: Vec<Manifest>,
    ) -> Result<Vec<Manifest>> {
        let wanted: BTreeSet<_> = names.iter().collect();
        let mut unused = wanted.clone();
        backups.retain(|backup| {
            let own: Vec<_> = self.of(backup).filter(|name| wanted.contains(name)).collect();
            own.iter().for_each(|name| _ = unused.remove(name));
            wanted.is_empty() || !own.is_empty()
        });
        unused
            .first()
            .map_or(Ok(backups), |name| Err(Error::NoSuchBackup { name: (*name).clone() }))
    }

    /// The names of a backup. A volume that was renamed is also found by its former name, until another one has that.
    fn of(&self, backup: &Manifest) -> impl Iterator<Item = String> {
        let (former, current) = (&backup.volume.name, backup.current_name.as_ref());
        let is_taken = current.is_some() && self.live.contains(former);
        let volumes = current.into_iter().chain((!is_taken).then_some(former)).cloned();
        // The volumes of a group have the same points, and may have swapped their names.
        let renamed = current.map(|it| format!("{it}@{}", backup.point.name));
        volumes.chain(renamed.filter(|it| !self.listed.contains(it))).chain([backup.name()])
    }

    /// The newest of `chosen` for each of these names.
    pub(crate) fn newest(&self, names: &[String], chosen: Vec<Manifest>) -> Result<Vec<Manifest>> {
        let (all, mut found) = (newest_of_each_series(chosen), Vec::new());
        for name in names {
            let meant: Vec<_> =
                all.iter().filter(|it| self.of(it).any(|own| own == *name)).collect();
            match best(name, &meant)? {
                Some((_, false)) => return Err(Error::NoNewest { name: name.clone() }),
                best => found.extend(best.map(|(backup, _)| backup.clone())),
            }
        }
        Ok(found)
    }
}

/// The newest of `chosen` for each name that a volume had, and the newest of the other series with these names.
pub(crate) fn newest_of_all(chosen: Vec<Manifest>) -> Result<(Vec<Manifest>, Vec<Manifest>)> {
    let all = newest_of_each_series(chosen);
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    all.iter().for_each(|it| by_name.entry(&it.volume.name).or_default().push(it));
    let (mut taken, mut left_out) = (Vec::new(), Vec::new());
    for (name, backups) in by_name {
        let best = best(name, &backups)?.map(|(backup, _)| backup);
        taken.extend(best.cloned());
        left_out.extend(backups.into_iter().filter(|it| Some(*it) != best).cloned());
    }
    Ok((taken, left_out))
}

/// A backup is passed over while another volume of its group is chosen and lacks it: the cluster may have been lost between two
/// manifests.
fn newest_of_each_series(mut chosen: Vec<Manifest>) -> Vec<Manifest> {
    chosen.sort_by_key(|it| it.number);
    let last: BTreeMap<_, _> = chosen.iter().map(|it| (it.folder.clone(), it.number)).collect();
    let is_whole = |it: &Manifest| {
        it.group.iter().filter_map(|folder| last.get(folder)).all(|last| *last >= it.number)
    };
    // A volume that has no other backup still gets this one.
    chosen.sort_by_key(is_whole);
    let by_folder: BTreeMap<_, _> = chosen.into_iter().map(|it| (it.folder.clone(), it)).collect();
    by_folder.into_values().collect()
}

/// Of backups in different series: that of the volume which has this name now, or else the latest. Returns whether that is
/// certain. Numbers fall when a cluster is rolled back, and times when a clock was wrong, so both must agree.
fn best<'a>(name: &str, backups: &[&'a Manifest]) -> Result<Option<(&'a Manifest, bool)>> {
    if backups.iter().any(|it| it.cluster != backups[0].cluster) {
        return Err(Error::SeveralOrigins { name: name.to_owned() });
    }
    let current = backups.iter().find(|it| it.current_name.as_deref() == Some(name));
    let latest = backups.iter().max_by_key(|it| (it.point.at_ms, it.number));
    let is_highest =
        |backup: &Manifest| backups.iter().filter(|it| it.number >= backup.number).count() == 1;
    Ok(current.map(|it| (*it, true)).or(latest.map(|it| (*it, is_highest(it)))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::tests::manifest;

    fn shown(backups: &[Manifest]) -> String {
        backups.iter().map(Manifest::name).collect::<Vec<_>>().join(" ")
    }

    /// Restores all volumes.
    #[track_caller]
    fn check_all(backups: &str, expected: Option<(&str, &str)>) {
        let found = newest_of_all(backups.split(' ').map(manifest).collect()).ok();
        let found = found.map(|(taken, left_out)| (shown(&taken), shown(&left_out)));
        assert_eq!(found.as_ref().map(|(taken, left_out)| (&**taken, &**left_out)), expected);
    }

    /// Restores by a name, in a cluster with the volumes `live`.
    #[track_caller]
    fn check(backups: &str, live: &str, name: &str, expected: Option<&str>) {
        let backups: Vec<_> = backups.split(' ').map(manifest).collect();
        let names = Names::new(live.split(' ').map(str::to_owned).collect(), &backups);
        let wanted = [name.to_owned()];
        let chosen = names.choose(&wanted, backups);
        let found = chosen.and_then(|chosen| names.newest(&wanted, chosen));
        assert_eq!(found.ok().map(|it| shown(&it)).as_deref(), expected);
    }

    #[test]
    fn a_restore_takes_the_newest_moment_that_all_its_volumes_have() {
        check_all("1/a/db/2/ab 1/a/db/1/ab 1/b/log/1/ab", Some(("db@1 log@1", "")));
        check_all("1/a/db/2/ab 1/a/db/1/ab", Some(("db@2", "")));
        check_all("1/a/old/1/a/9 1/a/new/2/a/8", Some(("new@2", "")));
        check_all("1/a/db/3/a 1/b/db/2/b", Some(("db@3", "db@2")));
        check_all("1/a/db/1/a 2/b/db/2/b", None);
    }

    #[test]
    fn a_name_stands_for_the_volume_that_has_it_now() {
        let swapped = "1/a/db/2/a/2/old 1/b/new/1/b/1/db";
        check(swapped, "db old", "db", Some("new@1"));
        check(swapped, "db old", "old", Some("db@2"));
        check(swapped, "db old", "db@2", Some("db@2"));
        check(swapped, "db old", "old@2", Some("db@2"));
        check("1/a/db/1/ab/1/old 1/b/new/1/ab/1/db", "db old", "db@1", Some("db@1"));
        check("1/a/db/2/a/2/old", "db old", "db", None);
        check("1/a/db/2/a/2/broken", "broken", "db", Some("db@2"));
    }

    #[test]
    fn after_a_rollback_only_the_cluster_itself_knows_the_newest_backup() {
        check("1/a/db/9/a/1 1/b/db/5/b/2/db", "db", "db", Some("db@5"));
        check("1/a/db/9/a/1 1/b/db/5/b/2", "", "db", None);
        check_all("1/a/db/9/a/1 1/b/db/5/b/2", Some(("db@5", "db@9")));
    }
}
