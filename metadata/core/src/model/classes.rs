//! The classes of disks, and the marks that say which data is cold. Pure. `docs/decisions/classes.md` has the design.

use std::ops::RangeInclusive;

use minicbor::{Decode, Encode};
use torus_blockstore::{BlockIndex, BlockRef, DiskClass, ErasureCode, INodeIndex, Layout, PeerId};

use super::{Coding, Domains, FeatureLevel, Forwarding, Peer, Refusal, Ring, RingMember};

const DAY_MS: u64 = 24 * 3_600_000;

/// The classes that an operator has chosen for a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Classes {
    /// The class for new data and checkpoints. `None`: any class.
    #[n(0)]
    pub class: Option<DiskClass>,
    /// The class for cold data. `None`: cold data stays on the class of new data.
    #[n(1)]
    pub cold_class: Option<DiskClass>,
    /// The age at which data becomes cold. `None`: a week.
    #[n(2)]
    pub cold_after_ms: Option<u64>,
    /// The erasure code for cold data. `None`: cold data stays replicated.
    #[n(3)]
    pub cold_code: Option<ErasureCode>,
}

impl Classes {
    /// From ten seconds to ten years.
    const COLD_AFTER_MS: RangeInclusive<u64> = 10_000..=3653 * DAY_MS;

    pub(crate) fn check(&self) -> Result<(), Refusal> {
        Self::COLD_AFTER_MS.contains(&self.period_ms()).then_some(()).ok_or(Refusal::COLD_AFTER)
    }

    /// Whether some blocks are kept to one class, or coded.
    pub fn are_set(&self) -> bool {
        self.class.is_some() || self.cold_class.is_some() || self.cold_code.is_some()
    }

    /// Whether old data is stored differently from new data.
    pub fn has_cold_data(&self) -> bool {
        self.cold().is_some() || self.cold_code.is_some()
    }

    /// Whether data with so many copies takes less space on disks of this class once it is cold.
    pub fn cooling_frees(&self, copies: u32, class: Option<&DiskClass>) -> bool {
        self.cold_code.is_some_and(|code| code.is_smaller_than(copies as usize))
            || self.cold().is_some_and(|cold| Some(cold) != class)
    }

    /// How old data is coded, if it is.
    pub fn coding(&self) -> Option<Coding> {
        Some(Coding { code: self.cold_code?, class: self.cold().or(self.class.as_ref()).cloned() })
    }

    /// The class that old data moves to, if it moves.
    pub fn cold(&self) -> Option<&DiskClass> {
        self.cold_class.as_ref().filter(|_| self.cold_class != self.class)
    }

    /// How long after it was written data is cold.
    pub fn period_ms(&self) -> u64 {
        self.cold_after_ms.unwrap_or(7 * DAY_MS)
    }

    /// The layouts of new data and, if it moves, of old data.
    pub fn layouts(&self, copies: u32) -> impl Iterator<Item = Layout> {
        let classes = [self.class.clone()].into_iter().chain(self.cold().cloned().map(Some));
        classes.map(move |class| Layout::on(class, copies))
    }
}

/// A point in a volume's write order. The name of a data block tells whether it was written before the mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Mark {
    /// The generation and the first block of the log that the head did not cover completely.
    #[n(0)]
    pub log: (INodeIndex, BlockIndex),
    /// The last INode index that was reserved. The targets of forwardings are named after such indexes.
    #[n(1)]
    pub reserved: INodeIndex,
}

impl Mark {
    /// Whether a data block of the volume was written before the mark.
    pub fn covers(&self, block: &BlockRef) -> bool {
        match block.inode.0 & Forwarding::FLAG {
            0 => (block.inode, block.index) < self.log,
            flag => block.inode.0 ^ flag <= self.reserved.0,
        }
    }
}

/// How far the data of a volume has become cold. Empty unless it has a cold class or a code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Cooling {
    /// Data blocks before this mark are cold.
    #[n(0)]
    pub cold: Option<Mark>,
    /// The next marks with their ages in milliseconds, oldest first. Watches do not report changes of them.
    #[n(1)]
    pub next: Vec<(Mark, u64)>,
    /// The volume got a new class together with its cold class. Data before this mark stays on its former class until
    /// it is cold: otherwise it would move twice, and might not fit.
    #[n(2)]
    pub staying: Option<(Mark, Option<DiskClass>)>,
}

