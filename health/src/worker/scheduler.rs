//! Which volumes of a peer's share need a census, and which findings are worth a log entry. Pure.
//!
//! A census is *urgent* when the peers have changed or have found damage. Other censuses are limited to a fraction of
//! the time. A large volume takes a [shortcut](super::shortcut) if there is one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;
use torus_base::WorkerError;
use torus_blockstore::{PeerId, VolumeId};
use torus_metadata_core::{
    Census, ContentVersion, Findings, Head, Known, LogPosition, Peer, Revision, RingVersion,
    SessionId, Volume, VolumeState, Window,
};
use torus_volume::BlockBits;

use super::shortcut::{Shortcut, is_unsettled, shortcut};
use crate::checker::Family;
use crate::cluster_state::ClusterState;
use crate::count::Count;
use crate::poll::{Answer, PeerPoll};
use crate::verdict::{Cause, judge};

/// The longest interval between two censuses: for an unsettled volume, and for any other.
const UNSETTLED_PERIOD: Duration = Duration::from_secs(60);
const PERIOD: Duration = Duration::from_secs(6 * 3600);
/// How long after a change of the peers a shortcut may put a census off. By default, an absence changes the ring before that.
const SHORTCUT_MAX: Duration = Duration::from_secs(15 * 60);
/// How long a shortcut waits for the session of a silent peer to expire, or for the rebalancers of small stores.
const WAIT: Duration = Duration::from_secs(8);
/// It waits this much longer for each block of the largest store, which is about what a census would take.
const WAIT_PER_BLOCK: Duration = Duration::from_micros(50);

pub(super) type Found = BTreeMap<VolumeId, Findings>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    Urgent,
    /// The last census found something missing, and that may have changed.
    Unsettled,
    Routine,
}

/// The ring version and the session of each peer. A census is valid only while these stay the same.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Round(Option<RingVersion>, BTreeMap<PeerId, Option<SessionId>>);

#[derive(Default)]
pub(super) struct Scheduler {
    entries: BTreeMap<VolumeId, Entry>,
    /// When each volume has had its last census, not counting renewals, or was first seen. It outlasts the rounds.
    full_censuses: BTreeMap<VolumeId, Instant>,
    round: Round,
    round_began: Option<Instant>,
    revision: Option<Revision>,
    /// A hash of the damage that the peers report: at the last call of `look`, and at the last poll.
    reported_damage: [u64; 2],
    /// The results of the last poll.
    damage: BTreeMap<(VolumeId, PeerId), BlockBits>,
    answering: BTreeSet<PeerId>,
    progress: Vec<[u64; 5]>,
    /// Since when a peer with a session has not been answering.
    short_since: Option<Instant>,
    /// When the next census of each priority may begin.
    rests: BTreeMap<Priority, Instant>,
}

struct Entry {
    name: String,
    content: Content,
    due: Option<Priority>,
    is_unsettled: bool,
    counted: Instant,
}

/// What a census depends on, in a volume and its ancestors.
#[derive(PartialEq)]
struct Content {
    head: Option<Head>,
    windows: Vec<Window>,
    is_open: bool,
    is_acknowledged: bool,
    cut_before: Option<LogPosition>,
    family: Vec<(VolumeId, ContentVersion)>,
}

impl Round {
    fn is_that_of(&self, census: &Census) -> bool {
        let has_taken_part = |(peer, session): (_, &Option<SessionId>)| {
            session.is_none_or(|it| it.0 <= census.revision.0 && !census.silent.contains(peer))
        };
        self.0 == Some(census.ring) && self.1.iter().all(has_taken_part)
    }

    pub(super) fn of(known: &Known) -> Self {
        let peers = known.peers.iter().flat_map(|peers| peers.values());
        Self(
            known.ring.as_ref().map(|it| it.version),
            peers.map(|it| (it.id, it.presence.session())).collect(),
        )
    }
}

