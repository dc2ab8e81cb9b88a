//! Decides what a peer does for a block that is in pieces, or should be. Pure.
//!
//! Coding, rebuilding, moving, changing the code and going back to copies are the same job: make the parts that the
//! [`Goal`] lacks, then release all others. One holder of a part does it, the block's *steward*.
//!
//! Parts are made only if they complete the goal, or if the block is degraded and they make it safer. A copy that cannot be
//! coded now is treated like any other, so it is still repaired. [`Block::check`] has the invariants.

use std::collections::BTreeMap;

use torus_blockstore::{BlockRef, PeerId, Seal};

use crate::Usage;
use crate::parts::{Part, Parts, are_enough, readable_codes};
use crate::rebalance::push::Urgency;
use crate::rebalance::redundancy::{Copies, steward_among};
use crate::rebalance::targets::{Goal, Relief};

/// The upper limit of a margin. No code survives this many failures.
const MARGIN_MAX: usize = 3;

/// What is known about the registered peers.
pub(super) type Sites = BTreeMap<PeerId, Site>;

#[derive(Clone, Debug)]
pub(super) struct Site {
    pub(super) host: String,
    pub(super) is_up: bool,
    pub(super) is_away: bool,
    pub(super) usage: Option<Usage>,
}

#[derive(Debug)]
pub(super) enum PartPlan {
    /// The rules for copies apply.
    AsCopy,
    /// The block has just the pieces of its goal, except on peers that are down.
    Right(Copies),
    /// There is nothing to do now. With `is_pending`, the next pass may find work.
    Wait {
        copies: Copies,
        is_pending: bool,
    },
    Work(Copies, StewardJob),
}

/// What a steward does for a block.
#[derive(Debug)]
pub(super) struct StewardJob {
    pub(super) seal: Seal,
    pub(super) sources: Vec<Part>,
    pub(super) make: Vec<Part>,
    pub(super) urgency: Urgency,
    pub(super) changes_class: bool,
    /// The parts that must be verified before those in `release` are released.
    pub(super) needed: Vec<Part>,
    pub(super) release: Vec<Part>,
}

/// The plan for the part `own`, which must be among `parts`.
pub(super) fn plan(own: Part, goal: &Goal, parts: &Parts, sites: &Sites) -> PartPlan {
    let of_piece = || parts.found.iter().find(|part| !part.is_copy())?.seal;
    let Some(seal) = own.seal.or_else(of_piece) else { return PartPlan::AsCopy };
    let block = Block::new(seal, goal, parts, sites);
    let mut copies = block.copies();
    let urgency = block.urgency(&copies);
    let mut make = block.lacking.clone();
    make.retain(|part| block.can_store(part, urgency));
    let can_complete = goal.is_whole && make.len() == block.lacking.len();
    let is_complete = goal.is_whole && block.lacking.is_empty();
    if own.is_copy() && !(is_complete || (can_complete && own.seal.is_some())) {
        return PartPlan::AsCopy;
    }

    let is_steward = block.steward() == Some(own);
    let has_copies = block.sources.iter().any(Part::is_copy);
    copies.is_counted = match is_complete {
        true => goal.code.is_some() && block.needed.first() == Some(&own),
        // Otherwise the steward counts the block, unless that is left to the holders of its copies.
        false => is_steward && (!has_copies || (can_complete && goal.code.is_some())),
    };
    if !can_complete && goal.code.is_some() {
        block.add_stand_ins(&mut make, urgency);
    }
    // If the goal cannot be completed, nothing is released, so a second piece on a peer would stay.
    if !can_complete && copies.live > 1 {
        make.retain(|new| new.is_copy() || block.sources.iter().all(|part| part.peer != new.peer));
    }
    let is_left_to_copies = has_copies && !are_enough(&block.pieces());
    if !can_complete
        && (copies.live >= copies.wanted || is_left_to_copies || !block.is_safer_with(&make))
    {
        make.clear();
    }
    let release = if can_complete { block.surplus() } else { Vec::new() };
    // Holders of correctly placed parts do not look for surplus ones, so each of those is released by its own holder.
    let is_acting = if is_complete { release.contains(&own) } else { is_steward };
    if is_acting && !(make.is_empty() && release.is_empty()) {
        block.check(&make, &release);
        let Block { sources, needed, .. } = block;
        return PartPlan::Work(
            copies,
            StewardJob {
                changes_class: goal.relief == Relief::OtherClass,
                seal,
                sources,
                make,
                urgency,
                needed,
                release,
            },
        );
    }
    // The return of a peer, and a change of the ring, start a pass anyway.
    let is_pending =
        !block.needed.contains(&own) || block.lacking.iter().any(|part| block.is_up(part.peer));
    let has_only_its_pieces = goal.is_whole
        && goal.code.is_some()
        && parts.silent.is_empty()
        && block.needed.len() == goal.places.len()
        && parts.found.iter().all(|part| block.needed.contains(part));
    if has_only_its_pieces && !is_pending {
        return PartPlan::Right(copies);
    }
    PartPlan::Wait { copies, is_pending }
}

