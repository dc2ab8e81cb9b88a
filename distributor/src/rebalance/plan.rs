//! Decides what a peer does with one of its sealed blocks. Pure.
//!
//! The *target peers* of a block are those that should store it according to the ring. A missing reply is never
//! interpreted as a missing copy. If targets have the block, only the first of them pushes it to the others. If no target
//! has it, one of the peers that are known to have it does. [`BlockPlan::check`] has the invariants.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{BlockState, PeerId, Seal};

/// The copy of a block on another peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemoteCopy {
    Missing,
    /// The copy is open or unsettled.
    Unsealed {
        is_open: bool,
    },
    Sealed(Seal),
    /// The peer did not reply.
    Unknown,
}

impl From<Option<BlockState>> for RemoteCopy {
    fn from(state: Option<BlockState>) -> Self {
        match state {
            None => Self::Missing,
            Some(BlockState::Open { .. }) => Self::Unsealed { is_open: true },
            Some(BlockState::Unsettled) => Self::Unsealed { is_open: false },
            Some(BlockState::Sealed(seal)) => Self::Sealed(seal),
        }
    }
}

/// An action on another peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Send it the block.
    Push(PeerId),
    /// Seal its copy. If the copy does not match the seal, send it the block.
    Settle(PeerId),
}

/// What to do with the local copy after the steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalCopy {
    /// Keep it: this peer is a target.
    Keep,
    /// Drop it after the targets have verified their copies.
    Drop,
    /// Keep it until another peer has pushed the block or a missing reply has arrived.
    Wait,
}

/// The plan for one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockPlan {
    pub(crate) steps: Vec<Step>,
    pub(crate) local: LocalCopy,
    /// Targets that have a sealed copy with different content. Such conflicts are not resolved
    /// here.
    pub(crate) conflicts: Vec<PeerId>,
}

/// Plans the actions for a block that `this_peer` has with `seal`. `targets` are in the order of
/// the ring. `copies` are the replies of the other targets, and perhaps of other peers. `turn` selects one of
/// the other holders, in the order of their IDs.
pub(crate) fn plan_block(
    this_peer: PeerId,
    seal: Seal,
    targets: &[PeerId],
    copies: &BTreeMap<PeerId, RemoteCopy>,
    turn: usize,
) -> BlockPlan {
    let answer = |peer: &PeerId| {
        if *peer == this_peer {
            return RemoteCopy::Sealed(seal);
        }
        copies.get(peer).copied().unwrap_or(RemoteCopy::Unknown)
    };
    let has = |peer: &&PeerId| answer(peer) == RemoteCopy::Sealed(seal);
    let in_turn = || {
        let holders: BTreeSet<_> = copies.keys().chain([&this_peer]).filter(has).collect();
        holders.iter().nth(turn % holders.len()).copied()
    };
    let pushes = targets.iter().find(has).or_else(in_turn) == Some(&this_peer);
    let mut plan = BlockPlan { steps: Vec::new(), local: LocalCopy::Keep, conflicts: Vec::new() };
    let mut is_complete = true;
    for peer in targets {
        match answer(peer) {
            RemoteCopy::Sealed(found) if found == seal => {}
            RemoteCopy::Sealed(_) => {
                plan.conflicts.push(*peer);
                is_complete = false;
            }
            RemoteCopy::Missing if pushes => plan.steps.push(Step::Push(*peer)),
            RemoteCopy::Unsealed { .. } if pushes => plan.steps.push(Step::Settle(*peer)),
            RemoteCopy::Missing | RemoteCopy::Unsealed { .. } | RemoteCopy::Unknown => {
                is_complete = false
            }
        }
    }
    if !targets.contains(&this_peer) {
        // Never drop a block that has no targets.
        plan.local =
            if is_complete && !targets.is_empty() { LocalCopy::Drop } else { LocalCopy::Wait };
    }
    plan.check(this_peer, seal, targets, copies);
    plan
}

