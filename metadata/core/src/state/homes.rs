//! Moves the homes of volumes, and keeps older clients away from logs that they would look for on the wrong peers.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{Epoch, Layout, VolumeId};

use super::{Change, State};
use crate::model::{
    Event, FeatureLevel, Home, HomePolicy, Refusal, Ring, RingMember, RingVersion, Volume,
    WriterSite,
};
use crate::planted::{InjectedBug, is_planted};

impl State {
    pub(super) fn report_site(
        &mut self,
        id: VolumeId,
        epoch: Epoch,
        site: WriterSite,
    ) -> Result<Change, Refusal> {
        let mut volume = self.volume_locked_by(id, epoch)?.clone();
        let ring = self.ring_with_classes()?;
        if let Some(host) = &site.host {
            ring.check_host(host, &Layout::anywhere(1))?;
        }
        volume.writer_site = Some(site.clone());
        self.give_first_home(&mut volume, &ring, site.host.as_deref());
        self.volumes.insert(id, volume.clone());
        Change::done(vec![Event::VolumeChanged(volume)])
    }

    /// A single copy that follows its client needs some home before its first block, also if its client has no usable host.
    /// That is the host with the fewest homes.
    pub(super) fn shelter(&self, volume: &mut Volume) {
        let Some(ring) = self.rings.get(&self.ring) else { return };
        if !volume.awaits_first_home() || volume.home_host().is_some() || volume.copies(ring) > 1 {
            return;
        }
        let hosts: BTreeSet<_> = ring.members.iter().map(RingMember::host).collect();
        let mut hosts = Vec::from_iter(hosts);
        hosts.sort_by_cached_key(|host| {
            self.volumes.values().filter(|it| it.home_host() == Some(host)).count()
        });
        self.give_first_home(volume, ring, hosts);
    }

