//! Sizes on the command line and in output: `20G`, `512KiB`, `1.5T`, `80%`.
//!
//! `G`, `Gi` and `GiB` are 1024³ bytes, as in qemu-img, LVM and fio; `GB` is 1000³ bytes. A number
//! without a unit is refused, except 0: some programs read it as bytes, others as mebibytes.

use std::fmt;
use std::str::FromStr;

/// The text is not a size.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SizeError {
    #[error("{text:?} is not a size; write a number with a unit, like 512MiB, 20G or 1.5TiB")]
    NoSize { text: String },
    #[error("{text:?} has no unit; write {text}GiB, {text}MiB or, for bytes, {text}B")]
    NoUnit { text: String },
    #[error("{text:?} is larger than any disk")]
    TooLarge { text: String },
    #[error("{text:?} is not a percentage; write 1% to 100%")]
    NoPercentage { text: String },
}

/// A number of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Bytes(pub u64);

/// How the size of a volume is rounded up.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Rounding {
    /// Round the size up to whole sectors of 512 bytes, instead of 4 KiB.
    #[arg(long)]
    pub exact_size: bool,
}

impl Rounding {
    pub const EXACT: Self = Self { exact_size: true };

    /// For another size of a volume that has `size` now. One that has needed an exact size keeps needing it.
    pub(crate) fn after(self, size: u64) -> Self {
        if is_odd(size) { Self::EXACT } else { self }
    }

    /// In bytes. 4 KiB is the largest block size that clients use.
    pub(crate) fn unit(self) -> u32 {
        if self.exact_size { 512 } else { 4096 }
    }
}

/// The size of a volume as text; with its bytes, if it is no multiple of 4 KiB.
pub fn of_volume(size: u64) -> String {
    if is_odd(size) { format!("{} ({size} bytes)", Bytes(size)) } else { Bytes(size).to_string() }
}

fn is_odd(size: u64) -> bool {
    !size.is_multiple_of(Rounding::default().unit().into())
}

/// The size of a store: a number of bytes, or a share of the file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreSize {
    Bytes(u64),
    /// 1 to 100 percent of the file system that holds the data directory.
    Percent(u8),
}

/// The new size of a volume: `20GiB`, or `+1GiB` for so much more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewSize {
    Total(Bytes),
    More(Bytes),
}

impl NewSize {
    pub fn applied_to(self, size: u64) -> Bytes {
        match self {
            Self::Total(bytes) => bytes,
            Self::More(Bytes(more)) => Bytes(size.saturating_add(more)),
        }
    }
}

impl FromStr for NewSize {
    type Err = SizeError;

    fn from_str(text: &str) -> Result<Self, SizeError> {
        match text.trim().strip_prefix('+') {
            Some(more) => more.parse().map(Self::More),
            None => text.parse().map(Self::Total),
        }
    }
}

/// The number of bytes of a unit.
fn unit(name: &str) -> Option<u64> {
    let name = name.to_ascii_lowercase();
    let prefix = "kmgtpe".find(name.chars().next()?);
    let power = prefix.and_then(|index| u32::try_from(index).ok()).map(|index| index + 1);
    match (power, name.get(1..)?) {
        (Some(power), "" | "i" | "ib") => Some(1 << (10 * power)),
        (Some(power), "b") => Some(1000_u64.pow(power)),
        (None, "") if name == "b" => Some(1),
        _ => None,
    }
}

impl FromStr for Bytes {
    type Err = SizeError;

