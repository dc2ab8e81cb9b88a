//! Monotonic counters. Their values come from clients, so sums must not overflow for any value.

use std::array;
use std::ops::{Index, IndexMut};
use std::time::Duration;

use minicbor::{Decode, Encode};

type Combine = fn(u64, u64) -> u64;

/// A histogram of durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Latency {
    /// One count for each bound, and a last one for longer durations.
    #[n(0)]
    pub buckets: [u64; 15],
    #[n(1)]
    pub sum_micros: u64,
}

/// A kind of request to a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Read,
    Write,
    Flush,
    /// Includes writes of zeros that take no space.
    Trim,
}

/// The answered requests of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Requests {
    #[n(0)]
    pub latency: Latency,
    /// The bytes of the requests that succeeded.
    #[n(1)]
    pub bytes: u64,
    #[n(2)]
    pub errors: u64,
}

/// The counters of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Counters {
    #[n(0)]
    requests: [Requests; 4],
    /// Reads that needed no peer.
    #[n(1)]
    pub cache_hits: u64,
    /// Bytes of one copy in the log and in checkpoints, including what garbage collection has copied.
    #[n(2)]
    pub stored_bytes: u64,
    /// How long the limits of the volume have held back requests.
    #[n(3)]
    pub throttled_micros: u64,
}

impl Latency {
    /// The upper bounds of the buckets. They are a part of the protocol.
    pub const BOUNDS_MICROS: [u64; 14] = [
        50, 100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000,
        5_000_000,
    ];

    pub fn record(&mut self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.buckets[Self::BOUNDS_MICROS.partition_point(|bound| *bound < micros)] += 1;
        self.sum_micros = self.sum_micros.saturating_add(micros);
    }

    pub fn count(&self) -> u64 {
        self.buckets.into_iter().fold(0, u64::saturating_add)
    }

    pub fn mean_micros(&self) -> Option<u64> {
        self.sum_micros.checked_div(self.count())
    }

    fn combine(&self, other: &Self, with: Combine) -> Self {
        let buckets = array::from_fn(|at| with(self.buckets[at], other.buckets[at]));
        Self { buckets, sum_micros: with(self.sum_micros, other.sum_micros) }
    }
}

impl Operation {
    pub const NAMED: [(Self, &str); 4] = [
        (Self::Read, "read"),
        (Self::Write, "write"),
        (Self::Flush, "flush"),
        (Self::Trim, "trim"),
    ];
}

impl Requests {
    fn combine(&self, other: &Self, with: Combine) -> Self {
        Self {
            latency: self.latency.combine(&other.latency, with),
            bytes: with(self.bytes, other.bytes),
            errors: with(self.errors, other.errors),
        }
    }
}

impl Counters {
    /// The requests of all kinds together.
    pub fn all(&self) -> Requests {
        self.requests
            .iter()
            .fold(Requests::default(), |sum, it| sum.combine(it, u64::saturating_add))
    }

    /// Applies `with` to each pair of counters.
    #[must_use]
    pub fn combine(&self, other: &Self, with: Combine) -> Self {
        Self {
            requests: array::from_fn(|at| self.requests[at].combine(&other.requests[at], with)),
            cache_hits: with(self.cache_hits, other.cache_hits),
            stored_bytes: with(self.stored_bytes, other.stored_bytes),
            throttled_micros: with(self.throttled_micros, other.throttled_micros),
        }
    }
}

impl Index<Operation> for Counters {
    type Output = Requests;

    fn index(&self, operation: Operation) -> &Requests {
        &self.requests[operation as usize]
    }
}

impl IndexMut<Operation> for Counters {
    fn index_mut(&mut self, operation: Operation) -> &mut Requests {
        &mut self.requests[operation as usize]
    }
}
