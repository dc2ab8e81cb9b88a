//! Clock records, which say when the writes of the next records were accepted. A volume with a history has one at the
//! start of each block, and before the first write of each second.
//!
//! A clock record has no extents and no pages, so a program that does not know it skips it. Its padding begins like this:
//!
//! | offset | size | field   | meaning                                                     |
//! |-------:|-----:|---------|-------------------------------------------------------------|
//! |     72 |    4 | magic   | `TCLK`                                                      |
//! |     76 |    8 | second  | since 1970                                                  |
//! |     84 |    8 | size    | of the volume, in bytes                                     |
//! |     92 |    8 | written | the total of the [`Clock`](torus_metadata_core::Clock) until now |
//! |    100 |    8 | trimmed | the same                                                    |

use torus_blockstore::field::u64_at;

const MAGIC: [u8; 4] = *b"TCLK";

/// When a write was accepted, and the size that the volume had then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) second: u64,
    pub(crate) size: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockRecord {
    pub(crate) stamp: Stamp,
    pub(crate) written: u64,
    pub(crate) trimmed: u64,
}

impl ClockRecord {
    pub(super) fn encode(&self) -> Vec<u8> {
        let fields = [self.stamp.second, self.stamp.size, self.written, self.trimmed];
        [&MAGIC, fields.map(u64::to_le_bytes).as_flattened()].concat()
    }

    /// `None` if this is the padding of another record.
    pub(super) fn decode(padding: &[u8]) -> Option<Self> {
        let fields = padding.strip_prefix(&MAGIC)?.get(..32)?;
        let [second, size, written, trimmed] = [0, 8, 16, 24].map(|at| u64_at(fields, at));
        Some(Self { stamp: Stamp { second, size }, written, trimmed })
    }
}
