//! The current and the wanted home of a volume, and which hosts qualify as one. Pure.

use torus_blockstore::{INodeIndex, Layout};

use super::{HomePolicy, Refusal, Ring, RingMember, Volume};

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

    /// Sets the policy. A volume that starts to follow its client keeps its home until the client's host is known.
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
    /// The member's host: the last component of its zone.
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
