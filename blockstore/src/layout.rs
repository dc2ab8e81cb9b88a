//! Classes of disks, and layouts: how many copies a block has, and on which class.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};

/// The kind of a peer's disk: `ssd`, `hdd`, or a name that the operator has chosen.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DiskClass(String);

/// The name of a class is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{name:?} is not a class; write a name like ssd or hdd, of up to 32 letters, digits and '-', \
     other than any, none and off"
)]
pub struct ClassError {
    pub name: String,
}

impl DiskClass {
    /// The words with which users say "no class" in place of a class name.
    pub const NONE: [&str; 3] = ["any", "none", "off"];

    /// The class of a disk that does or does not rotate.
    pub fn of_disk(is_rotational: bool) -> Self {
        Self(if is_rotational { "hdd" } else { "ssd" }.to_owned())
    }

    /// Whether the class is `hdd`, or has a name like `hdd-archive`.
    pub fn is_slow(&self) -> bool {
        self.0.starts_with("hdd")
    }
}

impl FromStr for DiskClass {
    type Err = ClassError;

    fn from_str(text: &str) -> Result<Self, ClassError> {
        let name = text.trim().to_ascii_lowercase();
        let is_valid = name.len() <= 32
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            && !Self::NONE.contains(&&*name);
        is_valid.then_some(Self(name)).ok_or_else(|| ClassError { name: text.to_owned() })
    }
}

impl fmt::Display for DiskClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// How a block is stored.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Layout {
    /// The class of the peers that store the block. `None` allows any class.
    #[n(0)]
    pub class: Option<DiskClass>,
    #[n(1)]
    pub copies: u32,
    /// The host that gets the first copy.
    #[n(2)]
    pub home: Option<String>,
    /// How the copies are divided among zones. With `None`, each zone gets one and the rest may go to any zone.
    #[n(3)]
    pub split: Option<Split>,
}

/// How the copies of a block are divided among fewer zones than there are copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Split {
    #[n(0)]
    Even,
}

impl Layout {
    /// A layout with `copies` copies on peers of any class.
    pub fn anywhere(copies: u32) -> Self {
        Self::on(None, copies)
    }

    /// A layout with `copies` copies on peers of `class`.
    pub fn on(class: Option<DiskClass>, copies: u32) -> Self {
        Self { class, copies, home: None, split: None }
    }

    /// The home of a single copy, which must stay there: elsewhere, its volume would fail with either of two hosts.
    pub fn only_host(&self) -> Option<&str> {
        self.home.as_deref().filter(|_| self.copies == 1)
    }

    /// The layout reduced to what decides which peers may hold copies, without the preferences among them.
    #[must_use]
    pub fn unordered(self) -> Self {
        Self { home: self.only_host().map(str::to_owned), split: None, ..self }
    }

    /// Whether clients from before level 10 would look for the block on other peers.
    pub fn needs_new_client(&self) -> bool {
        self.home.is_some() || self.split.is_some()
    }

    /// Whether a peer of this class may have a copy.
    pub fn admits(&self, class: Option<&DiskClass>) -> bool {
        self.class.is_none() || self.class.as_ref() == class
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_is_a_short_word_in_any_case() {
        let parse = |text: &str| text.parse::<DiskClass>().ok().map(|class| class.to_string());
        assert_eq!(parse(" NVMe-2 ").as_deref(), Some("nvme-2"));
        for wrong in ["", "-a", "a b", "a/b", "Any", "off", "ß", &"a".repeat(33)] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
