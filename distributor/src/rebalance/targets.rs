//! Where a block belongs, according to its volume and the ring of a pass. Pure.

use std::collections::BTreeMap;

use torus_blockstore::{BlockKind, BlockRef, BlockState, ErasureCode, Layout, PeerId, Seal};
use torus_metadata_core::Volume;

use super::windows::is_being_written;
use crate::{Part, Placer};

/// Where a block belongs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Targets {
    /// The peers that should store it, in the order of the ring.
    pub(super) peers: Vec<PeerId>,
    /// Whether this peer keeps its copy even if it is not among `peers`.
    pub(super) is_kept: bool,
    /// Whether the block's class has too few peers or hosts.
    pub(super) is_short: bool,
    /// The cold layout, if the block belongs to the cold class.
    pub(super) cold: Option<Layout>,
    /// See [`is_being_written`].
    pub(super) is_being_written: bool,
    /// Whether this peer is one of `peers`, and these stay the block's places whichever peers are up or have room.
    pub(super) is_plain: bool,
}

/// The parts that a block should have, if it has pieces or should have them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Goal {
    /// The erasure code. `None` if the block goes back to copies.
    pub(super) code: Option<ErasureCode>,
    pub(super) places: Vec<(BlockRef, PeerId)>,
    /// Whether the ring has a place for every part.
    pub(super) is_whole: bool,
    /// How many copies the block should have while it has any.
    pub(super) copies: usize,
    /// Whether the pieces make copies unnecessary. Otherwise a recovery may still look for them.
    pub(super) replaces_copies: bool,
    pub(super) relief: Relief,
}

/// How coding a block relieves the disks that have its copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relief {
    None,
    /// The pieces take less space on the same disks.
    Smaller,
    /// The pieces go to disks of another class.
    OtherClass,
}

/// A copy or a piece on this peer.
pub(super) struct Local {
    pub(super) name: BlockRef,
    pub(super) state: BlockState,
    /// The targets of the copies of its block.
    pub(super) targets: Targets,
    pub(super) goal: Option<Goal>,
}

impl Goal {
    pub(super) fn parts(&self, seal: Seal) -> impl Iterator<Item = Part> {
        self.places.iter().map(move |&(name, peer)| Part { name, peer, seal: Some(seal) })
    }
}

impl Local {
    pub(super) fn new(
        placer: &Placer,
        volume: &Volume,
        (name, state): (BlockRef, BlockState),
        mut targets: Targets,
        block_size: u32,
    ) -> Self {
        let block = name.whole();
        let copies = targets.peers.len();
        let length = state.seal().map(|seal| seal.length);
        let in_pieces = volume.coding_at_length(&name, length, block_size).map(|coding| {
            let places = coding.code.pieces().zip(placer.piece_places(&block, &coding));
            let places: Vec<_> =
                places.filter_map(|(piece, peer)| Some((piece.of(block), peer?))).collect();
            let has_same_disks = volume.classes.cold().is_none() || volume.is_loading();
            Goal {
                code: Some(coding.code),
                is_whole: places.len() == coding.code.width(),
                places,
                copies,
                replaces_copies: volume.is_cold(&block),
                relief: match has_same_disks {
                    true if coding.code.is_smaller_than(copies) => Relief::Smaller,
                    true => Relief::None,
                    false => Relief::OtherClass,
                },
            }
        });
        let in_copies = || Goal {
            code: None,
            places: targets.peers.iter().map(|peer| (block, *peer)).collect(),
            is_whole: !targets.is_short && copies > 0,
            copies,
            replaces_copies: false,
            relief: Relief::None,
        };
        // No operator can give a deleted volume another code, and it must not hold up a drain. No peer releases copies for a
        // goal that is not whole, so it does not matter that some may not know of the deletion.
        let in_pieces = in_pieces
            .filter(|goal| goal.is_whole || volume.trashed.is_none() || placer.has_absentees());
        let goal = in_pieces.or_else(|| name.piece().map(|_| in_copies()));
        // The return of a peer may allow coding a copy.
        targets.is_plain &= goal.is_none();
        Self { name, state, targets, goal }
    }

