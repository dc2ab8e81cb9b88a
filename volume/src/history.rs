//! Reads the history of a volume: makes a volume as it was at some second, and counts what was written when. Neither
//! needs the key. The [writer](crate::writer) keeps the log that both read.

mod replay;
mod segment;
mod traffic;

pub use self::replay::{REPLAY_WORKER, replay};
pub use self::segment::Traffic;
pub use self::traffic::{Timeline, traffic};
