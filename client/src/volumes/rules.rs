//! Decides which warnings an operation on a volume gets. Pure.

use torus_blockstore::Layout;
use torus_metadata::{
    Activity, Candidates, Classes, Domains, HomePolicy, Ring, Snapshot, Volume, VolumeFormat,
};

use super::lineage::{clones_of, history_shares, sharing_snapshots};
use super::warning::{Warning, WarningCode as Code};
use crate::Failure;
use crate::backups::schedules::NewSchedules;
use crate::metadata::Metadata;
use crate::peers::probe::Statuses;
use crate::peers::space::{free, usable_as, usable_in};
use crate::size::Bytes;
use crate::status::classes::fewer_zones;
use crate::status::hosts::Hosts;
use crate::status::survival::Survival;
use crate::text::{count, of_class};

const WAIT: &str = "'torusctl wait --healthy' waits for that";

/// The number of hosts that store blocks, if some would get several of these copies.
pub fn too_few_hosts(copies: u32, ring: &Ring) -> Option<usize> {
    let peers: Vec<_> = ring.members.iter().map(|it| it.peer).collect();
    Some(Domains::of(ring).hosts(&peers)).filter(|hosts| copies as usize > *hosts)
}

/// Whether the ring has enough peers for a write to a volume.
pub(crate) fn is_writable(volume: &Volume, ring: &Ring) -> bool {
    let peers: Vec<_> = ring.members.iter().map(|it| it.peer).collect();
    Domains::of(ring).suffice(&peers, volume.copies(ring) as usize)
}

/// Whether the ring is too small for the copies of a volume.
pub(super) fn shortage(volume: &Volume, ring: &Ring) -> Option<Warning> {
    let copies = volume.copies(ring);
    let (code, noun, number) = if copies as usize > ring.members.len() {
        (Code::TooFewPeers, "disk", ring.members.len())
    } else {
        // A cluster on one host would otherwise repeat this for each volume. It is a matter of the cluster's status.
        (Code::CopiesShareHost, "host", too_few_hosts(volume.block_spec.copies()?, ring)?)
    };
    let effect = if is_writable(volume, ring) { "" } else { ", so the volume cannot be written" };
    let (found, copies) = (count(number, noun), count(copies, "copy"));
    Some(Warning::with_hint(
        code,
        format!("the cluster has only {found} for its {copies}{effect};"),
        format!(
            "add {noun}s, or lower that with 'torusctl volume set {} --copies {}'",
            volume.name,
            number.max(1)
        ),
    ))
}

/// Whether a single copy is spread over several hosts. A new volume that follows its client never will be.
pub(super) fn homeless(volume: &Volume, ring: &Ring) -> Option<Warning> {
    let layout = Some(volume.layout(ring)).filter(|it| it.copies == 1)?;
    if volume.parent.is_some_and(|it| it.needed_by_head) && volume.home_policy() != HomePolicy::None
    {
        let lead = "it also needs the hosts that have the data of its parent;";
        let hint = format!("'torusctl volume flatten {}' copies that to its home", volume.name);
        return Some(Warning::with_hint(Code::ParentKeepsSettings, lead, hint));
    }
    let home = if volume.follows_client() { "HOST" } else { "follow" };
    let hosts = Domains::of(ring).hosts(&ring.present_in(&layout));
    (hosts > 1 && !volume.awaits_first_home()).then(|| {
        Warning::with_hint(
            Code::SingleCopyWithoutHome,
            format!("its only copy is spread over {hosts} hosts, so it fails with any of them;"),
            format!("keep it on one with 'torusctl volume set {} --home {home}'", volume.name),
        )
    })
}

/// How much of a volume can be written, unless all of it can. `status` reports the same for all volumes together.
pub(super) fn larger_than_disks(volume: &Volume, metadata: &Metadata) -> Option<Warning> {
    let room = usable_as(metadata, &metadata.ring, &volume.final_form(&metadata.ring));
    (1..volume.size).contains(&room).then(|| {
        let lead = format!("the disks have room for {} of it:", Bytes(room));
        Warning::with_hint(Code::LargerThanDisks, lead, "add more before it is that full")
    })
}