    /// The goal, if it is whole and has this part on this peer.
    pub(super) fn goal_with_place(&self, this_peer: PeerId) -> Option<&Goal> {
        self.goal
            .as_ref()
            .filter(|goal| goal.is_whole && goal.places.contains(&(self.name, this_peer)))
    }
}

/// Finds the targets of blocks for one peer.
pub(super) struct Finder {
    this_peer: PeerId,
    /// Whether the class of a layout has too few peers or hosts.
    is_short: BTreeMap<Layout, bool>,
    /// The peers that take no single copies from a failing disk.
    pub(super) nearly_full: Vec<PeerId>,
}

impl Finder {
    pub(super) fn new(this_peer: PeerId) -> Self {
        Self { this_peer, is_short: BTreeMap::new(), nearly_full: Vec::new() }
    }

    /// Finds the targets of a block. `placer` must be the same in all calls, and `volume` from the
    /// time of its version. `has_room` says whether a peer takes cold data.
    ///
    /// A copy is kept in three cases. A class that has lost peers cannot take over all copies. The volume may have got its
    /// first home since. And if this peer has the block's cold place, others may know a later mark, and drop
    /// their copies because of this one.
    pub(super) fn find(
        &mut self,
        placer: &Placer,
        volume: &Volume,
        block: &BlockRef,
        has_room: impl Fn(PeerId) -> bool,
    ) -> Targets {
        let ring = placer.ring();
        let this_peer = self.this_peer;
        let places = |layout: &Layout| placer.lasting_places(block, layout);
        let mut is_short = |layout: &Layout| {
            *self
                .is_short
                .entry(layout.clone())
                .or_insert_with_key(|it| ring.check_class(it).is_err())
        };
        // A block that cannot move stays young, as it does for a peer with an older mark. So it is still repaired.
        let is_cold = volume.classes.cold().is_some() && volume.is_cold(block);
        let cold = is_cold.then(|| volume.layout_of(block, ring)).filter(|cold| {
            ring.members.iter().any(|it| it.peer == this_peer && it.suits(cold))
                || (!is_short(cold) && places(cold).into_iter().all(&has_room))
        });
        let mut layout = cold.clone().unwrap_or_else(|| volume.young_layout(block, ring));
        let mut is_plain = cold.is_some() == is_cold;
        // No operator can give a deleted volume another class or home, and it must not hold up a drain.
        if volume.trashed.is_some() && cold.is_none() && is_short(&layout) {
            is_plain = false;
            layout.class = None;
            layout.home = None;
        }
        let mut peers = placer.targets(block, &layout);
        // A failing disk must not fill the others. No peer counts on its copy, so it may decide that alone.
        let lacks_room = peers.iter().any(|peer| self.nearly_full.contains(peer));
        if lacks_room && ring.shunned(&layout).contains(&this_peer) {
            (peers, is_plain) = (vec![this_peer], false);
        }
        let is_cold_place =
            || volume.kept_layout(block, ring).is_some_and(|it| places(&it).contains(&this_peer));
        let is_short = is_short(&layout) || peers.last().is_some_and(|it| placer.is_away(*it));
        let is_kept = !peers.contains(&this_peer)
            && (is_short || is_cold_place() || volume.awaits_first_home());
        if torus_base::is_checking!() && block.kind == BlockKind::Data {
            // This peer may know an older mark than those that have dropped their copies for it.
            let cold =
                volume.classes.cold().map(|class| volume.layout_on(Some(class.clone()), ring));
            let is_place = cold.is_some_and(|cold| places(&cold).contains(&this_peer));
            assert!(
                !is_place || is_kept || peers.contains(&this_peer),
                "{block} leaves its cold place"
            );
        }
        Targets {
            is_plain: is_plain && peers.contains(&this_peer),
            peers,
            is_kept,
            is_short,
            cold,
            is_being_written: is_being_written(volume, *block),
        }
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::{BlockIndex, BlockSpec, DiskClass, INodeIndex};
    use torus_metadata_core::{Mark, Ring, RingKind, RingMember, RingVersion};

    use super::*;
    use crate::testing::{block, peer, volume};

    /// For each of the peers 1 to `count`, whether it is a target of a block (`T`), keeps it (`k`) or drops it (`-`). Peers 1
    /// and 2 have SSDs, the others hard disks. The block has two copies.
    fn roles(count: u128, is_cold: bool, has_room: bool) -> String {
        let member = |number| RingMember {
            class: Some(DiskClass::of_disk(number > 2)),
            ..RingMember::new(peer(number), 1, String::new())
        };
        let members = (1..=count).map(member).collect();
        let placer = Placer::new(&Ring {
            version: RingVersion(1),
            kind: RingKind::Ketama,
            replication: 2,
            members,
            split: None,
        });
        let mut disk = Volume::new(volume(1), "disk".to_owned(), 1 << 20, BlockSpec::default());
        (disk.classes.class, disk.classes.cold_class) = ("ssd".parse().ok(), "hdd".parse().ok());
        let mark = Mark { log: (block(1).inode, BlockIndex(2)), reserved: INodeIndex(1) };
        disk.cooling.cold = is_cold.then_some(mark);
        let role = |number| match Finder::new(peer(number))
            .find(&placer, &disk, &block(1), |_| has_room)
        {
            found if found.peers.contains(&peer(number)) => 'T',
            found if found.is_kept => 'k',
            _ => '-',
        };
        (1..=count).map(role).collect()
    }

    #[test]
    fn a_layout_without_a_spare_host_waits_for_a_member_that_is_away() {
        let member = |(number, host): (u128, &str)| RingMember {
            is_away: host == "c",
            ..RingMember::new(peer(number), 1, host.to_owned())
        };
        let members = (1..).zip(["a", "a", "b", "c"]).map(member).collect();
        let ring = Ring {
            version: RingVersion(1),
            kind: RingKind::Ketama,
            replication: 3,
            members,
            split: None,
        };
        let placer = Placer::new(&ring);
        assert!(!placer.targets(&block(1), &Layout::anywhere(2)).contains(&peer(4)));
        let disk = Volume::new(volume(1), "disk".to_owned(), 1 << 20, BlockSpec::default());
        let found = Finder::new(peer(9)).find(&placer, &disk, &block(1), |_| true);
        assert_eq!(
            (found.peers.len(), placer.domains().hosts(&found.peers), found.is_kept),
            (3, 3, true)
        );
    }

    #[test]
    fn a_single_copy_leaves_a_failing_disk_if_another_has_room() {
        let targets = |failing: &[u128], replication, has_room: bool| {
            let member = |number| RingMember {
                is_failing: failing.contains(&number).then_some(true),
                ..RingMember::new(peer(number), 1, String::new())
            };
            let (version, kind, members) =
                (RingVersion(1), RingKind::Mod, [1, 2].map(member).into());
            let placer = Placer::new(&Ring { version, kind, replication, members, split: None });
            let disk = Volume::new(volume(1), "disk".to_owned(), 1 << 20, BlockSpec::default());
            let mut finder = Finder::new(peer(1));
            finder.nearly_full.extend((!has_room).then(|| peer(2)));
            let mut find = |it| finder.find(&placer, &disk, &block(it), |_| true);
            let all = (1..20).flat_map(|it| find(it).peers).map(|it| it.0.as_u128());
            Vec::from_iter(std::collections::BTreeSet::from_iter(all))
        };
        assert_eq!([targets(&[1], 1, true), targets(&[1], 1, false)], [[2], [1]]);
        assert_eq!([targets(&[1], 2, true), targets(&[1, 2], 1, true)], [[1, 2], [1, 2]]);
    }

    #[test]
    fn a_cold_place_keeps_a_block_that_looks_young() {
        assert_eq!([roles(4, false, true), roles(4, true, true)], ["TTkk", "--TT"]);
    }

    #[test]
    fn a_block_that_cannot_move_is_repaired_where_it_is() {
        assert_eq!(
            [roles(3, true, true), roles(2, true, true), roles(4, true, false)],
            ["TTT", "TT", "TTTT"]
        );
    }
}
