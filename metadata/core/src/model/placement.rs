//! Which class of disks has the blocks of a volume, and which of them are cold. Pure.
//!
//! The layout of a block follows from its name and the volume's record. Under one version of the ring, only the mark
//! changes it: the state checks that after each command. A peer may know an older mark than others, so one that has a
//! block's [cold place](Volume::kept_layout) never drops its copy: the rebalancer checks that.

use std::collections::BTreeSet;

use torus_blockstore::{BlockIndex, BlockKind, BlockRef, DiskClass, ErasureCode, Layout, PeerId};

use super::{Coding, Feed, Mark, Ring, RingKind, RingVersion, Volume, Window};
use crate::planted::{InjectedBug, is_planted};

impl Volume {
    /// The layout of new data.
    pub fn layout(&self, ring: &Ring) -> Layout {
        self.layout_on(self.classes.class.clone(), ring)
    }

    /// The layout of its data on a class.
    pub fn layout_on(&self, class: Option<DiskClass>, ring: &Ring) -> Layout {
        let home = self.home_host().map(str::to_owned);
        ring.with_split(Layout { home, ..Layout::on(class, self.copies(ring)) })
    }

    /// Whether its windows must record their layout. Clients from before level 9 would misplace its blocks.
    pub fn has_own_layout(&self) -> bool {
        self.classes.are_set() || self.original_spec.is_some() || self.home.is_some()
    }

    /// The layout of windows that record none.
    pub fn original_layout(&self, ring: &Ring) -> Layout {
        let spec = self.original_spec.as_ref().unwrap_or(&self.block_spec);
        Layout::anywhere(spec.copies().unwrap_or(ring.replication))
    }

    /// The layout of one of its windows, which `ring` has placed.
    pub fn window_layout(&self, window: &Window, ring: &Ring) -> Layout {
        window.layout.clone().unwrap_or_else(|| self.original_layout(ring))
    }

    /// The layout that a block should have now.
    pub fn layout_of(&self, block: &BlockRef, ring: &Ring) -> Layout {
        let cold = self.cold_layout(block, ring).filter(|_| self.is_cold(block));
        cold.unwrap_or_else(|| self.young_layout(block, ring))
    }

    /// The layout that a block has until it is cold.
    pub fn young_layout(&self, block: &BlockRef, ring: &Ring) -> Layout {
        match &self.cooling.staying {
            Some((mark, class)) if block.kind == BlockKind::Data && mark.covers(block) => {
                self.layout_on(class.clone(), ring)
            }
            _ => self.layout(ring),
        }
    }

    /// The layout that a block has once it is cold, if it ever is.
    fn cold_layout(&self, block: &BlockRef, ring: &Ring) -> Option<Layout> {
        let class = self.classes.cold().filter(|_| block.kind == BlockKind::Data)?;
        Some(self.layout_on(Some(class.clone()), ring))
    }

    /// The cold layout of a block. Its peers keep their copies even while the block has another layout.
    pub fn kept_layout(&self, block: &BlockRef, ring: &Ring) -> Option<Layout> {
        self.cold_layout(block, ring).filter(|_| !is_planted(InjectedBug::ColdPlaceDrops))
    }

    /// How the block of this copy or piece should be coded now, unless it is short. A piece proves that its block is cold,
    /// whatever mark is known here.
    pub fn coding_of(&self, name: &BlockRef) -> Option<Coding> {
        let is_coded = name.piece().is_some() && !is_planted(InjectedBug::YoungPiecesDropped);
        self.classes.coding().filter(|_| is_coded || self.is_cold(&name.whole()))
    }

    /// Like [`coding_of`](Self::coding_of), given the `length` of a sealed block. Short blocks keep their copies.
    pub fn coding_at_length(
        &self,
        name: &BlockRef,
        length: Option<u32>,
        block_size: u32,
    ) -> Option<Coding> {
        self.coding_of(name)
            .filter(|_| length.is_none_or(|length| ErasureCode::applies_to(length, block_size)))
    }

    /// Whether a block is old enough for the cold class and the code.
    pub fn is_cold(&self, block: &BlockRef) -> bool {
        self.classes.has_cold_data()
            && block.kind == BlockKind::Data
            && (self.is_loading() || self.cooling.cold.is_some_and(|mark| mark.covers(block)))
    }

    /// All layouts that its blocks should have, [unordered](Layout::unordered).
    pub fn layouts(&self, ring: &Ring) -> impl Iterator<Item = Layout> {
        let staying = self.cooling.staying.clone().map(|(_, class)| class);
        let classes = self.classes.layouts(self.copies(ring)).map(|it| it.class).chain(staying);
        classes.map(|class| self.layout_on(class, ring).unordered())
    }

    /// Whether peers are storing the volume's initial content. It is cold from the start, as it may not fit the class
    /// for new data.
    pub fn is_loading(&self) -> bool {
        match self.feed {
            Some(Feed::Preparing) => true,
            Some(Feed::Standby) => self.snapshots.is_empty(),
            Some(Feed::Filling { .. } | Feed::Replaying(_)) | None => false,
        }
    }

    /// The mark of the head, unless the head is the parent's. No recovery reads a block before this mark.
    pub(crate) fn present_mark(&self) -> Option<Mark> {
        let position = self.head.as_ref().filter(|head| head.volume == self.id)?.position;
        let block = BlockIndex(position.block.0 + u64::from(is_planted(InjectedBug::MarkAhead)));
        Some(Mark { log: (position.inode, block), reserved: self.inode_index })
    }
}

/// The layouts that the blocks of these volumes should have, and that of a volume without settings.
pub fn layouts<'a>(ring: &Ring, volumes: impl IntoIterator<Item = &'a Volume>) -> BTreeSet<Layout> {
    let own = volumes.into_iter().flat_map(|volume| volume.layouts(ring));
    own.chain([Layout::anywhere(ring.replication)]).collect()
}

impl Ring {
    /// The layout with this ring's rule for zones. Up to three copies have only one way to be split.
    pub fn with_split(&self, layout: Layout) -> Layout {
        Layout { split: self.split.filter(|_| layout.copies > 3), ..layout }
    }

    /// The members that get no new blocks of this layout: failing disks, if there is one copy and another place for it.
    /// Older clients do not know this rule, so a window has to name them as excluded.
    pub fn shunned(&self, layout: &Layout) -> BTreeSet<PeerId> {
        let usable = || self.members.iter().filter(|it| !it.is_away && it.suits(layout));
        let has_choice = || usable().any(|member| member.is_failing.is_none());
        if layout.copies > 1 || self.kind == RingKind::Single || !has_choice() {
            return BTreeSet::new();
        }
        usable().filter(|member| member.is_failing.is_some()).map(|member| member.peer).collect()
    }

    /// The other ring versions that the windows of these volumes use.
    pub fn former_versions<'a>(
        &self,
        volumes: impl IntoIterator<Item = &'a Volume>,
    ) -> BTreeSet<RingVersion> {
        let windows = volumes.into_iter().flat_map(|volume| &volume.windows);
        windows.map(|window| window.ring).filter(|version| *version != self.version).collect()
    }
}
