//! What users should know about the settings of a volume: where they do not apply yet, or not to all data. Pure.

use torus_metadata::{Candidates, Classes, Volume, VolumeFormat};

use crate::metadata::Metadata;
use crate::peers::probe::Statuses;
use crate::peers::space::free;
use crate::size::Bytes;
use crate::status::classes::fewer_zones;
use crate::status::hosts::Hosts;
use crate::status::survival::Survival;
use crate::text::{count, of_class};

/// Why a volume does not compress although it should.
pub fn compression_delay(volume: &Volume, all: &[Volume]) -> Option<String> {
    if !volume.is_compressed || volume.compresses() {
        return None;
    }
    let old = descendants(volume, all).filter(|it| it.format == VolumeFormat::Old);
    let task = match old.map(|it| &*it.name).collect::<Vec<_>>() {
        clones if !clones.is_empty() => {
            format!("its clones may be used by older programs: open {} once with this version", clones.join(", "))
        }
        _ if volume.format == VolumeFormat::Old && (volume.user().is_some() || volume.feed.is_some()) => {
            "an older program may be using it: upgrade and restart that one; a shared volume may take another hour".to_owned()
        }
        _ => return None,
    };
    Some(format!("Nothing is compressed yet, as {task}."))
}

/// A warning if a clone shares data that has fewer copies than its own.
pub fn fewer_shared_copies(volume: &Volume, metadata: &Metadata) -> Option<String> {
    let ring = &metadata.ring;
    let owner = metadata.ancestors(volume).min_by_key(|it| it.copies(ring))?;
    (owner.copies(ring) < volume.copies(ring)).then(|| format!(
        "The data that it shares with {} has only {}: raise the replication of that volume, or flatten this one.",
        owner.name,
        count(owner.copies(ring), "copy")
    ))
}

/// What follows from new classes or another number of copies.
pub fn after_change(
    before: &Volume,
    after: &Volume,
    metadata: &Metadata,
    statuses: &Statuses,
) -> Vec<String> {
    let Metadata { ring, volumes, .. } = metadata;
    let known: Vec<_> = before.layouts(ring).collect();
    let new: Vec<_> = after.layouts(ring).filter(|layout| !known.contains(layout)).collect();
    let (used, mut notes) = (metadata.used(after), Vec::new());
    let Classes { cold_class, cold_after_ms, .. } = &after.classes;
    if !after.classes.has_cold_data()
        && (cold_class.is_some() || *cold_after_ms != before.classes.cold_after_ms)
    {
        notes.push(
            "No data moves by age until it has a --cold-code, or a --cold-class that differs from its class."
                .to_owned(),
        );
    }
    notes.extend(fewer_shared_copies(after, metadata));
    let is_recoded = before.classes.coding() != after.classes.coding();
    if is_recoded {
        notes.extend(of_code(after, metadata, statuses));
    }
    if new.is_empty() && !is_recoded {
        return notes;
    }
    if after.cooling.staying.is_some() {
        notes.push("The data that it has now stays where it is until it is cold.".to_owned());
    } else if used > 0 && after.layout(ring) != before.layout(ring) {
        notes.push(
            "The peers move its data in the background; 'torusctl wait --healthy' waits for that."
                .to_owned(),
        );
    }
    // Fewer copies on the same class need no room.
    let needs_room = new
        .iter()
        .filter(|new| known.iter().all(|it| it.class != new.class || it.copies < new.copies));
    for layout in
        needs_room.filter(|it| after.cooling.staying.is_none() || it.class != after.classes.class)
    {
        let had = known.iter().find(|it| it.class == layout.class).map_or(0, |it| it.copies);
        let needed = used / u64::from(layout.copies) * u64::from(layout.copies - had);
        if free(metadata, statuses, layout) < needed {
            let class = of_class(" of the class ", layout);
            notes.push(format!(
                "The peers{class} may have no room for its {}: add disks, or undo this.",
                Bytes(used)
            ));
        }
    }
    if new.iter().any(|layout| Hosts::of(metadata).sharing_in(layout).is_some()) {
        notes.push(
            "Some of its copies share a host or a machine; see 'torusctl status'.".to_owned(),
        );
    }
    for (layout, (own, all)) in new.iter().filter_map(|it| Some((it, fewer_zones(ring, it)?))) {
        let class = of_class(" on the class ", layout);
        notes.push(format!("Its copies{class} are in only {own} of {all} zones, so it may not outlast the loss of one."));
    }
    if let Some(parent) =
        after.parent.and_then(|parent| volumes.iter().find(|it| it.id == parent.volume))
    {
        notes.push(format!(
            "The data that it shares with {} follows the settings of that volume.",
            parent.name
        ));
    }
    if descendants(after, volumes).next().is_some() {
        notes.push("This also applies to the data that its clones share with it.".to_owned());
    }
    notes
}