impl Scheduler {
    /// Updates the schedule from the view. Returns `None` if there is nothing to do.
    pub(super) fn look(
        &mut self,
        known: &Known,
        peer: PeerId,
        now: Instant,
    ) -> Result<Option<Round>, WorkerError> {
        let (share, all) = known
            .share(peer)
            .zip(known.all.as_ref())
            .ok_or_else(|| WorkerError::postponed("this peer does not count as present"))?;
        for (id, entry) in &mut self.entries {
            let is_old = now - *self.full_censuses.entry(*id).or_insert(now) > PERIOD;
            if is_old || (entry.is_unsettled && now - entry.counted > UNSETTLED_PERIOD) {
                entry.raise(Priority::Routine);
            }
        }
        if std::mem::replace(&mut self.revision, known.revision()) == known.revision() {
            return Ok(self.needs_roll(now).then(|| self.round.clone()));
        }
        let is_same = std::mem::replace(&mut self.round, Round::of(known)) == self.round;
        if !is_same {
            self.round_began = Some(now);
        }
        self.entries.retain(|id, _| is_same && all.volumes.contains_key(id));
        self.full_censuses.retain(|id, _| all.volumes.contains_key(id));
        let reports = known.peers.iter().flat_map(|peers| peers.values()).filter_map(|it| it.store);
        self.reported_damage[0] = reports.fold(0, |sum, it| sum.rotate_left(7) ^ it.damage);
        for volume in all.volumes.values().filter(|it| share.has(it.id)) {
            let family =
                std::iter::successors(Some(volume), |it| all.volumes.get(&it.parent?.volume));
            let content = Content {
                head: volume.head.clone(),
                windows: volume.windows.clone(),
                is_open: volume.lock.is_some(),
                is_acknowledged: volume.loss().is_some_and(|loss| loss.is_acknowledged),
                cut_before: volume.findings.as_ref().and_then(|it| it.cut_before),
                family: family.map(|it| (it.id, it.content_version())).collect(),
            };
            let mut new = Entry {
                name: volume.name.clone(),
                content,
                due: Some(Priority::Urgent),
                is_unsettled: false,
                counted: now,
            };
            if let Some(old) = self.entries.remove(&volume.id) {
                // The writer has excluded a peer from a window.
                let is_odd = volume.windows.iter().any(|it| !it.excluded.is_empty());
                let is_flawed = volume.census().is_some_and(is_unsettled);
                new.due = old.due;
                new.counted = old.counted;
                new.is_unsettled = old.is_unsettled || is_flawed;
                // The peer that was responsible for the volume before may have overwritten the census with an older
                // one.
                if volume.census().is_some_and(|census| !self.round.is_that_of(census)) {
                    new.raise(Priority::Unsettled);
                }
                if new.content != old.content {
                    new.raise(if new.is_unsettled || is_odd || volume.loss().is_some() {
                        Priority::Unsettled
                    } else {
                        Priority::Routine
                    });
                }
            }
            self.entries.insert(volume.id, new);
        }
        Ok(Some(self.round.clone()))
    }

    /// Whether the last poll is outdated.
    pub(super) fn has_news(&self) -> bool {
        self.short_since.is_some() || self.reported_damage[0] != self.reported_damage[1]
    }

    pub(super) fn needs_roll(&self, now: Instant) -> bool {
        self.entries
            .values()
            .any(|it| self.has_news() || it.is_unsettled || self.is_its_turn(it, now))
    }

