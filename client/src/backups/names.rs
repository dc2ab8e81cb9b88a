//! Replaces patterns and dates with the exact names of volumes and backups. Pure, except that dates are in local time.

use std::collections::{BTreeMap, BTreeSet};

use torus_backup::{Error, Manifest};

use crate::Failure;
use crate::clock::moment;
use crate::volumes::selection::{is_pattern, matches};

/// The two parts of `VOLUME@DATE`. The name of a backup has no dash in that place.
fn dated(name: &str) -> Option<(&str, &str)> {
    name.split_once('@').filter(|(_, date)| date.as_bytes().get(4) == Some(&b'-'))
}

pub(super) fn are_exact(names: &[String]) -> bool {
    !names.iter().any(|name| is_pattern(name) || dated(name).is_some())
}

/// A date may stand for a backup of an earlier day, which must not be deleted by surprise.
pub(super) fn refuse_dates(names: &[String]) -> Result<(), Failure> {
    match names.iter().any(|name| dated(name).is_some()) {
        true => Err(Failure::usage(
            "a date cannot choose what to delete; write the name of the backup, or a pattern like 'db@20261220*'",
        )),
        false => Ok(()),
    }
}

/// `live` are the volumes of the cluster. It fails if a pattern or a date stands for no backup: no names would mean all.
pub(super) fn exact(
    names: &[String],
    stored: &[Manifest],
    live: &BTreeSet<String>,
) -> Result<Vec<String>, Failure> {
    let mut all = Vec::new();
    for name in names {
        let found: BTreeSet<_> = match dated(name) {
            Some((volumes, date)) => {
                newest_until(moment(date).map_err(Failure::usage)?, volumes, stored, live)?
            }
            None if !is_pattern(name) => [name.clone()].into(),
            None if !name.contains('@') => {
                stored.iter().filter_map(|it| volume_of(it, name, live)).cloned().collect()
            }
            None => {
                let is_meant = |it: &&Manifest| {
                    let mut volumes = it.current_name.iter().chain([&it.volume.name]);
                    volumes.any(|volume| matches(name, &format!("{volume}@{}", it.point.name)))
                };
                stored.iter().filter(is_meant).map(Manifest::name).collect()
            }
        };
        if found.is_empty() {
            return Err(Error::NoSuchBackup { name: name.clone() }.into());
        }
        all.extend(found);
    }
    Ok(all)
}

/// The name of a backup's volume that matches. The former name of a renamed volume may stand for another volume now.
fn volume_of<'a>(
    backup: &'a Manifest,
    pattern: &str,
    live: &BTreeSet<String>,
) -> Option<&'a String> {
    let (former, current) = (&backup.volume.name, backup.current_name.as_ref());
    let is_taken = current.is_some() && live.contains(former);
    current.into_iter().chain((!is_taken).then_some(former)).find(|volume| matches(pattern, volume))
}

/// For each volume that matches, the last backup up to a time.
fn newest_until(
    ms: u64,
    volumes: &str,
    stored: &[Manifest],
    live: &BTreeSet<String>,
) -> Result<BTreeSet<String>, Error> {
    let mut meant: Vec<_> =
        stored.iter().filter_map(|it| Some((volume_of(it, volumes, live)?, it))).collect();
    meant.retain(|(_, it)| it.point.at_ms <= ms);
    meant.sort_by_key(|(_, it)| it.point.at_ms);
    // A volume that was renamed counts once.
    let last: BTreeMap<_, _> = meant.into_iter().map(|it| (it.1.series(), it)).collect();
    let mut newest = BTreeMap::<_, &Manifest>::new();
    for (volume, backup) in last.into_values() {
        let best = newest.entry(volume).or_insert(backup);
        if best.cluster != backup.cluster {
            return Err(Error::SeveralOrigins { name: volume.clone() });
        }
        if best.point.at_ms <= backup.point.at_ms {
            *best = backup;
        }
    }
    Ok(newest.into_values().map(Manifest::name).collect())
}
