//! Replaces patterns, dates and labels with the exact names of volumes and backups. Pure, except that dates are in local time.

use std::collections::{BTreeMap, BTreeSet};

use torus_backup::{Error, Manifest};

use crate::clock::moment;
use crate::volumes::selection::{is_pattern, matches};
use crate::{Code, Failure};

/// The two parts of `VOLUME@DATE`. The name of a backup is no time, and has no dash in that place.
fn dated(name: &str) -> Option<(&str, &str)> {
    name.split_once('@')
        .filter(|(_, date)| date.as_bytes().get(4) == Some(&b'-') || moment(date).is_ok())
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
            None => stored.iter().filter(|it| means(name, it)).map(Manifest::name).collect(),
        };
        if found.is_empty() {
            return Err(Error::NoSuchBackup { name: name.clone() }.into());
        }
        all.extend(found);
    }
    Ok(all)
}

/// Whether a name or a pattern like `VOLUME@BACKUP` stands for this backup.
pub(super) fn means(name: &str, backup: &Manifest) -> bool {
    let mut volumes = backup.current_name.iter().chain([&backup.volume.name]);
    volumes.any(|volume| matches(name, &format!("{volume}@{}", backup.point.name)))
}

/// Those of these exact names whose volumes have all labels in their newest backups. Like a pattern, labels must select something.
pub(super) fn labelled(
    names: Vec<String>,
    labels: &[String],
    stored: &[Manifest],
    live: &BTreeSet<String>,
) -> Result<Vec<String>, Failure> {
    if labels.is_empty() {
        return Ok(names);
    }
    let mut by_age = Vec::from_iter(stored);
    by_age.sort_by_key(|it| it.number);
    let newest: BTreeMap<_, _> = by_age.into_iter().map(|it| (it.series(), it)).collect();
    // A name stands for several series if a volume was deleted and created again.
    let mut verdicts = BTreeMap::<String, BTreeSet<bool>>::new();
    for backup in stored {
        let is_labelled = labels.iter().all(|it| has_label(newest[&backup.series()], it));
        let renamed = backup.current_name.iter().map(|it| format!("{it}@{}", backup.point.name));
        for name in volume_names(backup, live).cloned().chain(renamed).chain([backup.name()]) {
            verdicts.entry(name).or_default().insert(is_labelled);
        }
    }
    let mut chosen = Vec::new();
    for name in names {
        match verdicts.get(&name) {
            None => return Err(Error::NoSuchBackup { name }.into()),
            Some(both) if both.len() > 1 => {
                let why =
                    format!("several volumes were called {name}, and only some have the labels");
                return Err(Failure::new(Code::Ambiguous, why)
                    .with_hint("select by name instead of --label"));
            }
            Some(one) => chosen.extend(one.contains(&true).then_some(name)),
        }
    }
    if chosen.is_empty() {
        return Err(Failure::new(
            Code::NotFound,
            "none of these volumes has the labels in its newest backup",
        ));
    }
    Ok(chosen)
}

fn has_label(backup: &Manifest, label: &str) -> bool {
    let (key, wanted) = label.split_once('=').map_or((label, None), |(key, it)| (key, Some(it)));
    backup
        .volume
        .labels
        .get(key.trim())
        .is_some_and(|value| wanted.is_none_or(|it| it.trim() == value))
}

/// The name of a backup's volume that matches.
fn volume_of<'a>(
    backup: &'a Manifest,
    pattern: &str,
    live: &BTreeSet<String>,
) -> Option<&'a String> {
    volume_names(backup, live).find(|volume| matches(pattern, volume))
}

/// The former name of a renamed volume may stand for another volume now.
fn volume_names<'a>(
    backup: &'a Manifest,
    live: &BTreeSet<String>,
) -> impl Iterator<Item = &'a String> {
    let (former, current) = (&backup.volume.name, backup.current_name.as_ref());
    let is_taken = current.is_some() && live.contains(former);
    current.into_iter().chain((!is_taken).then_some(former))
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