/// For a new volume that was given classes, a code or copies. `has_age`: it was also told when its data is cold.
pub(super) fn after_creation(volume: &Volume, has_age: bool, metadata: &Metadata) -> Vec<Warning> {
    let layouts: Vec<_> = volume.layouts(&metadata.ring).collect();
    let mut warnings = Vec::from_iter(no_cold_data(&volume.classes, has_age));
    warnings.extend(fewer_shared_copies(volume, metadata));
    warnings.extend(weaknesses_of_code(volume, &metadata.ring));
    warnings.extend(crowding(&layouts, metadata));
    warnings.extend(homeless(volume, &metadata.ring));
    with_shortage(warnings, volume, &metadata.ring)
}

/// For a volume that has other settings now.
pub(super) fn after_change(
    before: &Volume,
    after: &Volume,
    metadata: &Metadata,
    statuses: &Statuses,
) -> Vec<Warning> {
    let mut warnings = of_placement(before, after, metadata, statuses);
    warnings.extend(compression_delay(after, &metadata.volumes));
    warnings.extend(homeless(after, &metadata.ring));
    match before.copies(&metadata.ring) == after.copies(&metadata.ring) {
        true => warnings,
        false => with_shortage(warnings, after, &metadata.ring),
    }
}

/// What the history of a volume would take, if it went on writing as in the last hour, or since it began to.
pub(super) fn history_space(
    volume: &Volume,
    activity: &Activity,
    metadata: &Metadata,
    statuses: &Statuses,
) -> Warning {
    let minutes = activity.last_hour(volume.id).map(|it| it.written_bytes);
    let minutes: Vec<_> = minutes.skip_while(|bytes| *bytes == 0).collect();
    let written: u128 = minutes.iter().copied().map(u128::from).sum();
    let in_period =
        (written * u128::from(volume.history_ms())).checked_div(minutes.len() as u128 * 60_000);
    let Some(bytes) = in_period.map(|it| u64::try_from(it).unwrap_or(u64::MAX)) else {
        let fact = "its history takes as much space as it writes in that time, which was nothing in the last hour";
        return Warning::new(Code::HistorySpace, fact);
    };
    let fact =
        format!("at its recent rate of writes, its history will take {} per copy", Bytes(bytes));
    // It gives way when the peers are 80 % full. With a reserve of 5 %, a sixth of their usable space is free then.
    let layout = volume.layout(&metadata.ring);
    let room = free(metadata, statuses, &layout)
        .saturating_sub(usable_in(metadata, &metadata.ring, &layout) / 6);
    if bytes <= room.saturating_add(volume.history_bytes(metadata.global.block_size)) {
        return Warning::new(Code::HistorySpace, fact);
    }
    let lead = format!("{fact}, and the disks have room for about {};", Bytes(room));
    Warning::with_hint(Code::MayLackRoom, lead, "add disks, or choose a shorter history")
}

/// For a volume that is shown: why its settings do not have their full effect.
pub fn standing(volume: &Volume, metadata: &Metadata) -> Vec<Warning> {
    let delay = compression_delay(volume, &metadata.volumes);
    [delay, fewer_shared_copies(volume, metadata), homeless(volume, &metadata.ring)]
        .into_iter()
        .flatten()
        .collect()
}

/// The shortage comes first, and replaces a vaguer warning of its kind.
fn with_shortage(mut warnings: Vec<Warning>, volume: &Volume, ring: &Ring) -> Vec<Warning> {
    if let Some(shortage) = shortage(volume, ring) {
        warnings.retain(|it| it.code != shortage.code);
        warnings.insert(0, shortage);
    }
    warnings
}

/// Why a volume does not compress although it should.
pub(super) fn compression_delay(volume: &Volume, all: &[Volume]) -> Option<Warning> {
    if !volume.is_compressed || volume.compresses() {
        return None;
    }
    let old = descendants(volume, all).filter(|it| it.format == VolumeFormat::Old);
    let old: Vec<_> = old.map(|it| &*it.name).collect();
    let is_used = volume.user().is_some() || volume.feed.is_some();
    let (why, hint) = if !old.is_empty() {
        let hint = format!("open {} once with this version", old.join(", "));
        ("its clones may be used by older programs", hint)
    } else if volume.format == VolumeFormat::Old && is_used {
        let hint = "upgrade and restart that one; a shared volume may take another hour";
        ("an older program may be using it", hint.to_owned())
    } else {
        return None;
    };
    let lead = format!("nothing is compressed yet, as {why}:");
    Some(Warning::with_hint(Code::CompressionDelayed, lead, hint))
}

