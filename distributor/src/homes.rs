//! Decides which homes follow their clients, by the space of the hosts. Pure.
//!
//! Placement cannot look at free space. So a host attracts volumes only while it has plenty, and gives them up before it is full.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{Layout, PeerId, VolumeId};
use torus_metadata_core::{BlockForm, Ring, RingMember, Volume};

use crate::Usage;

/// A host attracts a volume only if at most this fraction of its usable space is filled afterwards.
const ATTRACTING_MAX: f64 = 0.70;
/// A host gives up a volume when this fraction of its usable space is filled.
const RELEASING_MIN: f64 = 0.85;

/// Chooses the homes of volumes by how full the members of a ring are.
#[derive(Debug)]
pub struct HomePlanner<'a> {
    pub ring: &'a Ring,
    /// The space usage of the peers that answer.
    pub usages: BTreeMap<PeerId, Usage>,
}

impl HomePlanner<'_> {
    /// Whether a host can become the home of a volume, after `promised` bytes of other volumes have moved there.
    pub fn has_room(&self, host: &str, volume: &Volume, promised: u64) -> bool {
        let fill = |layout: &Layout, bytes| {
            self.fill(self.ring.members_on(host, layout), promised + bytes)
        };
        let lacking = self.lacking(volume);
        let has_cold_data = volume.classes.has_cold_data();
        // The metadata does not say how much data is young, so assume a tenth if there is cold data.
        let young =
            fill(&volume.layout(self.ring), if has_cold_data { lacking / 10 } else { lacking });
        let cold = match volume.final_form(self.ring) {
            BlockForm::Copies(layout) => fill(&layout, lacking),
            BlockForm::Pieces(_) => None,
        };
        let fits = [young, cold].into_iter().flatten().all(|it| it <= ATTRACTING_MAX);
        young.is_some()
            && volume.check_home(self.ring, host).is_ok()
            && (fits || self.is_everywhere(volume))
    }

    /// The new homes for the volumes whose clients are on a host with room.
    pub fn attract<'v>(
        &self,
        volumes: impl Iterator<Item = &'v Volume>,
    ) -> BTreeMap<VolumeId, Option<String>> {
        let mut promised = BTreeMap::new();
        let mut moves = BTreeMap::new();
        for (volume, host) in volumes.filter_map(|it| Some((it, it.wanted_home()?))) {
            let promised = promised.entry(host).or_default();
            if self.has_room(host, volume, *promised) {
                *promised += self.lacking(volume);
                moves.insert(volume.id, Some(host.to_owned()));
            }
        }
        moves
    }

    /// Picks the largest client-following volume of each overfull host, if others have more room. Single copies stay.
    pub fn release<'v>(&self, volumes: impl Iterator<Item = &'v Volume>) -> BTreeSet<VolumeId> {
        let burdens = |volume: &'v Volume| {
            let host = volume.home_host()?;
            let layout = volume.layout(self.ring);
            let here = self.fill(self.ring.members_on(host, &layout), 0)?;
            let others =
                self.ring.members.iter().filter(|it| it.suits(&layout) && it.host() != host);
            let helps = here >= RELEASING_MIN && self.fill(others, 0)? < RELEASING_MIN;
            (helps && !self.is_everywhere(volume)).then(|| (host, self.stored(volume), volume.id))
        };
        let following = volumes.filter(|it| it.follows_client() && it.copies(self.ring) > 1);
        let by_size: BTreeSet<_> = following.filter_map(burdens).collect();
        let largest: BTreeMap<_, _> = by_size.into_iter().map(|(host, _, id)| (host, id)).collect();
        largest.into_values().collect()
    }

    /// Bytes of a volume that a new home does not have yet.
    fn lacking(&self, volume: &Volume) -> u64 {
        let hosts = self.hosts(volume).max(1);
        let copies = volume.copies(self.ring).into();
        self.stored(volume) / hosts * (hosts + 1).saturating_sub(copies)
    }

    /// Whether every host has a copy anyway.
    fn is_everywhere(&self, volume: &Volume) -> bool {
        self.hosts(volume) <= volume.copies(self.ring).into()
    }

    fn hosts(&self, volume: &Volume) -> u64 {
        let members = self.ring.members.iter().filter(|it| !it.is_away);
        let layout = volume.layout(self.ring);
        let suiting = members.filter(|it| layout.admits(it.class.as_ref()));
        BTreeSet::from_iter(suiting.map(RingMember::host)).len() as u64
    }

    /// The filled fraction of the usable space of `members` after adding `more` bytes. `None` if none answers.
    fn fill<'m>(&self, members: impl Iterator<Item = &'m RingMember>, more: u64) -> Option<f64> {
        let mut room = 0.0;
        let mut usable = 0.0;
        for usage in members.filter_map(|it| self.usages.get(&it.peer)) {
            room += usage.room() as f64;
            usable += Usage { used_blocks: 0, ..*usage }.room() as f64;
        }
        (usable > 0.0).then(|| (usable - room + more as f64) / usable)
    }

    /// An estimate of the bytes of one copy, with the usual garbage and the history.
    fn stored(&self, volume: &Volume) -> u64 {
        let block_size = self.usages.values().next().map_or(0, |it| it.geometry.block_size);
        let head = volume.head.as_ref().filter(|head| head.volume == volume.id);
        let history =
            volume.history_bytes(block_size).saturating_add(volume.history_reserve(block_size));
        let data = head.map_or(0, |head| head.used_bytes / 3 * 4)
            + volume.snapshot_bytes.unwrap_or_default();
        data.saturating_add(history)
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockSpec, Epoch, Geometry};
    use torus_metadata_core::{Home, Lock, RingKind, RingVersion, SessionId, WriterSite};

    use super::*;
    use crate::Placer;
    use crate::testing::{peer, volume};

    /// Hosts 1 to 4, with one disk each.
    fn ring(replication: u32) -> Ring {
        let members = (1..=4).map(|it| RingMember::new(peer(it), 1, it.to_string())).collect();
        Ring { version: RingVersion(1), kind: RingKind::Ketama, replication, members, split: None }
    }

    /// Volumes 1 to 3 take 20, 30 and 5 % of a host. Their home is host 1, and their clients are on host 2. Returns those that
    /// are attracted, and those that are released.
    fn plan(copies: u32, percents: [u64; 4]) -> [Vec<u64>; 2] {
        let geometry = Geometry { block_size: 1 << 20, capacity_blocks: 2000 };
        let usages =
            (1..).map(peer).zip(percents.map(|it| Usage { used_blocks: 19 * it, geometry }));
        let lock = Lock {
            session: SessionId(1),
            epoch: Epoch(1),
            owner: String::new(),
            is_wanted: false,
            is_stalled: None,
        };
        let volumes = [(1, 20), (2, 30), (3, 5)].map(|(id, percent)| Volume {
            home: Some(Box::new(Home { follows: true, host: Some("1".to_owned()), former: None })),
            writer_site: Some(WriterSite { host: Some("2".to_owned()) }),
            lock: Some(lock.clone()),
            snapshot_bytes: Some((19 * percent) << 20),
            ..Volume::new(volume(id), String::new(), 1, BlockSpec::default())
        });
        let planner = HomePlanner { ring: &ring(copies), usages: usages.collect() };
        [planner.attract(volumes.iter()).into_keys().collect(), planner.release(volumes.iter())]
            .map(|ids| ids.into_iter().map(VolumeId::get).collect())
    }

    #[test]
    fn a_host_attracts_what_fits_and_releases_its_largest_volume() {
        assert_eq!(plan(2, [60, 10, 10, 10]), [vec![1, 2, 3], vec![]]);
        assert_eq!(plan(2, [90, 40, 10, 10]), [vec![1, 3], vec![2]]);
        assert_eq!(plan(1, [90, 60, 10, 10]), [vec![3], vec![]], "a single copy stays");
        assert_eq!(plan(4, [90, 80, 80, 80]), [vec![1, 2, 3], vec![]], "nothing has to move");
        assert!(plan(2, [90; 4]).concat().is_empty(), "the others are as full");
    }

    #[test]
    fn a_first_home_is_the_only_host_that_gets_copies() {
        let placer = Placer::new(&ring(2));
        for number in 0..1000 {
            let [before, after] = [None, Some("1".to_owned())].map(|home| {
                placer.sample(number, &BlockForm::Copies(Layout { home, ..Layout::anywhere(2) }))
            });
            assert!(after[0] == peer(1) && before.contains(&after[1]), "{before:?} {after:?}");
        }
    }
}
