//! The home of a volume: the host that has one copy of each of its blocks. Pure. `docs/decisions/homes.md` has the design.

use std::fmt;

use minicbor::{Decode, Encode};
use torus_blockstore::{INodeIndex, Layout};

use super::{Refusal, Ring, RingMember, Volume};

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

/// The home of a volume that has ever had a [`HomePolicy`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Home {
    #[n(0)]
    pub follows: bool,
    #[n(1)]
    pub host: Option<String>,
    /// Blocks that have not moved yet are there.
    #[n(2)]
    pub former: Option<String>,
}

/// A writer that knows all layouts of level 10.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct WriterSite {
    /// Set if the volume should follow it there.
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

impl Volume {
    pub fn home_host(&self) -> Option<&str> {
        self.home.as_ref()?.host.as_deref()
    }

    pub fn follows_client(&self) -> bool {
        self.home.as_ref().is_some_and(|home| home.follows)
    }

    pub fn home_policy(&self) -> HomePolicy {
        match self.home_host() {
            _ if self.follows_client() => HomePolicy::Follow,
            Some(host) => HomePolicy::Host(host.to_owned()),
            None => HomePolicy::None,
        }
    }

    /// The host on which a following volume is in use, if that is not its home yet.
    pub fn wanted_home(&self) -> Option<&str> {
        let host = self.writer_site.as_ref()?.host.as_deref();
        host.filter(|_| self.follows_client() && self.lock.is_some() && host != self.home_host())
    }

    /// Whether it follows its client, and has never had a block. Then it gets its home without a new version of the ring, so a
    /// peer that knows it in this state must drop none of its copies.
    pub fn awaits_first_home(&self) -> bool {
        self.follows_client() && self.inode_index == INodeIndex(0)
    }

    /// Checks that a host has disks for its new data, and with one copy for its cold data too.
    ///
    /// # Errors
    /// [`Refusal::HomeLacksDisk`].
    pub fn check_home(&self, ring: &Ring, host: &str) -> Result<(), Refusal> {
        let is_needed = |it: &Layout| it.copies == 1 || it.class == self.classes.class;
        self.layouts(ring).filter(is_needed).try_for_each(|it| ring.check_host(host, &it))
    }

    /// A volume that begins to follow stays where it is until its client is known.
    pub(crate) fn set_home_policy(&mut self, policy: HomePolicy) {
        if policy == self.home_policy() {
            return;
        }
        self.home.get_or_insert_default().follows = policy == HomePolicy::Follow;
        match policy {
            HomePolicy::None => self.move_home(None),
            HomePolicy::Follow => {}
            HomePolicy::Host(host) => self.move_home(Some(host)),
        }
    }

    pub(crate) fn move_home(&mut self, host: Option<String>) {
        if let Some(home) = self.home.as_mut().filter(|home| home.host != host) {
            home.former = std::mem::replace(&mut home.host, host);
        }
    }
}

impl RingMember {
    /// The last part of its zone.
    pub fn host(&self) -> &str {
        self.zone.rsplit('/').next().unwrap_or_default()
    }
}

impl Ring {
    /// The members on a host that have the class of a layout, also those that are away.
    pub fn members_on(&self, host: &str, layout: &Layout) -> impl Iterator<Item = &RingMember> {
        self.members.iter().filter(move |it| it.host() == host && layout.admits(it.class.as_ref()))
    }

    pub(crate) fn check_host(&self, host: &str, layout: &Layout) -> Result<(), Refusal> {
        let refusal =
            || Refusal::HomeLacksDisk { host: host.to_owned(), class: layout.class.clone() };
        self.members_on(host, layout).next().map(drop).ok_or_else(refusal)
    }
}
