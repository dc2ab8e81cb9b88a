//! Decides when a replicated operation has succeeded or failed.
//!
//! Pure: no clock and no sockets. The pool sends the requests and converts the replies to events.
//!
//! The outcome is reported once. It is a success only if every peer has succeeded. A newer epoch takes precedence over
//! failed peers, because a fenced writer must stop.

use std::collections::BTreeSet;

use torus_blockstore::{Epoch, PeerId, ReplicationError};

/// An event of a replicated operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// The peer has executed the request.
    Done(PeerId),
    /// The peer returned an error or did not reply.
    Failed(PeerId),
    /// The peer rejected the request because it has seen this newer epoch.
    Fenced(PeerId, Epoch),
    /// No further replies are awaited.
    StopWaiting,
}

/// The state of a replicated operation.
#[derive(Debug)]
pub(crate) struct ReplicatedWrite {
    waiting: BTreeSet<PeerId>,
    failed: BTreeSet<PeerId>,
    succeeded: usize,
    is_over: bool,
}

impl ReplicatedWrite {
    /// Starts an operation on `peers`.
    pub(crate) fn new(peers: impl IntoIterator<Item = PeerId>) -> Self {
        let waiting: BTreeSet<_> = peers.into_iter().collect();
        assert!(!waiting.is_empty(), "an operation on no peer would succeed at once");
        Self { waiting, failed: BTreeSet::new(), succeeded: 0, is_over: false }
    }

    /// Whether a peer has failed.
    pub(crate) fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// The peers that have not replied.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = PeerId> {
        self.waiting.iter().copied()
    }

    /// The number of peers that have executed the request.
    pub(crate) fn succeeded(&self) -> usize {
        self.succeeded
    }

    /// Processes an event. Returns the outcome if this event decides it.
    pub(crate) fn step(&mut self, event: Event) -> Option<Result<(), ReplicationError>> {
        if self.is_over {
            return None;
        }
        match event {
            Event::Done(peer) => self.succeeded += usize::from(self.waiting.remove(&peer)),
            Event::Failed(peer) => {
                if self.waiting.remove(&peer) {
                    self.failed.insert(peer);
                }
            }
            Event::Fenced(_, newest) => {
                self.is_over = true;
                return Some(Err(ReplicationError::Fenced { newest }));
            }
            // Peers without a reply count as failed, unless another peer failed before: then they
            // may just have had too little time.
            Event::StopWaiting if self.failed.is_empty() => self.failed.append(&mut self.waiting),
            Event::StopWaiting => self.waiting.clear(),
        }
        if !self.waiting.is_empty() {
            return None;
        }
        self.is_over = true;
        if self.failed.is_empty() {
            return Some(Ok(()));
        }
        Some(Err(ReplicationError::Lost { failed: self.failed.iter().copied().collect() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};

    /// Runs a script on peers 1 to 3: `+peer` done, `-peer` failed, `^peer` has seen epoch 9, `!`
    /// stop waiting.
    #[track_caller]
    fn check(script: &str, expected: Expect) {
        let peer = |number: u128| PeerId::decode(number.to_be_bytes());
        let mut write = ReplicatedWrite::new((1..=3).map(peer));
        let mut outcomes = Vec::new();
        for word in script.split_whitespace() {
            let named = word[1..].parse().map(peer);
            let event = match (&word[..1], named) {
                ("+", Ok(peer)) => Event::Done(peer),
                ("-", Ok(peer)) => Event::Failed(peer),
                ("^", Ok(peer)) => Event::Fenced(peer, Epoch(9)),
                ("!", Err(_)) => Event::StopWaiting,
                _ => panic!("{word:?} is not an event"),
            };
            outcomes.extend(write.step(event).map(|outcome| {
                let outcome = match outcome {
                    Ok(()) => "done".to_owned(),
                    Err(ReplicationError::Fenced { newest }) => format!("fenced by {newest}"),
                    Err(ReplicationError::Lost { failed }) => {
                        let failed = failed.iter().map(|peer| peer.0.as_u128().to_string());
                        format!("lost {}", failed.collect::<Vec<_>>().join(" "))
                    }
                };
                format!("{word}: {outcome}")
            }));
        }
        expected.assert_eq(&outcomes.join("; "));
    }

    #[test]
    fn all_peers_must_succeed() {
        check("+1 +3", expect![""]);
        check("+1 +3 +2", expect!["+2: done"]);
    }

    #[test]
    fn repeated_replies_are_ignored() {
        check("+1 +1 +1 +2 +3 +3", expect!["+3: done"]);
        check("+1 -1 +2 +3", expect!["+3: done"]);
    }

    #[test]
    fn failed_peers_are_reported() {
        check("-2 +1 -3", expect!["-3: lost 2 3"]);
        check("-2 +2 +1 +3", expect!["+3: lost 2"]);
    }

    #[test]
    fn a_slow_peer_is_not_reported_after_another_failed() {
        check("-2 +1 !", expect!["!: lost 2"]);
    }

    #[test]
    fn peers_without_a_reply_are_reported_if_no_other_failed() {
        check("+1 !", expect!["!: lost 2 3"]);
    }

    #[test]
    fn a_newer_epoch_ends_the_operation_at_once() {
        check("+1 -2 ^3 +3", expect!["^3: fenced by 9"]);
    }

    proptest::proptest! {
        #[test]
        fn at_most_one_outcome(events in proptest::collection::vec((0_u8..4, 1_u128..4), 0..20)) {
            let peer = |number: u128| PeerId::decode(number.to_be_bytes());
            let mut write = ReplicatedWrite::new((1..=3).map(peer));
            let step = |(kind, number)| match kind {
                0 => write.step(Event::Done(peer(number))),
                1 => write.step(Event::Failed(peer(number))),
                2 => write.step(Event::Fenced(peer(number), Epoch(9))),
                _ => write.step(Event::StopWaiting),
            };
            let outcomes = events.into_iter().filter_map(step).count();
            proptest::prop_assert!(outcomes <= 1);
        }
    }
}