/// What follows from the new code of a volume, or from having none any more.
fn of_code(volume: &Volume, metadata: &Metadata, statuses: &Statuses) -> Vec<String> {
    let (ring, used) = (&metadata.ring, metadata.used(volume));
    let copies = volume.copies(ring);
    let Some(coding) = volume.classes.coding() else {
        let mut notes = vec![format!(
            "Its coded data gets {} again in the background; 'torusctl wait --healthy' waits for that.",
            count(copies, "copy")
        )];
        if volume
            .classes
            .layouts(copies)
            .last()
            .is_some_and(|layout| free(metadata, statuses, &layout) < used)
        {
            notes.push(
                "The peers may have no room for that. What does not fit stays coded.".to_owned(),
            );
        }
        return notes;
    };
    let survival = Survival::of_coding(metadata, &coding, &ring.present());
    let mut notes = vec![format!("Once it has this code, cold data survives {survival}.")];
    if copies as usize <= coding.code.parity() {
        notes.push(format!(
            "The volume survives less, as its new data and its checkpoints have only {}.",
            count(copies, "copy")
        ));
    }
    if !Candidates::new(ring, &coding).survive_zone() && ring.check_code(&coding).is_ok() {
        notes.push("It does not survive the loss of a zone.".to_owned());
    }
    notes
}

/// The clones of a volume, and theirs. A clone has a higher ID than its parent, and `all` are in that order.
fn descendants<'a>(volume: &Volume, all: &'a [Volume]) -> impl Iterator<Item = &'a Volume> {
    let mut family = std::collections::BTreeSet::from([volume.id]);
    all.iter().filter(move |it| {
        it.parent.is_some_and(|parent| family.contains(&parent.volume)) && family.insert(it.id)
    })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::fixtures::{clone_of, cluster, up, with_snapshots};

    #[test]
    fn the_clone_that_keeps_compression_off_is_named() {
        let parent = Volume { is_compressed: true, ..with_snapshots(1, "base") };
        assert_eq!(compression_delay(&parent, &[]), None, "its next writer compresses");
        let all = [parent.clone(), clone_of(&parent, 2, "copy")];
        expect!["Nothing is compressed yet, as its clones may be used by older programs: open copy once with this version."].assert_eq(&compression_delay(&parent, &all).unwrap());
    }

    #[test]
    fn a_change_says_which_data_it_leaves_out() {
        let mut metadata = cluster(2, "a:ssd* b:ssd* a:hdd b:hdd").store.unwrap().metadata;
        let parent =
            Volume { block_spec: "crc,rep=1".parse().unwrap(), ..with_snapshots(1, "base") };
        let before = clone_of(&parent, 2, "copy");
        let mut after = before.clone();
        (after.classes.class, after.classes.cold_after_ms) = ("ssd".parse().ok(), Some(60_000));
        metadata.volumes = vec![parent, after.clone()];
        expect![[r#"
            No data moves by age until it has a --cold-code, or a --cold-class that differs from its class.
            The data that it shares with base has only 1 copy: raise the replication of that volume, or flatten this one.
            The data that it shares with base follows the settings of that volume."#]]
        .assert_eq(&after_change(&before, &after, &metadata, &up(&[1, 2, 3, 4])).join("\n"));
    }
}
