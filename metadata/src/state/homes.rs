//! Moves the homes of volumes, and keeps older clients away from logs that they would look for on the wrong peers.

use std::collections::BTreeMap;

use torus_blockstore::{Epoch, Layout, VolumeId};

use super::{Change, State};
use crate::model::{Event, Refusal, Ring, RingMember, RingVersion, Volume, WriterSite};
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
        if volume.awaits_first_home() {
            let mut settled = volume.clone();
            settled.move_home(site.host);
            if self.check_home(&settled, &ring).is_ok() {
                volume = settled;
            }
        }
        self.volumes.insert(id, volume.clone());
        Change::done(vec![Event::VolumeChanged(volume)])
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
        let (ring, mut events) = (self.ring_with_classes()?, Vec::new());
        for (id, host) in moves {
            let Some(mut volume) = self.volumes.get(&id).cloned() else { continue };
            volume.move_home(host);
            if volume.follows_client() && self.check_home(&volume, &ring).is_ok() {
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
    pub(super) fn check_home(&self, volume: &Volume, ring: &Ring) -> Result<(), Refusal> {
        let Some(host) = volume.home_host() else { return Ok(()) };
        let (layout, before) = (volume.layout(ring), self.volumes.get(&volume.id));
        if layout.only_host().is_none() && before.is_some_and(|it| it.home_host() == Some(host)) {
            return Ok(());
        }
        // A writer that is cut off has no lock, but windows.
        if volume.writer_site.is_none() && (volume.lock.is_some() || !volume.windows.is_empty()) {
            return Err(Refusal::HOME_OLD_CLIENT);
        }
        volume.check_home(ring, host)?;
        let takes_writes = |member: &RingMember| {
            self.peers.get(&member.peer).is_some_and(|peer| {
                peer.presence.absent_ms().is_none() && peer.store.is_none_or(|it| !it.is_full)
            })
        };
        let is_newly_bound = layout.only_host().is_some()
            && before.is_none_or(|it| it.layout(ring).only_host().is_none_or(|it| it != host));
        if is_newly_bound && !ring.members_on(host, &layout).any(takes_writes) {
            return Err(Refusal::HOME_UNUSABLE);
        }
        Ok(())
    }

    /// A host has a new name once its last member has that.
    pub(super) fn rename_homes(&mut self, new: &Ring) -> Vec<Event> {
        let members = self.rings.get(&self.ring).into_iter().flat_map(|ring| &ring.members);
        let names: BTreeMap<_, _> = members
            .filter(|old| new.members.iter().all(|it| it.host() != old.host()))
            .filter_map(|old| {
                Some((old.host(), new.members.iter().find(|it| it.peer == old.peer)?.host()))
            })
            .collect();
        let rename = |volume: &mut Volume| {
            let name = *names.get(volume.home_host()?)?;
            volume.home.as_mut()?.host = Some(name.to_owned());
            // Its writer then reports its host again.
            volume.writer_site.iter_mut().for_each(|site| site.host = None);
            Some(Event::VolumeChanged(volume.clone()))
        };
        self.volumes.values_mut().chain(self.trash.values_mut()).filter_map(rename).collect()
    }
}

impl Volume {
    /// Whether a writer from before level 10 would misplace its blocks, or miss its log. Readers ask all peers, so they need
    /// no upgrade.
    pub(super) fn needs_new_writer(&self) -> bool {
        let mut layouts = self.windows.iter().filter_map(|window| window.layout.as_ref());
        self.home_host().is_some() || layouts.any(Layout::needs_new_client)
    }
}
