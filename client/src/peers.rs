//! Operations on peers and on the ring.

pub mod add;
pub(crate) mod copies;
pub mod faults;
pub mod last_copies;
pub mod leave;
pub mod maintenance;
pub mod moving;
pub mod network;
pub mod placement;
pub mod probe;
pub(crate) mod reach;
pub mod rings;
pub mod shares;
pub mod space;
pub mod startup;
pub mod stop;
pub mod workers;