pub(super) fn fewer_shared_copies(volume: &Volume, metadata: &Metadata) -> Option<Warning> {
    let ring = &metadata.ring;
    // Of those with the fewest copies, the oldest has most of the data as a rule.
    let owner = metadata.ancestors(volume).min_by_key(|it| (it.copies(ring), it.id))?;
    let copies = count(owner.copies(ring), "copy");
    let is_flat = volume.parent.is_some_and(|parent| !parent.needed_by_head);
    let or = if is_flat { "delete the snapshots that share it" } else { "flatten this one" };
    (owner.copies(ring) < volume.copies(ring)).then(|| {
        Warning::with_hint(
            Code::SharedDataHasFewerCopies,
            format!("the data that it shares with {} has only {copies}:", owner.name),
            format!("give that volume more copies, or {or}"),
        )
    })
}

/// What follows from new classes, a new code or another number of copies.
pub(super) fn of_placement(
    before: &Volume,
    after: &Volume,
    metadata: &Metadata,
    statuses: &Statuses,
) -> Vec<Warning> {
    let Metadata { ring, volumes, .. } = metadata;
    let known: Vec<_> = before.layouts(ring).collect();
    let new: Vec<_> = after.layouts(ring).filter(|layout| !known.contains(layout)).collect();
    let has_new_age = after.classes.cold_after_ms != before.classes.cold_after_ms;
    let mut warnings = Vec::from_iter(no_cold_data(&after.classes, has_new_age));
    warnings.extend(fewer_shared_copies(after, metadata));
    let is_recoded = before.classes.coding() != after.classes.coding();
    if is_recoded {
        warnings.extend(of_code(after, metadata, statuses));
    }
    if new.is_empty() && !is_recoded && before.home_host() == after.home_host() {
        return warnings;
    }
    let used = metadata.used(after);
    if after.cooling.staying.is_some() {
        let fact = "the data that it has now stays where it is until it is cold";
        warnings.push(Warning::new(Code::DataStays, fact));
    } else if used > 0 && after.layout(ring) != before.layout(ring) {
        let lead = "its data moves in the background;";
        warnings.push(Warning::with_hint(Code::DataMoves, lead, WAIT));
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
            let lead = format!("the disks{class} may have no room for its {}:", Bytes(used));
            warnings.push(Warning::with_hint(Code::MayLackRoom, lead, "add disks, or undo this"));
        }
    }
    if let Some(host) = after.home_host().filter(|it| before.home_host() != Some(it))
        && free(metadata, statuses, &Layout { copies: 1, ..after.layout(ring) }) < used
    {
        let lead = format!("host {host} may have no room for its {}:", Bytes(used));
        warnings.push(Warning::with_hint(Code::MayLackRoom, lead, "add disks, or undo this"));
    }
    warnings.extend(crowding(&new, metadata));
    if let Some(Volume { name, .. }) =
        after.parent.and_then(|parent| volumes.iter().find(|it| it.id == parent.volume))
    {
        let fact =
            format!("the data that it shares with {name} follows the settings of that volume");
        warnings.push(Warning::new(Code::ParentKeepsSettings, fact));
    }
    if descendants(after, volumes).next().is_some() {
        let fact = "this also applies to the data that its clones share with it";
        warnings.push(Warning::new(Code::AppliesToClones, fact));
    }
    warnings
}

fn no_cold_data(classes: &Classes, has_new_age: bool) -> Option<Warning> {
    (!classes.has_cold_data() && (classes.cold_class.is_some() || has_new_age)).then(|| {
        let hint = "give it a --cold-code, or a --cold-class that differs from its class";
        Warning::with_hint(Code::NoColdData, "no data moves by age yet;", hint)
    })
}

