//! Changes of the classes and the copies of volumes, and the time after which their data is cold.
//!
//! The leader counts that time with a monotonic clock, as for the trash. So a wrong date moves nothing.

use std::time::Duration;

use torus_blockstore::VolumeId;

use super::{Change, State};
use crate::model::{Command, Cooling, Event, Refusal, Ring, RingVersion, Volume, VolumeFormat};
use crate::planted::{InjectedBug, is_planted};

/// The marks of a volume in one period. Its data is cold at most one such part late.
const MARKS: u64 = 4;
/// The leader counts twice for each mark, and at least this often.
const STEP_MAX_MS: u64 = 600_000;
/// The most marks that one command moves. Each is an event with the whole volume.
const MOVES_MAX: usize = 32;

impl State {
    /// Checks the layouts of a volume that is being created. Then [`renew_classes`](Self::renew_classes) must follow.
    pub(super) fn place_new(&self, volume: &mut Volume) -> Result<(), Refusal> {
        self.settle_history(volume)?;
        if volume.has_own_layout() {
            let ring = self.ring_with_classes()?;
            ring.check_new_classes(&volume.classes, volume.copies(&ring), self.level)?;
            self.check_move(volume, &ring)?;
        }
        if volume.has_own_layout() || volume.history.is_some() {
            volume.format = VolumeFormat::New;
            volume.lineage = volume.lineage.max(1);
        }
        Ok(())
    }

    /// For a restored volume. A class that has lost a host must not prevent the restore, so then it gets none.
    pub(super) fn give_default_classes(&self, volume: &mut Volume) {
        let classes = &self.defaults.classes;
        let fit = |ring: Ring| ring.check_classes(classes, volume.copies(&ring), None).is_ok();
        if self.ring_with_classes().is_ok_and(fit) {
            volume.classes = classes.clone();
        }
    }

    /// Stores a volume whose classes, copies or home have changed. The ring gets a new version, so that the writer moves its
    /// log, and no peer drops a copy on the word of one that knows other settings.
    pub(super) fn relocate(&mut self, mut volume: Volume) -> Result<Vec<Event>, Refusal> {
        let id = volume.id;
        let ring = self.ring_with_classes()?;
        let before = self.volume(id)?;
        let copies = volume.copies(&ring);
        if copies > before.copies(&ring) && copies as usize > ring.members.len() {
            return Err(Refusal::COPIES);
        }
        ring.check_classes(&volume.classes, copies, Some((&before.classes, before.copies(&ring))))?;
        self.check_no_old_clients(id)?;
        if !volume.classes.has_cold_data() {
            volume.cooling = Cooling::default();
        } else if volume.classes.cold().is_none() {
            volume.cooling.staying = None;
        } else if before.classes.cold().is_none() && before.classes.class != volume.classes.class {
            volume.cooling.staying = before
                .present_mark()
                .filter(|it| Some(*it) > before.cooling.cold)
                .map(|it| (it, before.classes.class.clone()));
        }
        self.check_move(&volume, &ring)?;
        self.volumes.insert(id, volume.clone());
        let mut events = vec![Event::VolumeChanged(volume)];
        events.extend(self.force_upgrade(id));
        if !is_planted(InjectedBug::LayoutWithoutRing) {
            events.push(self.renew_ring(ring));
        }
        Ok(events)
    }

    /// Brings the classes in the ring up to date if a volume depends on them. Until then an upgrade changes no ring.
    pub(super) fn renew_classes(&mut self) -> Option<Event> {
        let ring =
            self.ring_with_classes().ok().filter(|it| Some(it) != self.rings.get(&self.ring))?;
        let is_needed =
            self.volumes.values().chain(self.trash.values()).any(|it| it.classes.are_set());
        is_needed.then(|| self.renew_ring(ring))
    }

