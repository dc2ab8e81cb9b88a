//! Decides which homes follow their clients, by the space of the hosts. Pure.
//!
//! Placement cannot look at free space. So a host attracts volumes only while it has plenty, and gives them up before it is full.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{PeerId, VolumeId};
use torus_metadata::{Domains, Ring, RingMember, Volume};

use crate::Usage;

/// The most of its usable space that a host has filled with a volume that it attracts.
const ATTRACTING_MAX: f64 = 0.70;
/// From this part on, it gives up a volume.
const RELEASING_MIN: f64 = 0.85;

/// Knows how full the members of a ring are.
#[derive(Debug)]
pub struct HomePlanner<'a> {
    pub ring: &'a Ring,
    /// Those of the peers that answer.
    pub usages: BTreeMap<PeerId, Usage>,
}

impl HomePlanner<'_> {
    /// Whether a host can become the home of a volume, after it has taken `promised` bytes of others.
    pub fn has_room(&self, host: &str, volume: &Volume, promised: u64) -> bool {
        let layout = volume.layout(self.ring);
        let fill = self.fill(self.ring.members_on(host, &layout), promised + stored(volume));
        volume.check_home(self.ring, host).is_ok()
            && fill.is_some_and(|it| it <= ATTRACTING_MAX || self.is_everywhere(volume))
    }

    /// The new homes of those of the volumes whose clients are on a host with room.
    pub fn attract<'v>(
        &self,
        volumes: impl Iterator<Item = &'v Volume>,
    ) -> BTreeMap<VolumeId, Option<String>> {
        let (mut promised, mut moves) = (BTreeMap::new(), BTreeMap::new());
        for (volume, host) in volumes.filter_map(|it| Some((it, it.wanted_home()?))) {
            let promised = promised.entry(host).or_default();
            if self.has_room(host, volume, *promised) {
                *promised += stored(volume);
                moves.insert(volume.id, Some(host.to_owned()));
            }
        }
        moves
    }

    /// The largest following volume of each host that is too full, if the others have more room. A single copy keeps its home.
    pub fn release<'v>(&self, volumes: impl Iterator<Item = &'v Volume>) -> BTreeSet<VolumeId> {
        let burdens = |volume: &'v Volume| {
            let (host, layout) = (volume.home_host()?, volume.layout(self.ring));
            let here = self.fill(self.ring.members_on(host, &layout), 0)?;
            let others =
                self.ring.members.iter().filter(|it| it.suits(&layout) && it.host() != host);
            let helps = here >= RELEASING_MIN && self.fill(others, 0)? < RELEASING_MIN;
            (helps && !self.is_everywhere(volume)).then(|| (host, stored(volume), volume.id))
        };
        let following = volumes.filter(|it| it.follows_client() && it.copies(self.ring) > 1);
        let by_size: BTreeSet<_> = following.filter_map(burdens).collect();
        let largest: BTreeMap<_, _> = by_size.into_iter().map(|(host, _, id)| (host, id)).collect();
        largest.into_values().collect()
    }

    /// Whether every host has a copy anyway.
    fn is_everywhere(&self, volume: &Volume) -> bool {
        let layout = volume.layout(self.ring);
        let hosts = Domains::of(self.ring).hosts(&self.ring.present_in(&layout));
        layout.copies > 1 && hosts <= layout.copies as usize
    }

    /// The part of their usable space that members would have filled with `more` bytes. `None` if none of them answers.
    fn fill<'m>(&self, members: impl Iterator<Item = &'m RingMember>, more: u64) -> Option<f64> {
        let (mut room, mut usable) = (0.0, 0.0);
        for usage in members.filter_map(|it| self.usages.get(&it.peer)) {
            room += usage.room() as f64;
            usable += Usage { used_blocks: 0, ..*usage }.room() as f64;
        }
        (usable > 0.0).then(|| (usable - room + more as f64) / usable)
    }
}

/// An estimate of the bytes of one copy, with the usual garbage.
fn stored(volume: &Volume) -> u64 {
    let head = volume.head.as_ref().filter(|head| head.volume == volume.id);
    head.map_or(0, |head| head.used_bytes / 3 * 4) + volume.snapshot_bytes.unwrap_or_default()
}