    /// Chooses the first of these hosts that can take the volume, unless that has had blocks.
    fn give_first_home<'a>(
        &self,
        volume: &mut Volume,
        ring: &Ring,
        hosts: impl IntoIterator<Item = &'a str>,
    ) {
        let is_fit = |host: &&str| {
            volume.awaits_first_home()
                && !volume.may_have_old_writer()
                && volume.check_home(ring, host).is_ok()
                && self.takes_writes(ring, host, volume)
        };
        if let Some(host) = hosts.into_iter().find(is_fit) {
            volume.move_home(Some(host.to_owned()));
        }
    }

    fn takes_writes(&self, ring: &Ring, host: &str, volume: &Volume) -> bool {
        let layout = volume.layout(ring);
        let mut peers = ring.members_on(host, &layout).filter_map(|it| self.peers.get(&it.peer));
        peers.any(|it| it.presence.absent_ms().is_none() && it.store.is_none_or(|it| !it.is_full))
    }

    /// Takes a home away that has no disk for the volume any more. A single copy then follows its client. Returns whether it did.
    pub(super) fn drop_lost_home(&self, volume: &mut Volume) -> bool {
        let Some(ring) = self.rings.get(&self.ring) else { return false };
        let is_lost = volume.home_host().is_some_and(|it| volume.check_home(ring, it).is_err());
        if is_lost {
            volume.move_home(None);
            if volume.copies(ring) == 1 {
                volume.set_home_policy(HomePolicy::Follow);
            }
        }
        is_lost
    }

    /// For a restored volume. Its home may be a host of another cluster, or the one whose failure it is restored after.
    pub(super) fn drop_unusable_home(&self, volume: &mut Volume) {
        let Some(ring) = self.rings.get(&self.ring).filter(|_| self.level >= FeatureLevel::HOLDS)
        else {
            return;
        };
        if self.check_move(volume, ring).is_err() {
            volume.home = None;
            volume.set_home_policy(if volume.copies(ring) == 1 {
                HomePolicy::Follow
            } else {
                HomePolicy::None
            });
        }
    }

    /// Leaves out the moves that have become impossible since they were planned.
    pub(super) fn move_homes(
        &mut self,
        planned_in: RingVersion,
        moves: BTreeMap<VolumeId, Option<String>>,
    ) -> Result<Change, Refusal> {
        if planned_in != self.ring {
            return Err(Refusal::RingVersion { current: self.ring, found: planned_in });
        }
        let ring = self.ring_with_classes()?;
        let mut events = Vec::new();
        for (id, host) in moves {
            let Some(mut volume) = self.volumes.get(&id).cloned() else { continue };
            volume.move_home(host);
            if volume.follows_client() && self.check_move(&volume, &ring).is_ok() {
                self.volumes.insert(id, volume.clone());
                events.push(Event::VolumeChanged(volume));
            }
        }
        if events.is_empty() {
            return Change::nothing();
        }
        if !is_planted(InjectedBug::HomeWithoutRing) {
            events.push(self.renew_ring(ring));
        }
        Change::done(events)
    }

    /// Checks that a volume can be written with a new home, or with new settings on its old one.
    pub(super) fn check_move(&self, volume: &Volume, ring: &Ring) -> Result<(), Refusal> {
        let Some(host) = volume.home_host() else { return Ok(()) };
        let layout = volume.layout(ring);
        let before = self.volumes.get(&volume.id);
        if layout.only_host().is_none() && before.is_some_and(|it| it.home_host() == Some(host)) {
            return Ok(());
        }
        if before.is_some_and(Volume::may_have_old_writer) {
            return Err(Refusal::HOME_OLD_CLIENT);
        }
        volume.check_home(ring, host)?;
        let is_newly_bound = layout.only_host().is_some()
            && before.is_none_or(|it| it.layout(ring).only_host().is_none_or(|it| it != host));
        if is_newly_bound && !self.takes_writes(ring, host, volume) {
            return Err(Refusal::HOME_UNUSABLE);
        }
        Ok(())
    }

    /// A host has a new name once a member has taken that, and no other runs under the old one. A name under which members are
    /// absent may be that of another machine, whose volumes must stay apart, unless they have reported the same one.
    ///
    /// A member that is on another machine than those that it leaves behind is a disk that was moved. Their homes stay.
    pub(super) fn rename_homes(&mut self, new: &Ring) -> Vec<Event> {
        let is_absent = |it: &RingMember| {
            self.peers.get(&it.peer).is_some_and(|it| it.presence.absent_ms().is_some())
        };
        let machine = |it: &RingMember| {
            Some(&self.peers.get(&it.peer)?.site.as_ref()?.machine).filter(|it| !it.is_empty())
        };
        let members = self.rings.get(&self.ring).map_or(&[][..], |ring| &ring.members);
        let new_name = |old: &RingMember| {
            let name = new.members.iter().find(|it| it.peer == old.peer)?.host();
            let is_other = |it: &RingMember| machine(it).is_none() || machine(it) != machine(old);
            let is_left =
                |it: &RingMember| machine(it).zip(machine(old)).is_some_and(|(a, b)| a != b);
            let has_moved = self.level >= FeatureLevel::HOLDS
                && new.members.iter().filter(|it| it.host() == old.host()).any(is_left);
            let is_renamed = name != old.host()
                && !has_moved
                && new.members.iter().filter(|it| it.host() == old.host()).all(is_absent)
                && !members.iter().filter(|it| it.host() == name && is_other(it)).any(is_absent);
            is_renamed.then(|| (old.host().to_owned(), name.to_owned()))
        };
        let names: BTreeMap<_, _> = members.iter().filter_map(new_name).collect();
        let rename = |volume: &mut Volume| {
            let Home { host, former, .. } = &mut **volume.home.as_mut()?;
            let of_writer = volume.writer_site.as_mut().map(|site| &mut site.host);
            let mut is_changed = false;
            for host in [host, former].into_iter().chain(of_writer).flatten() {
                if let Some(name) = names.get(host) {
                    *host = name.clone();
                    is_changed = true;
                }
            }
            is_changed.then(|| Event::VolumeChanged(volume.clone()))
        };
        self.volumes.values_mut().chain(self.trash.values_mut()).filter_map(rename).collect()
    }
}

impl Volume {
    /// One that is cut off has no lock, but windows. Of those that take turns, only the last is known.
    pub(super) fn may_have_old_writer(&self) -> bool {
        let is_used = self.lock.is_some() || !self.windows.is_empty() || !self.sharers.is_empty();
        self.home_host().is_none()
            && ((is_used && self.writer_site.is_none()) || self.sharers.len() > 1)
    }

    /// Whether a writer from before level 10 would misplace its blocks, miss its log, or delete its history. Readers ask all
    /// peers, so they need no upgrade.
    pub(super) fn needs_new_writer(&self) -> bool {
        let mut layouts = self.windows.iter().filter_map(|window| window.layout.as_ref());
        self.home_host().is_some()
            || self.history.is_some()
            || layouts.any(Layout::needs_new_client)
    }
}
