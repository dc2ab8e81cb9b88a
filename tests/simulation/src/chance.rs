//! The randomness of the simulations. Each component has its own stream of numbers from the seed, so
//! that a change in one component does not affect the others.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use torus_tests::Random;

/// A stream of random numbers.
#[derive(Debug)]
pub struct Chance(Mutex<Random>);

impl Chance {
    /// The stream of the component `name` under `seed`.
    pub fn new(seed: u64, name: &str) -> Self {
        // FNV-1a: only the difference of the names matters.
        let fold = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325, fold);
        let mut random = Random(seed);
        Self(Mutex::new(Random(random.draw() ^ hash)))
    }

    pub fn draw(&self) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).draw()
    }

    /// A number of `range`.
    pub fn within(&self, range: Range<u64>) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).within(range)
    }

    /// True in `per_million` of a million cases.
    pub fn happens(&self, per_million: u64) -> bool {
        // Always draws a number, so that a rate of zero does not shift later ones.
        self.within(0..1_000_000) < per_million
    }

    /// True in `percent` of a hundred cases.
    pub fn percent(&self, percent: u64) -> bool {
        self.within(0..100) < percent
    }

    pub fn millis(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.within(range))
    }

    pub fn pick<'a, T>(&self, from: &'a [T]) -> &'a T {
        &from[usize::try_from(self.within(0..from.len() as u64)).unwrap_or(0)]
    }

    /// A factor from 0.5 to 1, for pauses.
    pub fn part(&self) -> f64 {
        0.5 + f64::from(u32::try_from(self.within(0..1000)).unwrap_or(0)) / 2000.0
    }
}