/// The current and the desired parts of a block.
struct Block<'a> {
    seal: Seal,
    goal: &'a Goal,
    parts: &'a Parts,
    sites: &'a Sites,
    /// The parts with this seal.
    sources: Vec<Part>,
    /// The parts that the block should have, and those of them that do not exist.
    needed: Vec<Part>,
    lacking: Vec<Part>,
}

impl<'a> Block<'a> {
    fn new(seal: Seal, goal: &'a Goal, parts: &'a Parts, sites: &'a Sites) -> Self {
        let (sources, mut needed): (_, Vec<_>) =
            (parts.with_seal(seal), goal.parts(seal).collect());
        // The remaining parts of a lost block must not hold up a drain, so only they are needed.
        if !are_enough(&sources) && parts.silent.is_empty() && sites.values().all(|site| site.is_up)
        {
            let left: Vec<_> =
                needed.iter().copied().filter(|part| has(&sources, part.name)).collect();
            needed = if left.is_empty() { needed } else { left };
        }
        let lacking = needed.iter().copied().filter(|part| !sources.contains(part)).collect();
        Self { seal, goal, parts, sites, sources, needed, lacking }
    }

    /// Checks a job that makes and releases these parts.
    fn check(&self, make: &[Part], release: &[Part]) {
        let will_exist = |part: &Part| self.sources.contains(part) || make.contains(part);
        let is_complete = self.goal.is_whole && self.needed.iter().all(will_exist);
        assert!(is_complete || release.is_empty(), "{release:?} go before {:?} exist", self.needed);
        assert!(is_complete || self.is_safer_with(make), "{make:?} are of no use");
        for part in release {
            assert!(!self.needed.contains(part), "{part:?} is released from its place");
            // A block that is lost can only move what is left.
            let is_replaced = are_enough(&self.needed) || has(&self.needed, part.name);
            assert!(is_replaced, "nothing replaces {part:?}");
        }
    }

    fn pieces(&self) -> Vec<Part> {
        self.sources.iter().copied().filter(|part| !part.is_copy()).collect()
    }

    /// The block's redundancy, as copies: the number of peers that must fail to lose it.
    fn copies(&self) -> Copies {
        let whole = self.sources.iter().filter(|part| part.is_copy()).count();
        let of_codes = readable_codes(&self.sources).map(|code| code.parity() + 1);
        let wanted = of_codes.chain((whole > 0).then_some(self.goal.copies)).min().unwrap_or(1);
        let (hosts, peers) = self.margins(&self.sources);
        Copies {
            live: peers.max(whole),
            wanted,
            missing: self.lacking.len(),
            is_counted: false,
            is_on_one_host: hosts == 1 && wanted > 1,
            is_coded: whole == 0,
        }
    }

    /// How many hosts, and how many peers, must fail to lose a block with these parts.
    fn margins(&self, parts: &[Part]) -> (usize, usize) {
        let host = |peer| self.sites.get(&peer).map(|site| &site.host);
        (margin(parts, &host, MARGIN_MAX), margin(parts, &|peer| peer, MARGIN_MAX))
    }

    fn is_safer_with(&self, more: &[Part]) -> bool {
        !more.is_empty()
            && self.margins(&[&self.sources, more].concat()) > self.margins(&self.sources)
    }

    fn urgency(&self, copies: &Copies) -> Urgency {
        let is_tight = |peer| self.usage(peer).is_some_and(|usage| usage.is_nearly_full());
        let mut tight = self.sources.iter().filter(|part| part.is_copy() && is_tight(part.peer));
        let is_relief = self.goal.code.is_some() && tight.next().is_some();
        let has_code = readable_codes(&self.sources).any(|code| Some(code) == self.goal.code);
        let is_degraded = copies.live < copies.wanted;
        let is_awaited = |site: &Site| !site.is_up && !site.is_away;
        match copies.margin() {
            _ if is_relief && self.goal.relief == Relief::Smaller => Urgency::FreesSpace,
            // A restart must not make a conversion that waits for room fill the cluster.
            _ if copies.is_coded && !has_code && self.sites.values().any(is_awaited) => {
                Urgency::CanWait
            }
            ..2 if is_degraded => Urgency::LastCopy,
            _ if has_code && !self.sites.values().any(|site| site.is_away) => Urgency::Normal,
            _ if is_relief && self.goal.relief == Relief::OtherClass => Urgency::Normal,
            _ if is_degraded || is_relief || copies.is_coded => Urgency::CanWait,
            _ => Urgency::Cooling,
        }
    }

