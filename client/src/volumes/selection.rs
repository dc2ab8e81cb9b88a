//! Selects volumes and snapshots by names, IDs and patterns. In a pattern, `*` stands for any text and `?` for one character.
//!
//! All names are looked up first, so a command with a wrong one changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::VolumeId;
use torus_metadata::{Refusal, Snapshot, Volume};
use wildmatch::WildMatch;

use super::snapshots::no_snapshot;
use crate::advice::refused;
use crate::checks;
use crate::cluster::Cluster;
use crate::name::{SnapshotName, id_in, shown};
use crate::{Code, Failure};

pub fn is_pattern(name: &str) -> bool {
    name.contains(['*', '?'])
}

pub fn matches(pattern: &str, name: &str) -> bool {
    WildMatch::new(pattern).matches(name)
}

/// Whether a name, a pattern or an ID like `id:42` stands for this volume.
pub fn means(name: &str, volume: &Volume) -> bool {
    id_in(name) == Some(volume.id) || matches(name, &volume.name)
}

/// Fails if one of these is no pattern, no ID and no valid name.
pub fn check_names(names: &[String]) -> Result<(), Failure> {
    let mut plain = names.iter().filter(|name| !is_pattern(name) && id_in(name).is_none());
    plain.try_for_each(|name| checks::volume_name(name))
}

/// In a list, `KEY=` selects the volumes without the label. An unset variable of a script must not have those deleted.
pub fn check_labels(labels: &[String]) -> Result<(), Failure> {
    match labels.iter().any(|label| label.split('=').any(|part| part.trim().is_empty())) {
        true => Err(Failure::usage("a label has an empty key or value; write KEY or KEY=VALUE")),
        false => Ok(()),
    }
}

/// The volumes with these names, or all if there is no name.
pub async fn volumes_or_all(cluster: &Cluster, names: &[String]) -> Result<Vec<Volume>, Failure> {
    if names.is_empty() { cluster.volumes().await } else { volumes(cluster, names).await }
}

/// A list that has the families of the volumes that these names or patterns stand for. It is short for a single name.
pub async fn candidates<'a>(
    cluster: &Cluster,
    names: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<Volume>, Failure> {
    let names = Vec::from_iter(BTreeSet::from_iter(names));
    if let [name] = names[..]
        && !is_pattern(name)
    {
        match cluster.volume(name).await {
            Ok(volume) => return cluster.family(&volume).await,
            // Callers say that in their own words.
            Err(failure) if failure.code() == Code::NotFound => {}
            Err(failure) => return Err(failure),
        }
    }
    cluster.volumes().await
}

/// The volumes with these names, each once. Clones come before their parents.
pub async fn volumes(cluster: &Cluster, names: &[String]) -> Result<Vec<Volume>, Failure> {
    if let [name] = names
        && !is_pattern(name)
    {
        return Ok(vec![cluster.volume(name).await?]);
    }
    let chosen = choose(&cluster.volumes().await?, names);
    chosen.map_err(|name| refused(&Refusal::NoSuchVolume { name: name.to_owned() }))
}

/// The same from a list. The error is a name that matches nothing.
pub fn choose<'a, 'v>(
    all: impl IntoIterator<Item = &'v Volume> + Clone,
    names: &'a [String],
) -> Result<Vec<Volume>, &'a str> {
    let mut chosen = BTreeMap::new();
    for name in names {
        let mut found = all.clone().into_iter().filter(|volume| means(name, volume)).peekable();
        found.peek().ok_or(name.as_str())?;
        chosen.extend(found.map(|volume| (volume.id, volume)));
    }
    Ok(chosen.into_values().rev().cloned().collect())
}

/// One group of all volumes, or a group for each.
pub fn groups(volumes: &[Volume], together: bool) -> impl Iterator<Item = Vec<VolumeId>> {
    volumes.chunk_by(move |_, _| together).map(|group| group.iter().rev().map(|it| it.id).collect())
}

/// The snapshots that match a name, with their volumes.
fn matching<'a>(all: &'a [Volume], name: &SnapshotName) -> Vec<(&'a Volume, &'a Snapshot)> {
    let volumes = all.iter().filter(|volume| means(&name.volume, volume));
    let snapshots =
        volumes.flat_map(|volume| volume.listed_snapshots().map(move |it| (volume, it)));
    snapshots.filter(|(_, snapshot)| matches(&name.snapshot, &snapshot.name)).collect()
}

/// The snapshots with these names, each once. Those of a volume follow each other.
pub fn snapshots<'a>(
    all: &'a [Volume],
    names: &[SnapshotName],
) -> Result<Vec<(&'a Volume, &'a Snapshot)>, Failure> {
    let mut chosen = BTreeMap::new();
    for name in names {
        let (found, text) = (matching(all, name), name.to_string());
        if found.is_empty() {
            return Err(match all.iter().any(|volume| means(&name.volume, volume)) {
                _ if is_pattern(&text) => {
                    Failure::new(Code::NotFound, format!("no snapshot matches {}", shown(&text)))
                        .with_hint("see 'torusctl snapshot list'")
                }
                true => no_snapshot(name),
                false => refused(&Refusal::NoSuchVolume { name: name.volume.clone() }),
            });
        }
        chosen.extend(found.into_iter().map(|it| ((it.0.id, &it.1.name), it)));
    }
    Ok(chosen.into_values().rev().collect())
}