    /// A peer that has been silent for longer than a dead peer's session would last. States stay unknown meanwhile.
    pub(super) fn unheard<'a>(&self, poll: &'a PeerPoll, now: Instant) -> Option<&'a Peer> {
        self.short_since.filter(|since| now - *since > Duration::from_secs(30))?;
        poll.situation.peer(*poll.situation.up.difference(&self.answering).next()?)
    }

    /// The volumes that need a census, with their names. Of the urgent ones, small ones come first.
    pub(super) fn due(&mut self, poll: &PeerPoll, now: Instant) -> Vec<(VolumeId, String)> {
        let mut damage: BTreeMap<_, BlockBits> = BTreeMap::new();
        for (peer, answer) in &poll.answers {
            for block in answer.damage.iter().flat_map(BlockBits::iter) {
                damage.entry((block.volume, *peer)).or_default().insert(block);
            }
        }
        let keys = damage.keys().chain(self.damage.keys());
        let hit: BTreeSet<_> =
            keys.filter(|it| damage.get(it) != self.damage.get(it)).map(|it| it.0).collect();
        let statuses = poll.answers.values().map(|answer| answer.status);
        let progress = statuses
            .map(|it| {
                [
                    it.blocks_moved,
                    it.blocks_to_move,
                    it.redundancy.incomplete,
                    it.unchecked_blocks,
                    it.is_unchecked.into(),
                ]
            })
            .collect();
        let answering = poll.answers.keys().copied().collect();
        for entry in self.entries.values_mut() {
            if answering != self.answering
                || entry.content.family.iter().any(|it| hit.contains(&it.0))
            {
                entry.raise(Priority::Urgent);
            } else if entry.is_unsettled && progress != self.progress {
                entry.raise(Priority::Unsettled);
            }
        }
        self.short_since =
            (answering != poll.situation.up).then(|| self.short_since.unwrap_or(now));
        self.damage = damage;
        self.answering = answering;
        self.progress = progress;
        self.reported_damage[1] = self.reported_damage[0];
        let mut due: Vec<_> =
            self.entries.iter().filter(|(_, it)| self.is_its_turn(it, now)).collect();
        due.sort_by_key(|(_, it)| {
            (it.due, it.counted, it.content.head.as_ref().map(|it| it.used_bytes))
        });
        due.into_iter().map(|(id, entry)| (*id, entry.name.clone())).collect()
    }

    /// What can take the place of a census that is due.
    pub(super) fn shortcut(
        &self,
        poll: &PeerPoll,
        family: &Family,
        now: Instant,
    ) -> Option<Shortcut> {
        let is_damaged = |volume: &Volume| {
            let has_damage = |(peer, answer): (&PeerId, &Answer)| {
                answer.damage.is_none() || self.damage.contains_key(&(volume.id, *peer))
            };
            poll.answers.iter().any(has_damage)
        };
        let is_unusual = |it: &Volume| it.feed.is_some() || it.is_incomplete || is_damaged(it);
        if family.volumes.iter().any(is_unusual) {
            return None;
        }
        let statuses: BTreeMap<_, _> =
            poll.answers.iter().map(|(peer, answer)| (*peer, answer.status)).collect();
        let shortcut = shortcut(&poll.situation, &statuses, family.volume())?;
        let blocks = statuses.values().map(|status| status.used_blocks).max()?;
        let (since, limit) = match (shortcut, self.short_since) {
            // Only a census that names a silent peer tells readers about it.
            (_, Some(since)) => (since, WAIT),
            (Shortcut::Wait, None) => {
                (self.round_began?, WAIT + WAIT_PER_BLOCK * blocks.try_into().unwrap_or(u32::MAX))
            }
            (Shortcut::Keep | Shortcut::Renew, None) => (self.round_began?, SHORTCUT_MAX),
        };
        (now - since <= limit.min(SHORTCUT_MAX)).then_some(shortcut)
    }

    pub(super) fn may_begin(&self, id: VolumeId, now: Instant) -> bool {
        self.entries.get(&id).is_some_and(|entry| self.is_its_turn(entry, now))
    }

    pub(super) fn renewed(&mut self, id: VolumeId) {
        self.entries.entry(id).and_modify(|entry| entry.due = None);
    }

    pub(super) fn counted(&mut self, id: VolumeId, count: &Count, time: Range<Instant>) {
        self.full_censuses.insert(id, time.end);
        let Some(entry) = self.entries.get_mut(&id) else { return };
        entry.is_unsettled =
            is_unsettled(&count.census) || count.is_moving && count.lost.is_empty();
        entry.counted = time.end;
        let Some(priority) = entry.due.take() else { return };
        let factor = match priority {
            Priority::Urgent => 0,
            Priority::Unsettled => 10,
            Priority::Routine => 100,
        };
        // Any time beyond this limit was spent waiting for a peer, which causes no load.
        let work = (time.end - time.start).min(Duration::from_millis(50 + count.blocks));
        let rest = self.rests.entry(priority).or_insert(time.start);
        *rest = time.start.max(*rest) + work * factor;
    }

    /// Whether the census may begin. It may do so up to `CREDIT` before the pause ends, so a small cluster never waits.
    fn is_its_turn(&self, entry: &Entry, now: Instant) -> bool {
        const CREDIT: Duration = Duration::from_secs(30);
        entry.due.is_some_and(|it| self.rests.get(&it).is_none_or(|end| *end <= now + CREDIT))
    }

    pub(super) fn volumes<'a>(&'a self, known: &'a Known) -> impl Iterator<Item = &'a Volume> {
        self.entries.keys().filter_map(|id| known.all.as_ref()?.volumes.get(id))
    }

    /// The findings that differ from the recorded ones in more than their revision, or renew outdated ones.
    pub(super) fn news(
        &self,
        known: &Known,
        situation: &ClusterState,
        mut found: Found,
        now_ms: u64,
    ) -> Vec<(VolumeId, Findings)> {
        let newest_session = self.round.1.values().flatten().max().map_or(0, |it| it.0);
        let mut counted = BTreeMap::new();
        for volume in self.volumes(known) {
            let Some(mut new) = found.remove(&volume.id) else { continue };
            new = new.after(volume.findings.as_deref());
            let is_same = |old: &Findings| {
                let mut old = old.clone();
                std::mem::replace(&mut old.census.revision, new.census.revision).0 >= newest_session
                    && old == new
            };
            if !volume.findings.as_deref().is_some_and(is_same) {
                counted
                    .insert(volume.id, Volume { findings: Some(Box::new(new)), ..volume.clone() });
            }
        }
        let volumes = || self.volumes(known).map(|it| counted.get(&it.id).unwrap_or(it));
        let news = volumes().zip(judge(situation, volumes())).filter_map(|(volume, verdict)| {
            let is_sure = verdict.state() != VolumeState::Unknown
                && !verdict.causes.contains(&Cause::PastMargin);
            let since =
                (is_sure && verdict.since_ms.is_none()).then_some((verdict.state(), now_ms));
            let findings = volume
                .findings
                .as_deref()
                .filter(|_| since.is_some() || counted.contains_key(&volume.id))?;
            Some((volume.id, Findings { since, ..findings.clone() }))
        });
        news.collect()
    }
}

impl Entry {
    fn raise(&mut self, priority: Priority) {
        self.due = Some(self.due.map_or(priority, |due| due.min(priority)));
    }
}