    /// Places a missing piece on the peer of another piece, if its own peer is full or has a piece already. A new ring
    /// reassigns the places, and the block must not stay degraded until all peers can swap.
    fn add_stand_ins(&self, make: &mut Vec<Part>, urgency: Urgency) {
        let is_vacant = |peer| self.sources.iter().all(|it| it.peer != peer);
        let (missing, movable): (Vec<Part>, Vec<Part>) =
            self.lacking.iter().partition(|it| !has(&self.sources, it.name));
        let homeless =
            missing.iter().filter(|it| !(is_vacant(it.peer) && self.can_store(it, urgency)));
        let places = movable.iter().filter(|it| is_vacant(it.peer) && self.can_store(it, urgency));
        let stand_ins =
            homeless.zip(places).map(|(piece, place)| Part { peer: place.peer, ..*piece });
        for stand_in in stand_ins.filter(|it| self.can_store(it, urgency)) {
            make.retain(|it| it.name != stand_in.name && it.peer != stand_in.peer);
            make.push(stand_in);
        }
    }

    /// Whether a lacking part can be made, and its peer would take it.
    fn can_store(&self, part: &Part, urgency: Urgency) -> bool {
        // A part with another seal in the same place is a conflict, which is not resolved here.
        let differs = |other: &Part| {
            other.seal.is_some_and(|seal| seal != self.seal)
                && (other.name, other.peer) == (part.name, part.peer)
        };
        self.is_up(part.peer)
            && !self.parts.silent.contains(&part.peer)
            && urgency.fits(self.usage(part.peer))
            && (are_enough(&self.sources) || has(&self.sources, part.name))
            && !self.parts.found.iter().any(differs)
    }

    /// The parts that are unnecessary once all needed ones exist.
    fn surplus(&self) -> Vec<Part> {
        let is_replaced = |part: &Part| are_enough(&self.needed) || has(&self.needed, part.name);
        let is_surplus = |part: &Part| {
            !self.needed.contains(part)
                && part.seal.is_none_or(|seal| seal == self.seal)
                && (self.goal.replaces_copies || !part.is_copy())
                && is_replaced(part)
                // A peer that is away has returned just now. It will get its places back.
                && self.sites.get(&part.peer).is_some_and(|site| !site.is_away)
        };
        self.parts.found.iter().copied().filter(is_surplus).collect()
    }

    /// Chooses the steward. Holders of pieces are preferred, as the holder of a copy may not know yet that the block is
    /// cold. A misplaced piece is sent by its holder. Otherwise the blocks are spread over the holders.
    fn steward(&self) -> Option<Part> {
        let rank = |part: &Part| (part.is_copy(), self.needed.contains(part));
        let best = self.sources.iter().map(rank).min()?;
        let mut equal: Vec<Part> =
            self.sources.iter().copied().filter(|part| rank(part) == best).collect();
        equal.sort_by_key(|part| (part.peer, part.name));
        Some(equal[steward_among(equal.len(), self.seal)])
    }

    fn is_up(&self, peer: PeerId) -> bool {
        self.sites.get(&peer).is_some_and(|site| site.is_up)
    }

    fn usage(&self, peer: PeerId) -> Option<Usage> {
        self.sites.get(&peer)?.usage
    }
}

fn has(parts: &[Part], name: BlockRef) -> bool {
    parts.iter().any(|part| part.name == name)
}

/// The fewest failure domains whose loss makes a block unreadable, but at most `limit`.
fn margin<D: Eq>(parts: &[Part], domain: &impl Fn(PeerId) -> D, limit: usize) -> usize {
    if !are_enough(parts) {
        return 0;
    }
    let mut fewest = limit;
    for lost in parts {
        if fewest > 1 {
            let lost = domain(lost.peer);
            let left: Vec<Part> =
                parts.iter().copied().filter(|part| domain(part.peer) != lost).collect();
            fewest = 1 + margin(&left, domain, fewest - 1);
        }
    }
    fewest
}

#[cfg(test)]
mod tests;
