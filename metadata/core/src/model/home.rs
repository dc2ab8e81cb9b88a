//! The home of a volume: the host that has one copy of each of its blocks. Pure. `docs/decisions/homes.md` has the design.

use std::fmt;

use minicbor::{Decode, Encode};

/// Where an operator wants the home of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum HomePolicy {
    #[default]
    #[n(0)]
    None,
    /// On the host of its client.
    #[n(1)]
    Follow,
    #[n(2)]
    Host(#[n(0)] String),
}

/// The home of a volume. Exists once the volume has had a [`HomePolicy`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Home {
    #[n(0)]
    pub follows: bool,
    #[n(1)]
    pub host: Option<String>,
    /// The previous home, which has the blocks that have not moved yet.
    #[n(2)]
    pub former: Option<String>,
}

/// Where a writer runs. Only writers that know all layouts of level 10 report it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct WriterSite {
    /// The writer's host, if the volume's home should follow it there.
    #[n(0)]
    pub host: Option<String>,
}

impl fmt::Display for HomePolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Follow => "follow",
            Self::Host(host) => host,
        })
    }
}