impl BlockPlan {
    fn check(
        &self,
        this_peer: PeerId,
        seal: Seal,
        targets: &[PeerId],
        copies: &BTreeMap<PeerId, RemoteCopy>,
    ) {
        for Step::Push(peer) | Step::Settle(peer) in &self.steps {
            let lacks_copy =
                matches!(copies.get(peer), Some(RemoteCopy::Missing | RemoteCopy::Unsealed { .. }));
            assert!(lacks_copy, "{peer} gets a copy, but has not said that it lacks one");
        }
        if self.local == LocalCopy::Drop {
            let will_have_copy = |peer: &PeerId| {
                copies.get(peer) == Some(&RemoteCopy::Sealed(seal))
                    || self.steps.iter().any(|(Step::Push(to) | Step::Settle(to))| to == peer)
            };
            assert!(
                !targets.is_empty()
                    && !targets.contains(&this_peer)
                    && targets.iter().all(will_have_copy),
                "a copy is dropped before {targets:?} have theirs: {self:?}, {copies:?}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};

    fn peer(number: u128) -> PeerId {
        PeerId::decode(number.to_be_bytes())
    }

    /// Plans a block on peer 1. `targets` has the numbers of the target peers, each with the state
    /// of its copy: `=` same content, `!` different content, `-` missing, `~` unsealed, `?` no
    /// reply.
    #[track_caller]
    fn check(script: &str, expected: Expect) {
        let seal = Seal { length: 5, crc: 7 };
        let mut targets = Vec::new();
        let mut copies = BTreeMap::new();
        for word in script.split_whitespace() {
            let target = peer(word[..1].parse().unwrap());
            targets.push(target);
            let answer = match &word[1..] {
                "=" => RemoteCopy::Sealed(seal),
                "!" => RemoteCopy::Sealed(Seal { length: 5, crc: 8 }),
                "-" => RemoteCopy::Missing,
                "~" => RemoteCopy::Unsealed { is_open: false },
                "?" => RemoteCopy::Unknown,
                _ => continue,
            };
            copies.insert(target, answer);
        }
        let plan = plan_block(peer(1), seal, &targets, &copies, 0);
        let mut words: Vec<String> = Vec::new();
        for step in plan.steps {
            words.push(match step {
                Step::Push(peer) => format!("push to {}", peer.0.as_u128()),
                Step::Settle(peer) => format!("settle {}", peer.0.as_u128()),
            });
        }
        words.extend(plan.conflicts.iter().map(|peer| format!("conflict {}", peer.0.as_u128())));
        words.push(format!("{:?}", plan.local).to_lowercase());
        expected.assert_eq(&words.join(", "));
    }

    #[test]
    fn a_complete_block_is_kept() {
        check("1 2=", expect!["keep"]);
        check("2= 1", expect!["keep"]);
    }

    #[test]
    fn the_first_target_with_a_copy_pushes_missing_ones() {
        check("1 2-", expect!["push to 2, keep"]);
        check("2- 1 3~", expect!["push to 2, settle 3, keep"]);
        check("2= 1 3-", expect!["keep"]);
    }

    #[test]
    fn a_misplaced_block_is_dropped_when_all_targets_have_it() {
        check("2= 3=", expect!["drop"]);
        check("2- 3-", expect!["push to 2, push to 3, drop"]);
    }

    #[test]
    fn a_misplaced_block_waits_if_a_target_can_push_it() {
        check("2= 3-", expect!["wait"]);
        check("2- 3=", expect!["wait"]);
    }

    #[test]
    fn only_one_peer_pushes_a_block_that_no_target_has() {
        let seal = Seal { length: 5, crc: 7 };
        let steps = |this_peer, other| {
            let copies = [(peer(other), RemoteCopy::Sealed(seal)), (peer(9), RemoteCopy::Missing)];
            plan_block(peer(this_peer), seal, &[peer(9)], &copies.into(), 0).steps
        };
        assert_eq!([steps(1, 2), steps(2, 1)], [vec![Step::Push(peer(9))], vec![]]);
    }

    #[test]
    fn missing_replies_and_conflicts_prevent_a_drop() {
        check("2= 3?", expect!["wait"]);
        check("2? 3?", expect!["wait"]);
        check("2- 3?", expect!["push to 2, wait"]);
        check("2= 3!", expect!["conflict 3, wait"]);
        check("2! 1", expect!["conflict 2, keep"]);
    }

    #[test]
    fn a_block_without_targets_is_not_dropped() {
        check("", expect!["wait"]);
    }
}
