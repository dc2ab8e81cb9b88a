//! Decides how long writes wait for space while the peers are full, and how much cold data may be copied.

use std::time::Duration;

use tokio::time::Instant;
use torus_blockstore::Space;

use super::pace::Pace;
use crate::cluster::Cluster;

/// How long the free space reported by the pool is cached.
const MAX_AGE: Duration = Duration::from_millis(20);
/// How long writes wait on full peers that free no space before they are refused.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Peers that have freed nothing for this long have no more young data to code or to move.
const SETTLED: Duration = Duration::from_secs(2);

/// What the writer knows of the free space on the peers.
pub(super) struct FreeSpace {
    /// The last report.
    newest: Space,
    reported_at: Option<Instant>,
    /// When the first write found the peers full.
    full_since: Option<Instant>,
    /// The most room for the log since the peers became full, and when they reached it. Other volumes make it go up and down.
    best: u64,
    gained_at: Option<Instant>,
    /// Whether the peers are so full that they make the volume's data cold as soon as a checkpoint has it.
    cools_early: bool,
    pub(super) pace: Pace,
}

impl FreeSpace {
    pub(super) fn new() -> Self {
        let newest = Space { free: u64::MAX, wanted: 0, for_log: u64::MAX };
        Self {
            newest,
            reported_at: None,
            full_since: None,
            best: u64::MAX,
            gained_at: None,
            cools_early: false,
            pace: Pace::default(),
        }
    }

    pub(super) fn newest(&self) -> Space {
        self.newest
    }

    pub(super) fn cools_early(&self) -> bool {
        self.cools_early
    }

    /// Asks the pool again if the last report is old. Returns whether the peers have become full, or have space again.
    #[must_use]
    pub(super) fn refresh(&mut self, cluster: &Cluster) -> bool {
        let now = Instant::now();
        if self.reported_at.is_some_and(|at| now - at < MAX_AGE) {
            return false;
        }
        let volume = cluster.identity.volume;
        let space = cluster.pool.space(volume);
        self.cools_early = space.free <= space.wanted && cluster.can_cool_early();
        let has_changed = self.report(space, now);
        if has_changed {
            tracing::debug!(%volume, free = space.free, "free space on the peers changed");
        }
        has_changed
    }

    fn report(&mut self, space: Space, now: Instant) -> bool {
        let has_changed = (space.free == 0) != (self.newest.free == 0);
        if self.newest.free > 0 || space.free > 0 || space.for_log > self.best {
            self.best = space.for_log;
            self.gained_at = Some(now);
            self.full_since = None;
        }
        self.newest = space;
        self.reported_at = Some(now);
        has_changed
    }

    /// Garbage collection is copying a block. From now on, space that is freed counts as a gain even if the copy took it.
    pub(super) fn invest(&mut self) {
        self.best = self.newest.for_log;
    }

    /// Bytes of cold blocks that may be on their way through garbage collection. Their copies take more space than they free
    /// until they are cold again. So they get only the free space, and the reserve only if nothing else helps.
    pub(super) fn for_cold_victims(&self, now: Instant) -> u64 {
        let is_settled = self.gained_at.is_none_or(|at| now - at >= SETTLED);
        match self.newest {
            Space { free: 0, for_log, .. } if is_settled => for_log / 2,
            Space { free, .. } => free,
        }
    }

    /// Whether a write that finds the peers full may still wait for space.
    pub(super) fn may_wait(&mut self, now: Instant) -> bool {
        now - *self.full_since.get_or_insert(now) < TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a script of `fSECONDS` (full), `gSECONDS` (less full), `sSECONDS` (space again) and `wSECONDS` (a write finds the
    /// peers full). Returns which writes may wait.
    fn waits(script: &str) -> Vec<bool> {
        let (start, mut space) = (Instant::now(), FreeSpace::new());
        let step = |step: &str| {
            let now = start + Duration::from_secs(step[1..].parse().unwrap());
            match &step[..1] {
                "f" => _ = space.report(Space { free: 0, wanted: 0, for_log: 0 }, now),
                "g" => _ = space.report(Space { free: 0, wanted: 0, for_log: 1 }, now),
                "s" => _ = space.report(Space { free: 1, wanted: 0, for_log: 2 }, now),
                _ => return Some(space.may_wait(now)),
            }
            None
        };
        script.split_whitespace().filter_map(step).collect()
    }

    #[test]
    fn writes_wait_for_ten_seconds_after_the_first_found_no_space() {
        assert_eq!(waits("f0 w5 w14 f14 w15 w20"), [true, true, false, false]);
    }

    #[test]
    fn writes_wait_while_space_is_gained() {
        assert_eq!(waits("f0 w0 g9 w9 f16 g17 w18 w19"), [true, true, true, false]);
    }

    #[test]
    fn the_wait_starts_again_after_there_was_space() {
        assert_eq!(waits("f0 w0 w10 s11 f12 w12 w21"), [true, false, true, true]);
    }
}
