//! How much volumes can store, with the copies of each block on different hosts and in different zones.

use std::collections::BTreeMap;

use torus_blockstore::{Geometry, Layout};
use torus_distributor::Usage;
use torus_metadata::{BlockForm, Coding, FeatureLevel, Peer, Ring};

use super::probe::{Statuses, statuses};
use super::rings::copies;
use super::shares::bytes_by_form;
use crate::Failure;
use crate::cluster::Cluster;
use crate::metadata::Metadata;
use crate::size::Bytes;
use crate::text::{count, of_class};

/// What can still be written.
#[derive(Clone, Copy, Debug, Default)]
pub struct Free {
    pub bytes: u64,
    /// At the recent rate. `None` if the volumes do not grow, or too few peers know the rate yet.
    pub days_left: Option<f64>,
}

impl Free {
    pub fn of(metadata: &Metadata, statuses: &Statuses) -> Self {
        let bytes = free(metadata, statuses, &Layout::anywhere(metadata.ring.replication));
        let reserved =
            reserves(metadata, &metadata.ring).map(|(_, bytes)| bytes).fold(0, u64::saturating_add);
        let bytes = bytes.saturating_sub(reserved / u64::from(metadata.ring.replication.max(1)));
        let with_copies = bytes as f64 * copies(&metadata.ring) as f64;
        let days_left = growth_per_day(metadata, statuses).map(|growth| with_copies / growth);
        Self { bytes, days_left }
    }

    /// One line of a status.
    pub fn line(&self) -> String {
        let time = match self.days_left.filter(|_| self.bytes > 0) {
            None => return Bytes(self.bytes).to_string(),
            Some(..1.0) => "less than a day".to_owned(),
            Some(1000.0..) => "years".to_owned(),
            Some(days) => count(days.floor(), "day"),
        };
        format!("{}, enough for {time} at the recent rate", Bytes(self.bytes))
    }
}

/// The parts of their budgets that histories have not filled yet, with all copies. They count as used.
fn reserves(metadata: &Metadata, ring: &Ring) -> impl Iterator<Item = (BlockForm, u64)> {
    let reserves =
        metadata.volumes.iter().map(|it| (it, it.history_reserve(metadata.global.block_size)));
    let reserves = reserves.filter(|(_, bytes)| *bytes > 0);
    reserves.map(|(it, bytes)| {
        (BlockForm::Copies(it.layout(ring)), bytes.saturating_mul(it.copies(ring).into()))
    })
}

/// Bytes by which all stores that answer grow in a day. Peers that have started recently are assumed to fill like the others,
/// if those have at least half of the capacity.
fn growth_per_day(metadata: &Metadata, statuses: &Statuses) -> Option<f64> {
    let (mut growth, mut measured, mut capacity) = (0.0, 0.0, 0.0);
    for status in statuses.values().flatten() {
        capacity += status.capacity_blocks as f64;
        if let Some(bytes) = status.growth_per_day {
            growth += bytes as f64;
            measured += status.capacity_blocks as f64;
        }
    }
    let is_known = metadata.level >= FeatureLevel::FORECASTS && 2.0 * measured >= capacity;
    (is_known && growth > 0.0).then(|| growth * capacity / measured)
}

/// Bytes that volumes can store on the peers of a ring, including those that are down.
pub fn usable(metadata: &Metadata, ring: &Ring) -> u64 {
    usable_in(metadata, ring, &Layout::anywhere(ring.replication))
}

/// The same for blocks with this layout. A class with too few hosts has no room for them.
pub fn usable_in(metadata: &Metadata, ring: &Ring, layout: &Layout) -> u64 {
    usable_as(metadata, ring, &BlockForm::Copies(layout.clone()))
}

/// The same for copies or pieces.
pub fn usable_as(metadata: &Metadata, ring: &Ring, form: &BlockForm) -> u64 {
    if matches!(form, BlockForm::Copies(layout) if ring.check_class(layout).is_err()) {
        return 0;
    }
    let empty = |peer: &Peer| {
        let block_size = metadata.global.block_size;
        let geometry = Geometry { block_size, capacity_blocks: peer.size_blocks };
        (peer.id, Usage { used_blocks: 0, geometry }.room())
    };
    form.usable(ring, &metadata.peers.iter().map(empty).collect())
}

/// What to do if the hosts of the ring `after` are too small for what the volumes store in the ring `before`.
pub fn shortage(
    metadata: &Metadata,
    before: &Ring,
    after: &Ring,
    statuses: &Statuses,
) -> Option<String> {
    lack_of_room(metadata, before, after, statuses).map(|lack| format!("{lack}: {MORE_ROOM}"))
}

/// The advice for a [`lack_of_room`].
pub(crate) const MORE_ROOM: &str = "add a disk to the smallest host";

/// The same without the advice.
pub(crate) fn lack_of_room(
    metadata: &Metadata,
    before: &Ring,
    after: &Ring,
    statuses: &Statuses,
) -> Option<String> {
    let mut all = bytes_by_form(metadata, before, statuses);
    if before.replication == after.replication {
        // In place of what the peers that are down have. It is not known for which form.
        let missing: u64 = statuses.values().flatten().map(|it| it.redundancy.missing_bytes).sum();
        *all.entry(BlockForm::Copies(Layout::anywhere(before.replication))).or_default() += missing;
    }
    let then = all.into_iter().chain(reserves(metadata, before)).map(|(mut form, bytes)| {
        let (parts, data) = form.parts(before);
        if let BlockForm::Copies(layout) = &mut form
            && layout.copies == before.replication
        {
            layout.copies = after.replication;
        }
        (form, bytes * data / parts)
    });
    let (pool, stored, room) = overflow(metadata, after, then)?;
    Some(format!(
        "volumes store {}{}, and the hosts would have room for {}",
        Bytes(stored),
        of_class(" on the class ", &pool),
        Bytes(room)
    ))
}

