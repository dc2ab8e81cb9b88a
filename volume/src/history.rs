//! Reads the history of a volume: makes a volume as it was at some second, and counts what was written when. Neither
//! needs the key. The [writer](crate::writer) keeps the log that both read.
//!
//! | file | job |
//! |---|---|
//! | `segment` | reads the headers of the log between two points |
//! | `changes` | finds the last version of each page before a second |
//! | `points` | finds the points around a second, and takes the later one if it is missing |
//! | `view`, `replay` | add the changes to a map: in memory, or for a clone or a rewind |
//! | `damage`, `traffic` | find the seconds that need lost pages, and count the writes |

mod changes;
mod damage;
mod points;
mod replay;
mod segment;
mod traffic;
mod view;

pub use self::changes::size_at;
pub(crate) use self::damage::Damage;
pub use self::points::{locate, take_point};
pub use self::replay::{REPLAY_WORKER, replay};
pub use self::segment::Traffic;
pub use self::traffic::{Timeline, traffic};
pub use self::view::{open_second, open_snapshot};