/// Whether the copies of these layouts are closer together than the cluster allows for others.
fn crowding(layouts: &[Layout], metadata: &Metadata) -> Vec<Warning> {
    let shares_host = layouts.iter().any(|it| Hosts::of(metadata).sharing_in(it).is_some());
    let host = shares_host.then(|| {
        let lead = "some of its copies share a host or a machine;";
        Warning::with_hint(Code::CopiesShareHost, lead, "see 'torusctl status'")
    });
    let zones = layouts.iter().filter_map(|layout| {
        let (own, all) = fewer_zones(&metadata.ring, layout)?;
        let class = of_class(" on the class ", layout);
        let place = format!("its copies{class} are in only {own} of {all} zones");
        let lead = format!("{place}, so it may not outlast the loss of one;");
        Some(Warning::with_hint(Code::TooFewZones, lead, "add such disks in other zones"))
    });
    host.into_iter().chain(zones).collect()
}

/// What follows from the new code of a volume, or from having none any more.
fn of_code(volume: &Volume, metadata: &Metadata, statuses: &Statuses) -> Vec<Warning> {
    let (ring, used) = (&metadata.ring, metadata.used(volume));
    let copies = volume.copies(ring);
    let Some(coding) = volume.classes.coding() else {
        let lead =
            format!("its coded data gets {} again in the background;", count(copies, "copy"));
        let mut warnings = vec![Warning::with_hint(Code::DataMoves, lead, WAIT)];
        let cold = volume.classes.layouts(copies).last();
        if cold.is_some_and(|layout| free(metadata, statuses, &layout) < used) {
            let lead = "the disks may have no room for that. What does not fit stays coded:";
            warnings.push(Warning::with_hint(Code::MayLackRoom, lead, "add disks"));
        }
        return warnings;
    };
    let survival = Survival::of_coding(metadata, &coding, &ring.present());
    let fact = format!("once it has this code, cold data survives {survival}");
    let mut warnings = vec![Warning::new(Code::CodeSurvives, fact)];
    warnings.extend(weaknesses_of_code(volume, ring));
    warnings
}

fn weaknesses_of_code(volume: &Volume, ring: &Ring) -> Vec<Warning> {
    let Some(coding) = volume.classes.coding() else { return Vec::new() };
    let (copies, mut warnings) = (volume.copies(ring), Vec::new());
    if copies as usize <= coding.code.parity() {
        let why = format!("its new data and its checkpoints have only {}", count(copies, "copy"));
        warnings.push(Warning::with_hint(
            Code::CopiesWeakerThanCode,
            format!("the volume survives less than its code does, as {why};"),
            format!("raise its copies to {}", coding.code.parity() + 1),
        ));
    }
    if !Candidates::new(ring, &coding).survive_zone() && ring.check_code(&coding).is_ok() {
        warnings.push(Warning::with_hint(
            Code::CodeNeedsEveryZone,
            "its cold data does not survive the loss of a zone;",
            "add disks in other zones, or choose another code",
        ));
    }
    warnings
}

/// For a volume that exists already, where one of this size was to be created.
pub(crate) fn accept_existing(
    volume: &Volume,
    size: u64,
    needs_key: bool,
) -> Result<Option<Warning>, Failure> {
    if needs_key && volume.key.is_none() {
        let why = format!("volume {} exists, and is not encrypted", volume.name);
        return Err(Failure::new(crate::Code::AlreadyExists, why));
    }
    Ok((volume.size < size).then(|| {
        let lead = format!("it has only {};", Bytes(volume.size));
        Warning::with_hint(Code::SmallerThanRequested, lead, "'torusctl volume resize' grows it")
    }))
}

/// For a volume that had this size before.
pub(super) fn shrunk(before: &Volume, size: u64) -> Option<Warning> {
    (size < before.size).then(|| {
        Warning::with_hint(
            Code::Shrunk,
            "shrinking a volume can damage its file system;",
            format!("unless you have shrunk that first, grow it back to {}B", before.size),
        )
    })
}

/// For a clone that was flattened.
pub(super) fn snapshots_need_parent(volume: &Volume) -> Option<Warning> {
    let names: Vec<String> = sharing_snapshots(volume).map(|name| name.to_string()).collect();
    if names.is_empty() && history_shares(volume) {
        let fact = "its history still shares data with the parent, until that part expires or \
                    the history is turned off";
        return Some(Warning::new(Code::SnapshotsNeedParent, fact));
    }
    let fact = "its snapshots still share data with the parent, which can be deleted after them";
    (!names.is_empty())
        .then(|| Warning::new(Code::SnapshotsNeedParent, format!("{fact}: {}", names.join(", "))))
}

