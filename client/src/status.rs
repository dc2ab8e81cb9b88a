//! The state of a cluster, and what is wrong with it. [`overview::Overview::read`] collects the facts, and
//! [`problems::problems`] judges them.

pub mod backups;
pub mod causes;
pub mod classes;
mod diagnosis;
pub mod events;
pub mod exposure;
pub mod first_seen;
pub mod group;
pub mod hosts;
pub mod layouts;
pub mod load;
pub mod overview;
pub mod peers;
pub(crate) mod problem;
pub mod problems;
pub mod redundancy;
pub mod slowness;
pub mod space;
pub mod state;
pub mod survival;
pub mod trends;
pub mod volumes;

// Its name in earlier releases.
#[doc(hidden)]
pub use self::first_seen as onsets;