/// The first pool of a ring that is too small for so many bytes of volumes in each form: with its bytes, and those that fit.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a part of a size")]
pub(crate) fn overflow(
    metadata: &Metadata,
    ring: &Ring,
    data: impl Iterator<Item = (BlockForm, u64)>,
) -> Option<(Layout, u64, u64)> {
    let mut all: BTreeMap<BlockForm, f64> = BTreeMap::new();
    data.for_each(|(form, bytes)| *all.entry(form).or_default() += bytes as f64);
    metadata.pools().into_iter().find_map(|pool| {
        // Each form takes a part of the room that it would have alone.
        let (mut total, mut taken) = (0.0, 0.0);
        for (form, bytes) in
            all.iter().filter(|(it, bytes)| pool.admits(it.class()) && **bytes > 0.0)
        {
            let class = pool.class.clone();
            let form = match form {
                BlockForm::Copies(it) => BlockForm::Copies(Layout::on(class, it.copies)),
                // That is a problem of its own.
                BlockForm::Pieces(it) if ring.check_code(it).is_err() => continue,
                BlockForm::Pieces(it) => BlockForm::Pieces(Coding { class, code: it.code }),
            };
            total += bytes;
            taken += bytes / usable_as(metadata, ring, &form) as f64;
        }
        (taken > 1.0).then(|| (pool, total as u64, (total / taken).round() as u64))
    })
}

/// A warning of the [`shortage`] of the present ring, after it has replaced the ring `before`. It is no refusal: the disks of
/// a new host are added one by one.
pub async fn shortage_warning(cluster: &Cluster, before: &Ring) -> Result<Option<String>, Failure> {
    let metadata = Metadata::read(cluster).await?;
    let refusal =
        metadata.codings().iter().find_map(|coding| metadata.ring.check_code(coding).err());
    let shortage = shortage(&metadata, before, &metadata.ring, &statuses(&metadata).await);
    let warnings = [
        shortage.map(|shortage| format!("{shortage} now, as writes are refused when it is full")),
        refusal.map(|refusal| format!("{refusal}: add a disk, so that all pieces can be rebuilt")),
    ];
    Ok(warnings.into_iter().flatten().reduce(|first, second| format!("{first}; {second}")))
}

/// Bytes that can be written with this layout to the peers that answer.
pub fn free(metadata: &Metadata, statuses: &Statuses, layout: &Layout) -> u64 {
    free_as(metadata, statuses, &BlockForm::Copies(layout.clone()))
}

/// The same for copies or pieces.
pub fn free_as(metadata: &Metadata, statuses: &Statuses, form: &BlockForm) -> u64 {
    let room = |(peer, status): (&_, &Result<_, _>)| {
        Some((*peer, Usage::of(status.as_ref().ok()?, metadata.global.block_size).room()))
    };
    form.usable(&metadata.ring, &statuses.iter().filter_map(room).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{cluster, up};

    #[test]
    fn the_smallest_host_decides() {
        let metadata = cluster(3, "a* b* c* c c").store.unwrap().metadata;
        assert_eq!(usable(&metadata, &metadata.ring), 19 << 30);
        let line = |per_day: Option<i64>| {
            let mut statuses = up(&[1, 2, 3, 4, 5]);
            statuses.values_mut().flatten().take(3).for_each(|it| it.growth_per_day = per_day);
            Free::of(&metadata, &statuses).line()
        };
        assert_eq!([line(None), line(Some(-5))], ["14.0 GiB"; 2]);
        assert_eq!(line(Some(1 << 30)), "14.0 GiB, enough for 8 days at the recent rate");
        assert_eq!(line(Some(1 << 40)), "14.0 GiB, enough for less than a day at the recent rate");
    }

    #[test]
    fn pieces_need_less_room_than_copies() {
        let room = |peers, code: &str| {
            let metadata = cluster(3, peers).store.unwrap().metadata;
            let coding = Coding { code: code.parse().unwrap(), class: None };
            usable_as(&metadata, &metadata.ring, &BlockForm::Pieces(coding)) / (19 << 30)
        };
        assert_eq!([room("a* b* c* c c", "2+1"), room("a* b* c*", "4+2")], [2, 0]);
        assert_eq!([room("a* a b* b c* c", "4+2"), room("a* a a b* c* d", "2+2")], [4, 2]);
    }

    #[test]
    fn a_forecast_needs_the_history_of_most_peers_and_no_old_daemon() {
        let days_left = |level, measured| {
            let metadata = Metadata { level, ..cluster(3, "a* b* c*").store.unwrap().metadata };
            let mut statuses = up(&[1, 2, 3]);
            for status in statuses.values_mut().flatten().take(measured) {
                status.growth_per_day = Some(1 << 30);
            }
            Free::of(&metadata, &statuses).days_left
        };
        assert_eq!(days_left(FeatureLevel::OWN, 3), Some(14.0));
        assert_eq!(days_left(FeatureLevel::OWN, 2), Some(14.0));
        assert_eq!(days_left(FeatureLevel::OWN, 1), None);
        assert_eq!(days_left(FeatureLevel(9), 3), None);
    }
}