/// For a snapshot that was deleted, with the trash before that.
pub(super) fn purged_clones(
    volume: &Volume,
    snapshot: &Snapshot,
    trash: &[Volume],
) -> Vec<Warning> {
    let purged =
        |clone| Warning::new(Code::ClonePurged, format!("its deleted clone {clone} was purged"));
    clones_of(volume, snapshot, trash).into_iter().map(purged).collect()
}

/// For a volume whose snapshots or backups, as `what` says, were taken together with those of `others`.
pub(super) fn left_group(what: &str, others: &[&str]) -> Option<Warning> {
    (!others.is_empty()).then(|| {
        Warning::with_hint(
            Code::LeftGroup,
            format!("it is no longer together with {} for {what};", others.join(", ")),
            "to undo that, name them all in 'torusctl volume set --together'",
        )
    })
}

/// For a front end that has always accepted a request which [`check`](NewSchedules::check) refuses.
pub fn ignored(schedules: &NewSchedules) -> Option<Warning> {
    let why = schedules.check().err()?.line();
    Some(Warning::new(Code::Ignored, format!("{why}, so it was ignored")))
}

pub(super) fn not_fenced(why: &Failure) -> Warning {
    let fact = "the cluster accepts its writes until the volume is opened again";
    Warning::new(Code::NotFenced, format!("{fact}: {}", why.line()))
}

pub(super) fn not_checked(why: &Failure) -> Warning {
    let lead = format!("it is not known whether the cluster suits the volume ({});", why.line());
    Warning::with_hint(Code::NotChecked, lead, "see 'torusctl status'")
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
    use expect_test::{Expect, expect};

    use super::*;
    use crate::fixtures::{cluster, volume};

    /// Creates a volume with this block spec and code in a cluster with two copies.
    #[track_caller]
    fn check(peers: &str, spec: &str, code: &str, expected: Expect) {
        let metadata = cluster(2, peers).store.unwrap().metadata;
        let mut new = Volume { block_spec: spec.parse().unwrap(), ..volume(1, "db", None) };
        new.classes.cold_code = code.parse().ok();
        let warnings = after_creation(&new, false, &metadata);
        let lines: Vec<_> = warnings.iter().map(|it| format!("{}: {}", it.code, it.text)).collect();
        expected.assert_eq(&lines.join("\n"));
    }

    #[test]
    fn a_new_volume_needs_a_peer_and_a_host_for_each_copy() {
        check("a* b c", "crc,rep=3", "", expect![""]);
        check(
            "a* b",
            "crc,rep=3",
            "",
            expect![
                "too-few-peers: the cluster has only 2 disks for its 3 copies; add disks, or lower that with 'torusctl volume set db --copies 2'."
            ],
        );
        check(
            "a*",
            "crc,rep=3",
            "",
            expect![
                "too-few-peers: the cluster has only 1 disk for its 3 copies, so the volume cannot be written; add disks, or lower that with 'torusctl volume set db --copies 1'."
            ],
        );
        check(
            "a*",
            "crc",
            "",
            expect![
                "too-few-peers: the cluster has only 1 disk for its 2 copies; add disks, or lower that with 'torusctl volume set db --copies 1'."
            ],
        );
        check(
            "a* a b",
            "crc,rep=3",
            "",
            expect![
                "copies-share-host: the cluster has only 2 hosts for its 3 copies; add hosts, or lower that with 'torusctl volume set db --copies 2'."
            ],
        );
        check("a* a", "crc", "", expect![""]);
    }

    #[test]
    fn a_new_volume_is_told_where_its_code_does_not_help() {
        check("a* b c d", "crc", "2+1", expect![""]);
        check(
            "a* b c d",
            "crc",
            "2+2",
            expect![
                "copies-weaker-than-code: the volume survives less than its code does, as its new data and its checkpoints have only 2 copies; raise its copies to 3."
            ],
        );
        check(
            "x/a* x/b y/c",
            "crc",
            "2+1",
            expect![
                "code-needs-every-zone: its cold data does not survive the loss of a zone; add disks in other zones, or choose another code."
            ],
        );
    }
}
