//! Operations on peers and on the ring.

pub mod last_copies;
pub mod probe;
pub mod rings;
pub mod space;
pub mod startup;