    fn from_str(text: &str) -> Result<Self, SizeError> {
        let no_size = || SizeError::NoSize { text: text.to_owned() };
        let too_large = || SizeError::TooLarge { text: text.to_owned() };
        let trimmed = text.trim();
        let split =
            trimmed.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(trimmed.len());
        let (number, name) = trimmed.split_at(split);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        let digits = u32::try_from(fraction.len()).ok().filter(|digits| (1..=9).contains(digits));
        let scale = 10_u128.pow(digits.ok_or_else(no_size)?);
        let fraction: u128 = fraction.parse().map_err(|_| no_size())?;
        if whole.is_empty() {
            return Err(no_size());
        }
        if trimmed == "0" {
            return Ok(Self(0));
        }
        if name.is_empty() {
            return Err(SizeError::NoUnit { text: trimmed.to_owned() });
        }
        let unit = unit(name.trim()).ok_or_else(no_size)?;
        // It contains only digits, so parsing fails only if it is too large.
        let whole: u64 = whole.parse().map_err(|_| too_large())?;
        let bytes = (u128::from(whole) * scale + fraction) * u128::from(unit) / scale;
        u64::try_from(bytes).map(Self).map_err(|_| too_large())
    }
}

impl FromStr for StoreSize {
    type Err = SizeError;

    fn from_str(text: &str) -> Result<Self, SizeError> {
        let Some(share) = text.trim().strip_suffix('%') else {
            return Bytes::from_str(text).map(|Bytes(bytes)| Self::Bytes(bytes));
        };
        match share.trim().parse() {
            Ok(percent @ 1..=100) => Ok(Self::Percent(percent)),
            _ => Err(SizeError::NoPercentage { text: text.to_owned() }),
        }
    }
}

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        torus_blockstore::Size(self.0).fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    #[track_caller]
    fn check(text: &str, expected: Expect) {
        let found = match text.parse::<StoreSize>() {
            Ok(StoreSize::Bytes(bytes)) => format!("{bytes} = {}", Bytes(bytes)),
            Ok(StoreSize::Percent(percent)) => format!("{percent} percent"),
            Err(error) => format!("error: {error}"),
        };
        expected.assert_eq(&found);
    }

    #[test]
    fn units_are_binary_unless_they_end_in_b_alone() {
        check("20GiB", expect!["21474836480 = 20.0 GiB"]);
        check("512 KiB", expect!["524288 = 512 KiB"]);
        check("1 TiB", expect!["1099511627776 = 1.0 TiB"]);
        check("1.5T", expect!["1649267441664 = 1.5 TiB"]);
        check("1G", expect!["1073741824 = 1.0 GiB"]);
        check("1g", expect!["1073741824 = 1.0 GiB"]);
        check("1Gi", expect!["1073741824 = 1.0 GiB"]);
        check("10GB", expect!["10000000000 = 9.3 GiB"]);
        check("4096B", expect!["4096 = 4.0 KiB"]);
        check("1EiB", expect!["1152921504606846976 = 1.0 EiB"]);
        check("0B", expect!["0 = 0 B"]);
    }

    #[test]
    fn a_unit_must_be_given() {
        check("5", expect![[r#"error: "5" has no unit; write 5GiB, 5MiB or, for bytes, 5B"#]]);
        check(
            "0.5",
            expect![[r#"error: "0.5" has no unit; write 0.5GiB, 0.5MiB or, for bytes, 0.5B"#]],
        );
    }

    #[test]
    fn percentages_are_whole_numbers() {
        check("80%", expect!["80 percent"]);
        check("0%", expect![[r#"error: "0%" is not a percentage; write 1% to 100%"#]]);
        check("101%", expect![[r#"error: "101%" is not a percentage; write 1% to 100%"#]]);
    }

    #[test]
    fn invalid_sizes_are_refused() {
        for text in ["10XB", "", "-1GiB", "GiB", ".5GiB", "1.GiB", "1.2.3GiB", "5µ", "1GiBs", "1bb"]
        {
            assert!(matches!(text.parse::<Bytes>(), Err(SizeError::NoSize { .. })), "{text}");
        }
        check(
            "10XB",
            expect![[
                r#"error: "10XB" is not a size; write a number with a unit, like 512MiB, 20G or 1.5TiB"#
            ]],
        );
        check("99999999999TiB", expect![[r#"error: "99999999999TiB" is larger than any disk"#]]);
        check(
            "99999999999999999999B",
            expect![[r#"error: "99999999999999999999B" is larger than any disk"#]],
        );
    }
}
