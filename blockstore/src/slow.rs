//! When a peer counts as slow. Clients, recoveries and `status` each compare peers with what they can measure, by these
//! thresholds. `docs/sick-hardware.md` describes them for operators.

use std::time::Duration;

/// A peer is slow if it takes this many times as long as comparable ones.
pub const FACTOR: u32 = 5;
/// No peer is slow that takes less than this.
pub const TOLERATED: Duration = Duration::from_millis(20);
/// The same for the reads of a disk. Those of an idle one may be served from its cache, so this exceeds the time of a
/// short queue of seeks.
pub const TOLERATED_READ: Duration = Duration::from_millis(100);
/// A peer is silent if an answer takes this long, and [`SILENT_FACTOR`] times as long as those of others.
pub const SILENCE: Duration = Duration::from_secs(1);
pub const SILENT_FACTOR: u32 = 4;