impl Peer {
    /// The class of its disk, if it has reported one.
    pub fn class(&self) -> Option<&DiskClass> {
        self.site.as_ref()?.class.as_ref()
    }
}

impl RingMember {
    /// Whether the member may store a copy of a block with this layout, regardless of whether it is away.
    pub fn suits(&self, layout: &Layout) -> bool {
        layout.admits(self.class.as_ref()) && layout.only_host().is_none_or(|it| it == self.host())
    }
}

impl Ring {
    /// The members that are not away, and have the class of a layout.
    pub fn present_in(&self, layout: &Layout) -> Vec<PeerId> {
        let members = self.members.iter().filter(|it| !it.is_away && it.suits(layout));
        members.map(|member| member.peer).collect()
    }

    /// Gives the members the classes that their peers have reported, and marks those whose disks are failing.
    pub fn take_classes<'a>(&mut self, peer: impl Fn(PeerId) -> Option<&'a Peer>) {
        for member in &mut self.members {
            if let Some(peer) = peer(member.peer) {
                member.class = peer.class().cloned();
                member.is_failing = peer.has_failing_disk().then_some(true);
            }
        }
    }

    /// Checks that there are enough peers and hosts for a volume with these classes and copies. What it needed `before` is
    /// not checked: a class that has become too small must not prevent other changes.
    ///
    /// # Errors
    /// [`Refusal::ClassTooSmall`] or [`Refusal::CodeTooWide`].
    pub fn check_classes(
        &self,
        classes: &Classes,
        copies: u32,
        before: Option<(&Classes, u32)>,
    ) -> Result<(), Refusal> {
        let known: Vec<Layout> =
            before.iter().flat_map(|(classes, copies)| classes.layouts(*copies)).collect();
        classes
            .layouts(copies)
            .filter(|layout| !known.contains(layout))
            .try_for_each(|layout| self.check_class(&layout))?;
        let known = before.and_then(|(classes, _)| classes.coding());
        let Some(coding) = classes.coding().filter(|coding| Some(coding) != known.as_ref()) else {
            return Ok(());
        };
        // A dead host must not prevent new volumes. Their data keeps its copies until it is back.
        self.with_all_present().check_code(&coding)
    }

    /// Like [`check_classes`](Self::check_classes), for a new volume. A dead disk must not prevent creating a volume
    /// that can be written: like the other volumes of its class, it has fewer copies until the disk is back or
    /// replaced.
    ///
    /// # Errors
    /// [`Refusal::ClassTooSmall`] or [`Refusal::CodeTooWide`].
    pub fn check_new_classes(
        &self,
        classes: &Classes,
        copies: u32,
        level: FeatureLevel,
    ) -> Result<(), Refusal> {
        let check = |ring: &Self| ring.check_classes(classes, copies, None);
        let writable = self.present_in(&Layout::on(classes.class.clone(), copies));
        // Below level 10, applying the Raft log must give the same results as on older members.
        if level < FeatureLevel(10) || !Domains::of(self).suffice(&writable, copies as usize) {
            return check(self);
        }
        check(self).or_else(|_| check(&self.with_all_present()))
    }

    pub(super) fn with_all_present(&self) -> Self {
        let mut whole = self.clone();
        whole.members.iter_mut().for_each(|member| member.is_away = false);
        whole
    }

    /// Checks that the class of a layout has as many peers and hosts for its copies as the whole ring has.
    ///
    /// # Errors
    /// [`Refusal::ClassTooSmall`], or [`Refusal::HomeLacksDisk`] for a single copy.
    pub fn check_class(&self, layout: &Layout) -> Result<(), Refusal> {
        if let Some(host) = layout.only_host() {
            return self.check_host(host, layout);
        }
        let Some(class) = layout.class.clone() else { return Ok(()) };
        let domains = Domains::of(self);
        let copies = layout.copies;
        let [own, all] = [self.present_in(layout), self.present()]
            .map(|it| domains.spread(&it, copies as usize));
        if own.copies > 0 && (own.copies, own.hosts) == (all.copies, all.hosts) {
            return Ok(());
        }
        let peers = self.present_in(layout).len() as u64;
        let hosts = own.hosts as u64;
        Err(Refusal::ClassTooSmall { class, peers, hosts, copies })
    }
}
