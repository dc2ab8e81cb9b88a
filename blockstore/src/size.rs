//! Sizes in messages.

use std::fmt;

/// A number of bytes, for people to read.
#[derive(Clone, Copy, Debug)]
pub struct Size(pub u64);

/// Formats about three digits and a binary unit: `20.0 GiB`.
impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMES: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
        let unit = (0..NAMES.len() - 1).find(|unit| self.0 >> (10 * (unit + 1)) == 0);
        let unit = unit.unwrap_or(NAMES.len() - 1);
        let tenths = (u128::from(self.0) * 10 + (1 << (10 * unit) >> 1)) >> (10 * unit);
        if unit == 0 {
            write!(f, "{} B", self.0)
        } else if tenths < 1000 {
            write!(f, "{}.{} {}", tenths / 10, tenths % 10, NAMES[unit])
        } else {
            write!(f, "{} {}", (tenths + 5) / 10, NAMES[unit])
        }
    }
}