    /// The current ring, with the classes that the peers have now.
    pub(super) fn ring_with_classes(&self) -> Result<Ring, Refusal> {
        let mut ring = self.rings.get(&self.ring).cloned().ok_or(Refusal::NotInitialised)?;
        ring.take_classes(|peer| self.peers.get(&peer));
        Ok(ring)
    }

    pub(super) fn renew_ring(&mut self, ring: Ring) -> Event {
        self.replace_ring(Ring { version: RingVersion(ring.version.0 + 1), ..ring })
    }

    pub(super) fn cool(&mut self, elapsed_ms: u64) -> Result<Change, Refusal> {
        let mut events = Vec::new();
        for volume in self.volumes.values_mut().chain(self.trash.values_mut()) {
            if volume.is_cooling() && volume.cool(elapsed_ms, events.len() < MOVES_MAX) {
                events.push(Event::VolumeChanged(volume.clone()));
            }
        }
        Change::done(events)
    }

    pub(super) fn cool_now(&mut self, id: VolumeId) -> Result<Change, Refusal> {
        let Some(volume) = self.volumes.get_mut(&id).filter(|it| it.is_cooling()) else {
            return Change::nothing();
        };
        volume.cooling = Cooling { cold: volume.present_mark(), ..Cooling::default() };
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    /// The command that counts the time since the last one, if it is due.
    pub(super) fn next_cooling_command(&self, uncounted: &mut Duration) -> Option<Command> {
        let cooling = self.volumes.values().chain(self.trash.values()).filter(|it| it.is_cooling());
        let elapsed_ms = u64::try_from(uncounted.as_millis()).unwrap_or(u64::MAX);
        let step_ms = cooling.map(Volume::step_ms).min();
        if step_ms.is_some_and(|step_ms| elapsed_ms < step_ms) {
            return None;
        }
        *uncounted = Duration::ZERO;
        step_ms.map(|_| Command::Cool { elapsed_ms })
    }
}

impl Volume {
    /// Whether its blocks belong on other peers than those of `before`.
    pub(super) fn has_moved_from(&self, before: &Self) -> bool {
        let places = |it: &Self| {
            (
                it.block_spec.copies(),
                it.classes.class.clone(),
                it.classes.cold_class.clone(),
                it.classes.cold_code,
                // Also if it only begins to follow: all peers must know that before its first home.
                it.home.clone(),
            )
        };
        places(self) != places(before)
    }

    /// Its first content is complete, and stays cold.
    pub(super) fn end_loading(&mut self) {
        if self.is_loading() && self.classes.has_cold_data() {
            self.cooling = Cooling { cold: self.present_mark(), ..Cooling::default() };
        }
    }

    /// Whether it has data that is to become cold.
    pub fn is_cooling(&self) -> bool {
        self.classes.has_cold_data()
            && !self.is_loading()
            && self.present_mark() > self.cooling.cold
    }

    /// The longest time until the leader must count again.
    fn step_ms(&self) -> u64 {
        let period_ms = self.classes.period_ms();
        let is_due = self.cooling.next.first().is_some_and(|(_, age_ms)| *age_ms >= period_ms);
        if is_due { 0 } else { (period_ms / MARKS / 2).min(STEP_MAX_MS) }
    }

    /// Lets time pass. Returns whether the mark has moved.
    fn cool(&mut self, elapsed_ms: u64, may_move: bool) -> bool {
        let period_ms = self.classes.period_ms();
        let present = self.present_mark();
        let Cooling { cold, next, staying } = &mut self.cooling;
        next.iter_mut().for_each(|(_, age_ms)| *age_ms = age_ms.saturating_add(elapsed_ms));
        if next
            .last()
            .is_none_or(|(last, age_ms)| present > Some(*last) && *age_ms >= period_ms / MARKS)
        {
            next.extend(present.map(|mark| (mark, 0)));
        }
        let due = next.extract_if(.., |(_, age_ms)| may_move && *age_ms >= period_ms).last();
        let Some((mark, _)) = due else { return false };
        *cold = Some(mark);
        staying.take_if(|(end, _)| *end <= mark);
        true
    }
}
