//! The stream format of `torusctl volume export --format stream` and `volume import`: the content of a
//! volume or snapshot, or the changes between two snapshots.
//!
//! It works through pipes. The reader detects damaged bytes, a missing end, and missing, repeated or
//! reordered chunks. Integers are little-endian.
//!
//! | offset | size | field   | meaning                             |
//! |-------:|-----:|---------|-------------------------------------|
//! |      0 |    8 | magic   | `TORUSVOL`                          |
//! |      8 |    4 | version | 1                                   |
//! |     12 |    4 | length  | bytes of the header that follows    |
//! |     16 |    … | header  | a [`Header`] as JSON                |
//! |      … |    4 | CRC     | CRC-32 of all bytes before          |
//! |      … |    … | chunks  | see [`chunk`]                       |

mod chunk;
mod read;
mod write;

pub use chunk::{Chunk, MAX_DATA};
pub use read::StreamReader;
use serde::{Deserialize, Serialize};
pub use write::StreamWriter;

const MAGIC: [u8; 8] = *b"TORUSVOL";
const VERSION: u32 = 1;
/// Bytes before the header.
const PREFIX: usize = 16;
/// The names have at most 255 bytes each.
const MAX_HEADER: usize = 4096;

/// A volume at one moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// The name of the snapshot; empty for the volume itself.
    pub name: String,
    /// In milliseconds since 1970.
    pub created_ms: u64,
    /// Bytes of the volume.
    pub size: u64,
}

/// What a stream contains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The name of the volume.
    pub volume: String,
    /// The volume after the stream was applied.
    pub to: Moment,
    /// The snapshot that the changes are based on; `None` for a full stream.
    pub from: Option<Moment>,
}

impl Header {
    /// Names are printed, so they must not contain escape sequences for the terminal.
    fn is_valid(&self) -> bool {
        let from = self.from.as_ref().map_or("", |from| &from.name);
        let names = [&self.volume, &self.to.name, from];
        names.iter().all(|name| name.bytes().all(|byte| byte.is_ascii_graphic()))
    }
}

/// Whether these are the first bytes of a stream.
pub fn has_magic(bytes: &[u8]) -> bool {
    bytes.starts_with(&MAGIC)
}

/// Why a stream cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StreamError {
    /// The magic bytes are missing.
    #[error("this is not a stream written by 'torusctl volume export'")]
    Magic,
    /// A newer version of torusctl wrote it.
    #[error("the stream has format version {0}, which needs a newer torusctl")]
    Version(u32),
    /// The header does not match its checksum.
    #[error("the header of the stream is damaged")]
    Header,
    /// A chunk does not match its checksum.
    #[error("the stream is damaged at byte {at}")]
    Damaged { at: u64 },
    /// The end is missing.
    #[error("the stream ends early, at byte {at}")]
    Truncated { at: u64 },
    /// More bytes follow the end.
    #[error("the stream has extra bytes after its end, at byte {at}")]
    Trailing { at: u64 },
    #[error("cannot read the stream")]
    Read(#[source] std::io::Error),
    #[error("cannot write the stream")]
    Write(#[source] std::io::Error),
}

#[cfg(test)]
mod tests;
