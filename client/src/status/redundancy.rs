//! The copies that the peers have counted while they rebalance. These counts show the progress of repairs. Whether a volume
//! is safe is for `torus_health` to say, except in a cluster that is too old for a census.

use torus_distributor::Redundancy;
use torus_health::{Cause, VolumeHealth};
use torus_metadata::{Ring, VolumeState};

use crate::clock::span;
use crate::peers::probe::Statuses;
use crate::size::Bytes;
use crate::text::count;

/// What all peers that answer have counted.
#[derive(Clone, Copy, Debug, Default)]
pub struct Safety {
    pub redundancy: Redundancy,
    /// Including copies that are still being written.
    used_blocks: u64,
    /// Speed at which copies are being made, of all peers together.
    pub bytes_per_second: u64,
    /// Blocks that would not survive the loss of a host, though they should.
    pub on_one_host: u64,
    /// Whether a peer does not answer that the ring puts blocks on. The others may not have counted without it yet.
    is_partial: bool,
    /// Whether a sick peer finds copies missing. Its count is left out, so it is not known whether any are.
    pub(super) is_doubtful: bool,
    /// Whether a peer has yet to count after a change, so that the sum mixes old and new counts.
    is_counting: bool,
    /// Whether a peer does not count, so that its last count may overlap with those of the others.
    pub(super) is_paused: bool,
}

impl Safety {
    pub fn of(statuses: &Statuses, ring: &Ring) -> Self {
        let is_partial =
            ring.present().iter().any(|peer| !matches!(statuses.get(peer), Some(Ok(_))));
        statuses.values().flatten().fold(Self { is_partial, ..Self::default() }, |sum, status| {
            Self {
                redundancy: sum.redundancy.plus(&status.redundancy),
                used_blocks: sum.used_blocks.saturating_add(status.used_blocks),
                bytes_per_second: sum.bytes_per_second.saturating_add(status.bytes_per_second),
                on_one_host: sum.on_one_host.saturating_add(status.blocks_on_one_host),
                is_counting: sum.is_counting || status.unchecked_blocks > 0,
                ..sum
            }
        })
    }

    /// No count can be trusted.
    pub(super) fn unknown() -> Self {
        Self { is_partial: true, is_doubtful: true, ..Self::default() }
    }

    /// Whether no peer finds a copy missing.
    pub fn is_complete(&self) -> bool {
        self.redundancy.incomplete == 0 && !self.is_doubtful
    }

    /// The most hosts that the least safe block can be on.
    pub(crate) fn fewest_hosts(&self) -> usize {
        if self.on_one_host > 0 { 1 } else { self.fewest_copies() }
    }

    /// How many copies the least safe block has, or is worth.
    pub(crate) fn fewest_copies(&self) -> usize {
        let Redundancy { blocks: [one, two, three, _], unreadable, .. } = self.redundancy;
        [unreadable, one, two, three].iter().position(|blocks| *blocks > 0).unwrap_or(usize::MAX)
    }

    /// Time until all copies are made at the present speed; `None` if none are being made.
    pub(crate) fn seconds_left(&self) -> Option<u64> {
        self.redundancy.missing_bytes.checked_div(self.bytes_per_second)
    }

    /// One line of a status, by the counts alone.
    pub fn line(&self) -> String {
        self.with_progress(self.summary())
    }

