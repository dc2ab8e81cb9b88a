//! The limits on the speed of a volume.

use minicbor::{Decode, Encode};

/// How fast NBD clients may use a volume. 0 is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Limits {
    #[n(0)]
    pub iops: u64,
    #[n(1)]
    pub bytes_per_second: u64,
    /// An idle volume accumulates credit for at most this time at its limits.
    #[n(2)]
    pub burst_ms: u64,
}

impl Limits {
    pub fn are_set(&self) -> bool {
        self.iops > 0 || self.bytes_per_second > 0
    }
}