    /// One line of a status that agrees with the verdicts on the volumes. The counts add the details.
    pub(super) fn line_for<'a>(
        &self,
        verdicts: impl Iterator<Item = &'a VolumeHealth> + Clone,
    ) -> String {
        let lacks_copies = |verdict: &&VolumeHealth| {
            verdict
                .causes
                .iter()
                .any(|cause| matches!(cause, Cause::Gap(_) | Cause::Exposed | Cause::Loss))
        };
        let is_counted = |verdict: &VolumeHealth| {
            verdict.causes.iter().all(|cause| cause.state() != VolumeState::Unknown)
        };
        let summary = match verdicts.clone().filter(lacks_copies).count() {
            0 if self.used_blocks > 0 && verdicts.clone().all(is_counted) => {
                "no volume lacks copies".to_owned()
            }
            _ if self.redundancy.incomplete > 0 || self.used_blocks == 0 => self.summary(),
            0 if self.is_partial => self.summary(),
            0 => "not counted yet".to_owned(),
            volumes => format!("missing in {}", count(volumes, "volume")),
        };
        self.with_progress(summary)
    }

    fn summary(&self) -> String {
        let Redundancy { blocks, incomplete, unreadable, .. } = self.redundancy;
        let all = blocks.iter().sum::<u64>() + unreadable;
        match incomplete {
            0 if self.is_partial => "not known while disks are down or sick".to_owned(),
            0 if self.used_blocks == 0 => "no blocks are stored".to_owned(),
            0 if all == 0 || self.is_counting => "not counted yet".to_owned(),
            // While nothing fails, peers count rarely, so their total lacks the newest blocks.
            0 => "no block lacked a copy at the last count".to_owned(),
            _ if self.is_counting => {
                "some blocks lack copies; the count is not finished".to_owned()
            }
            _ => {
                let columns = (0_u64..)
                    .zip([unreadable].into_iter().chain(blocks))
                    .filter(|(_, blocks)| *blocks > 0);
                let columns = columns.map(|(copies, blocks)| {
                    let more = if copies == 4 { " or more" } else { "" };
                    format!("{blocks} with {copies}{more}")
                });
                let columns = columns.collect::<Vec<_>>().join(", ");
                format!("{incomplete} of {} lack copies: {columns}", count(all, "block"))
            }
        }
    }

    fn with_progress(&self, mut line: String) -> String {
        let Redundancy { missing_bytes, coded, .. } = self.redundancy;
        if coded > 0 {
            line.push_str(&format!("; {coded} erasure-coded"));
        }
        if self.on_one_host > 0 {
            let risk = if coded > 0 { "would be lost with one host" } else { "on one host only" };
            line.push_str(&format!("; {} {risk}", self.on_one_host));
        }
        if missing_bytes > 0 {
            line.push_str(&format!("; {} to copy", Bytes(missing_bytes)));
            if let Some(seconds) = self.seconds_left() {
                let (rate, left) = (Bytes(self.bytes_per_second), span(seconds.max(1) * 1000));
                line.push_str(&format!(" at {rate}/s, {left} left"));
            }
        }
        if self.is_paused {
            line.push_str("; may be outdated, as the worker rebalance is paused");
        }
        line
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    #[track_caller]
    fn check(blocks: [u64; 4], incomplete: u64, mib: u64, mib_per_second: u64, expected: Expect) {
        let redundancy =
            Redundancy { blocks, incomplete, missing_bytes: mib << 20, ..Redundancy::default() };
        let used_blocks = blocks.iter().sum();
        let safety = Safety {
            redundancy,
            used_blocks,
            bytes_per_second: mib_per_second << 20,
            ..Safety::default()
        };
        expected.assert_eq(&safety.line());
    }

    #[test]
    fn an_unfinished_count_shows_no_numbers() {
        let line = |incomplete| {
            let redundancy =
                Redundancy { blocks: [0, 1, 0, 0], incomplete, ..Redundancy::default() };
            Safety { redundancy, used_blocks: 66, is_counting: true, ..Safety::default() }.line()
        };
        assert_eq!(line(0), "not counted yet");
        assert_eq!(line(1), "some blocks lack copies; the count is not finished");
    }

    #[test]
    fn one_line_says_how_safe_the_data_is() {
        check([0; 4], 0, 0, 0, expect!["no blocks are stored"]);
        check([0, 0, 1200, 0], 0, 0, 0, expect!["no block lacked a copy at the last count"]);
        check(
            [4, 20, 1180, 1],
            24,
            14,
            0,
            expect![
                "24 of 1205 blocks lack copies: 4 with 1, 20 with 2, 1180 with 3, 1 with 4 or more; 14.0 MiB to copy"
            ],
        );
        check(
            [0, 20, 0, 0],
            20,
            10,
            5,
            expect![
                "20 of 20 blocks lack copies: 20 with 2; 10.0 MiB to copy at 5.0 MiB/s, 2s left"
            ],
        );
        check(
            [0, 0, 9, 0],
            0,
            1,
            9,
            expect![
                "no block lacked a copy at the last count; 1.0 MiB to copy at 9.0 MiB/s, 1s left"
            ],
        );
    }
}
