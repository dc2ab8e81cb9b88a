//! Checks the content of a volume against all accepted writes, in order, and knows which of them
//! must survive.
//!
//! The history of a volume is a list of *generations*, one for each writer that got as far as
//! reading it. A generation starts with the content that it found and adds *effects*: each fills
//! sectors of one page with a value, and is applied completely or not at all. The next generation
//! must find the former one's initial content plus a prefix of its effects that includes every
//! flushed one. This decides which effects exist: a later answer to a flush of the former
//! generation must not confirm others. If a snapshot was restored in between, the next generation
//! must find exactly that. If the restore was interrupted, it must find one or the other, but never
//! a mix.

mod snapshot;
mod times;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;
use torus_blockstore::Epoch;

use super::network::Process;
use super::node::lock;
pub(crate) use snapshot::Snapshot;
use times::Attempt;

/// Size of a sector, the unit of the recorded values, in bytes.
pub(crate) const SECTOR: u64 = 512;
/// Sectors of a page.
const PAGE_SECTORS: u64 = 8;
/// Bits of a sector's content that contain the sector's number.
const INDEX_BITS: u32 = 20;
/// 2^64 divided by the golden ratio, as in Fibonacci hashing.
const NOISE: u64 = 0x9e37_79b9_7f4a_7c15;

/// The part of a write in one page.
#[derive(Clone, Copy, Debug)]
struct Effect {
    first: u64,
    end: u64,
    value: u64,
    /// When it was sent, on the logical clock.
    issued: u64,
    issued_at: Instant,
    /// It was refused and has no effect.
    is_void: bool,
}

/// The writes of one writer.
pub(crate) struct Generation {
    pub(crate) number: u64,
    base: Vec<u64>,
    effects: Vec<Effect>,
    /// Number of accepted effects. All before it were accepted or refused.
    accepted: usize,
    /// When each of these was acknowledged, on the logical clock.
    accepted_at: Vec<u64>,
    /// The sectors after these effects.
    now: Vec<u64>,
    flushed: usize,
    /// When that number has grown, and to what.
    flushes: Vec<(Instant, usize)>,
    began: Instant,
    /// How many effects the next generation found, if that is certain.
    kept: Option<usize>,
    /// Another generation has started since.
    is_over: bool,
    origin: Origin,
    /// The epoch of its writer, if that is certain.
    pub(crate) epoch: Option<Epoch>,
    /// Its client. The tasks of a dead one go on here, but nobody hears their answers.
    pub(crate) client: Option<Arc<Process>>,
    clock: Clock,
    next_value: Arc<Mutex<u64>>,
}

/// A logical clock that orders requests and answers across all volumes.
pub(crate) type Clock = Arc<AtomicU64>;

/// What explains the content at the start of a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The former generation.
    Former,
    /// A restored snapshot.
    Restored,
    /// A restored snapshot, although the restore was never confirmed.
    RestoredUnconfirmed,
    /// The former generation: an interrupted restore had no effect.
    NotRestored,
    /// An interrupted restore whose effect cannot be determined, as both contents are the same.
    Either,
}

/// Effects of one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    first: usize,
    pub(crate) end: usize,
}

/// A read in flight.
pub(crate) struct Reading {
    first: u64,
    expected: Vec<u64>,
    accepted: usize,
}

/// The history of a volume.
pub(crate) struct History {
    sectors: u64,
    generations: Mutex<Vec<Arc<Mutex<Generation>>>>,
    snapshots: Mutex<Vec<Snapshot>>,
    restores: Mutex<Restores>,
    attempts: Mutex<Vec<Attempt>>,
    deletion: Mutex<Deletion>,
    /// A group snapshot of the volume is being taken.
    pub(crate) is_in_group: AtomicBool,
    /// How often another program has begun to maintain the volume.
    pub(crate) maintained: AtomicU64,
    clock: Clock,
    next_value: Arc<Mutex<u64>>,
}

/// The restores since the last generation.
#[derive(Default)]
struct Restores {
    /// Snapshots of which at most one was restored.
    snapshots: Vec<Snapshot>,
    /// One of them was certainly restored.
    is_certain: bool,
}

/// Possible deletions of the volume.
#[derive(Default)]
struct Deletion {
    /// A deletion is in flight or done.
    is_deleting: bool,
    /// Abandoned deletions may take effect until then.
    may_arrive_until: Option<Instant>,
}

impl History {
    /// The history of a new volume.
    pub(crate) fn new(sectors: u64) -> Self {
        let next_value = Arc::new(Mutex::new(0));
        let base = vec![0; usize::try_from(sectors).unwrap_or(0)];
        let origin = Generation::new(0, base, Arc::clone(&next_value));
        let (snapshots, restores, deletion, clock) = Default::default();
        Self {
            sectors,
            generations: Mutex::new(vec![origin]),
            snapshots,
            restores,
            attempts: Mutex::default(),
            deletion,
            is_in_group: AtomicBool::default(),
            maintained: AtomicU64::default(),
            clock,
            next_value,
        }
    }

    pub(crate) fn sectors(&self) -> u64 {
        self.sectors
    }

    /// A new writer has read the whole volume. Fails if neither a prefix of the last generation nor
    /// a restored snapshot explains its content.
    pub(crate) fn begin(&self, found: Vec<u64>) -> Result<Arc<Mutex<Generation>>, String> {
        let mut generations = lock(&self.generations);
        let Some(last) = generations.last() else { return Err("the history is empty".to_owned()) };
        let origin = self.explain(last, &found)?;
        lock(last).is_over = true;
        let generation =
            Generation::new(generations.len() as u64, found, Arc::clone(&self.next_value));
        lock(&generation).origin = origin;
        lock(&generation).clock = Arc::clone(&self.clock);
        lock(&generation).is_over = self.may_vanish();
        generations.push(Arc::clone(&generation));
        Ok(generation)
    }

    fn explain(&self, last: &Mutex<Generation>, found: &[u64]) -> Result<Origin, String> {
        let restores = std::mem::take(&mut *lock(&self.restores));
        let fitting: Vec<_> = restores.snapshots.iter().filter(|it| it.can_have(found)).collect();
        if restores.is_certain && fitting.is_empty() {
            return Err("the volume differs from the restored snapshot".to_owned());
        }
        let kept = lock(last).prefix_of(found);
        let is_former = !restores.is_certain && kept.is_ok();
        match (&fitting[..], is_former) {
            ([], _) => {
                lock(last).kept = Some(kept?);
                let is_spared = !restores.snapshots.is_empty();
                Ok(if is_spared { Origin::NotRestored } else { Origin::Former })
            }
            // This may be a coincidence, so it says nothing about lost effects.
            (_, true) => Ok(Origin::Either),
            (fitting, false) => {
                if let [only] = fitting {
                    only.check(found.to_vec())?;
                }
                let is_heard = restores.is_certain;
                Ok(if is_heard { Origin::Restored } else { Origin::RestoredUnconfirmed })
            }
        }
    }

    /// Marks the last generation as ended: its writer is about to lose the volume.
    fn end_last(&self) {
        if let Some(last) = lock(&self.generations).last() {
            lock(last).is_over = true;
        }
    }

    /// Another program is about to open the volume to maintain it.
    pub(crate) fn maintaining(&self) {
        self.end_last();
        self.maintained.fetch_add(1, Ordering::Relaxed);
    }

    /// A restore is about to start.
    pub(crate) fn restoring(&self, snapshot: &Snapshot) {
        self.end_last();
        lock(&self.restores).snapshots.push(snapshot.clone());
        let after = lock(&self.generations).len() - 1;
        lock(&self.attempts).push(Attempt { after, at: Instant::now(), to: snapshot.clone() });
    }

    /// The restore succeeded.
    pub(crate) fn restored(&self) {
        let mut restores = lock(&self.restores);
        let former = restores.snapshots.len().saturating_sub(1);
        restores.snapshots.drain(..former);
        restores.is_certain = true;
    }

    /// The restore has failed for good.
    pub(crate) fn not_restored(&self) {
        lock(&self.restores).snapshots.pop();
    }

    /// The volume is about to be deleted, or is gone.
    pub(crate) fn deleting(&self) {
        self.end_last();
        lock(&self.deletion).is_deleting = true;
    }

    /// The volume was certainly not deleted.
    pub(crate) fn not_deleted(&self) {
        lock(&self.deletion).is_deleting = false;
    }

    /// The deletion was abandoned and may take effect within this time.
    pub(crate) fn deletion_may_arrive(&self, time: Duration) {
        *lock(&self.deletion) =
            Deletion { is_deleting: false, may_arrive_until: Some(Instant::now() + time) };
    }

    /// Whether the volume may be deleted at any moment.
    pub(crate) fn may_vanish(&self) -> bool {
        let deletion = lock(&self.deletion);
        deletion.is_deleting
            || deletion.may_arrive_until.is_some_and(|until| Instant::now() < until)
    }

    /// Whether the volume may have been deleted.
    pub(crate) fn may_be_gone(&self) -> bool {
        let deletion = lock(&self.deletion);
        deletion.is_deleting || deletion.may_arrive_until.is_some()
    }

    /// A new volume replaces the deleted one. Values are not reused, so that old data would be
    /// noticed.
    pub(crate) fn start_over(&self) {
        self.end_last();
        let base = vec![0; index(self.sectors)];
        *lock(&self.generations) = vec![Generation::new(0, base, Arc::clone(&self.next_value))];
        *lock(&self.restores) = Restores::default();
        lock(&self.attempts).clear();
        lock(&self.snapshots).clear();
        let mut deletion = lock(&self.deletion);
        deletion.is_deleting = false;
        // An abandoned command may also delete the new volume.
        deletion.may_arrive_until.take_if(|until| *until <= Instant::now());
    }

    /// The history of a clone with this content.
    pub(crate) fn of_clone(found: Vec<u64>) -> Self {
        let history = Self::new(found.len() as u64);
        // A clone starts with much larger values, which no other volume uses.
        *lock(&history.next_value) = 1 << 30;
        let origin = Generation::new(0, found, Arc::clone(&history.next_value));
        *lock(&history.generations) = vec![origin];
        history
    }

    /// Uses a clock that is shared with other volumes.
    pub(crate) fn timed_by(mut self, clock: &Clock) -> Self {
        self.clock = Arc::clone(clock);
        self
    }

    pub(crate) fn last(&self) -> Option<Arc<Mutex<Generation>>> {
        lock(&self.generations).last().cloned()
    }

    /// Adds a snapshot, unless its volume was deleted.
    pub(crate) fn taken(&self, snapshot: Snapshot) {
        if lock(&self.generations).iter().any(|generation| snapshot.is_of(generation)) {
            lock(&self.snapshots).push(snapshot);
        }
    }

    /// Whether the snapshot must exist.
    pub(crate) fn has(&self, snapshot: &Snapshot) -> bool {
        let is_known = lock(&self.snapshots).iter().any(|known| known.name == snapshot.name);
        is_known && !self.may_be_gone()
    }

    pub(crate) fn snapshots(&self) -> MutexGuard<'_, Vec<Snapshot>> {
        lock(&self.snapshots)
    }

    /// The number of all effects and of those that were lost legally.
    pub(crate) fn totals(&self) -> (u64, u64) {
        let generations = lock(&self.generations);
        let (mut all, mut lost) = (0, 0);
        for generation in generations.iter() {
            let generation = lock(generation);
            all += generation.effects.len() as u64;
            lost += generation.kept.map_or(0, |kept| (generation.effects.len() - kept) as u64);
        }
        (all, lost)
    }
}

impl Generation {
    fn new(number: u64, base: Vec<u64>, next_value: Arc<Mutex<u64>>) -> Arc<Mutex<Self>> {
        let now = base.clone();
        Arc::new(Mutex::new(Self {
            number,
            base,
            effects: Vec::new(),
            accepted: 0,
            accepted_at: Vec::new(),
            now,
            flushed: 0,
            flushes: Vec::new(),
            began: Instant::now(),
            kept: None,
            is_over: false,
            origin: Origin::Former,
            epoch: None,
            client: None,
            clock: Clock::default(),
            next_value,
        }))
    }

    pub(crate) fn origin(&self) -> Origin {
        self.origin
    }

    /// A value that is not written by any other request.
    pub(crate) fn fresh_value(&self) -> u64 {
        let mut next = lock(&self.next_value);
        *next += 1;
        *next
    }

    /// Records a request that fills sectors `first..end`, before it is sent.
    pub(crate) fn issue(&mut self, first: u64, end: u64, value: u64) -> Span {
        let start = self.effects.len();
        let issued = self.clock.fetch_add(1, Ordering::Relaxed);
        let (mut at, issued_at) = (first, Instant::now());
        while at < end {
            let next = (at / PAGE_SECTORS * PAGE_SECTORS + PAGE_SECTORS).min(end);
            self.effects.push(Effect {
                first: at,
                end: next,
                value,
                issued,
                issued_at,
                is_void: false,
            });
            at = next;
        }
        Span { first: start, end: self.effects.len() }
    }

    /// The request and all before it were accepted.
    pub(crate) fn accept(&mut self, span: Span) {
        if self.client.as_ref().is_some_and(|client| client.is_dead()) {
            return;
        }
        let now = self.clock.fetch_add(1, Ordering::Relaxed);
        while self.accepted < span.end {
            self.accepted_at.push(now);
            let effect = self.effects[self.accepted];
            apply(&mut self.now, &effect);
            self.accepted += 1;
        }
    }

    /// The request was refused.
    pub(crate) fn refuse(&mut self, span: Span) {
        for effect in &mut self.effects[span.first..span.end] {
            effect.is_void = true;
        }
    }

    /// Whether another writer has opened the volume since: then any error is allowed.
    pub(crate) fn is_deposed(&self) -> bool {
        self.is_over
    }

    /// Number of effects that a flush started now must make durable.
    pub(crate) fn accepted(&self) -> usize {
        self.accepted
    }

    /// The first `count` effects were acknowledged as durable. Fails if a later generation has not
    /// found them.
    pub(crate) fn flushed(&mut self, count: usize) -> Result<(), String> {
        self.flushed = self.flushed.max(count);
        self.flushes.push((Instant::now(), self.flushed));
        match self.kept {
            Some(kept) if kept < count => Err(format!(
                "generation {} was told that {count} effects are durable, but the next one found only {kept}",
                self.number
            )),
            _ => Ok(()),
        }
    }

    /// An operator has given up the flushed writes. What is left must still be a prefix.
    pub(crate) fn give_up_flushes(&mut self) {
        self.flushed = 0;
        self.flushes.clear();
    }

    /// Starts a read of sectors `first..end`.
    pub(crate) fn begin_read(&self, first: u64, end: u64) -> Reading {
        let expected = self.now[index(first)..index(end)].to_vec();
        Reading { first, expected, accepted: self.accepted }
    }

    /// Checks the result of a read against the content at its start and the writes since.
    pub(crate) fn end_read(&self, reading: &Reading, found: &[u64]) -> Result<(), String> {
        let meanwhile = &self.effects[reading.accepted..];
        for (at, (&found, &expected)) in found.iter().zip(&reading.expected).enumerate() {
            let sector = reading.first + at as u64;
            let is_new = |effect: &Effect| {
                (effect.first..effect.end).contains(&sector) && effect.value == found
            };
            if found != expected && !meanwhile.iter().any(is_new) {
                return Err(format!(
                    "generation {}: sector {sector} reads as value {found} instead of {expected}",
                    self.number
                ));
            }
        }
        Ok(())
    }

    /// Whether the volume was this content after one of these numbers of effects, or at the end of
    /// the range.
    fn had(&self, counts: Range<usize>, found: &[u64]) -> bool {
        let mut state = self.base.clone();
        self.effects[..counts.start].iter().for_each(|effect| apply(&mut state, effect));
        if state == found {
            return true;
        }
        self.effects[counts].iter().any(|effect| {
            apply(&mut state, effect);
            state == found
        })
    }

    /// The smallest and the largest number of effects, within the range or at its end, after which
    /// the volume was this content.
    fn counts(&self, counts: Range<usize>, found: &[u64]) -> Option<(usize, usize)> {
        let mut state = self.base.clone();
        self.effects[..counts.start].iter().for_each(|effect| apply(&mut state, effect));
        let mut fitting = (state == found).then_some((counts.start, counts.start));
        for count in counts {
            apply(&mut state, &self.effects[count]);
            if state == found {
                fitting = Some((fitting.map_or(count + 1, |(least, _)| least), count + 1));
            }
        }
        fitting
    }

    /// Number of effects that were acknowledged before this time.
    fn accepted_before(&self, time: u64) -> usize {
        self.accepted_at.partition_point(|at| *at < time)
    }

    /// The length of the prefix that explains this content.
    fn prefix_of(&self, found: &[u64]) -> Result<usize, String> {
        let mut state = self.base.clone();
        for effect in &self.effects[..self.flushed] {
            apply(&mut state, effect);
        }
        let differs = |state: &[u64], sector: usize| state[sector] != found[sector];
        let mut wrong = (0..state.len()).filter(|&sector| differs(&state, sector)).count();
        let mut kept = (wrong == 0).then_some(self.flushed);
        let mut least = (wrong, self.flushed, first_wrong(&state, found));
        for (count, &effect) in self.effects.iter().enumerate().skip(self.flushed) {
            let sectors = index(effect.first)..index(effect.end);
            wrong -= sectors.clone().filter(|&sector| differs(&state, sector)).count();
            apply(&mut state, &effect);
            wrong += sectors.filter(|&sector| differs(&state, sector)).count();
            if wrong == 0 {
                kept = Some(count + 1);
            }
            if wrong < least.0 {
                least = (wrong, count + 1, first_wrong(&state, found));
            }
        }
        let (wrong, count, (sector, is, was)) = least;
        kept.ok_or_else(|| {
            format!(
                "no prefix of generation {} explains the volume: {} of its {} effects were flushed; \
                 closest are the first {count} with {wrong} sectors wrong, sector {sector} holds \
                 value {is} instead of {was}",
                self.number,
                self.flushed,
                self.effects.len(),
            )
        })
    }
}

fn apply(state: &mut [u64], effect: &Effect) {
    if !effect.is_void {
        state[index(effect.first)..index(effect.end)].fill(effect.value);
    }
}

fn first_wrong(state: &[u64], found: &[u64]) -> (usize, u64, u64) {
    let at = (0..state.len()).find(|&sector| state[sector] != found[sector]).unwrap_or(0);
    (at, found[at], state[at])
}

fn index(sector: u64) -> usize {
    usize::try_from(sector).unwrap_or(usize::MAX)
}

/// The content of sectors `first..end` with this value.
pub(crate) fn content(first: u64, end: u64, value: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(usize::try_from((end - first) * SECTOR).unwrap_or(0));
    let words = (first..end).flat_map(|sector| words(word(sector, value)));
    words.for_each(|word| bytes.extend_from_slice(&word.to_le_bytes()));
    bytes
}

/// The sector that begins with this word. Depending on its value, none, a third, two thirds or all of the rest is noise, so
/// that writes compress more or less.
fn words(first: u64) -> impl Iterator<Item = u64> {
    const COUNT: u64 = SECTOR / 8;
    let noisy = (first >> INDEX_BITS) % 4 * (COUNT / 3);
    (0..COUNT).map(move |at| match (1..=noisy).contains(&at) {
        true => (first << 6 | at).wrapping_mul(NOISE).rotate_left(29).wrapping_mul(NOISE),
        false => first,
    })
}

fn word(sector: u64, value: u64) -> u64 {
    if value == 0 { 0 } else { (value << INDEX_BITS) | sector }
}

/// The values of the sectors from `first` on. Fails if a sector is torn or has the data of another.
pub(crate) fn values(first: u64, bytes: &[u8]) -> Result<Vec<u64>, String> {
    let sectors = bytes.chunks(usize::try_from(SECTOR).unwrap_or(1)).zip(first..);
    sectors
        .map(|(bytes, sector)| {
            let start: [u8; 8] = bytes[..8].try_into().unwrap_or_default();
            let found = u64::from_le_bytes(start);
            if !bytes.as_chunks().0.iter().copied().eq(words(found).map(u64::to_le_bytes)) {
                return Err(format!("sector {sector} is torn"));
            }
            let value = found >> INDEX_BITS;
            if found != word(sector, value) {
                let other = found & ((1 << INDEX_BITS) - 1);
                return Err(format!("sector {sector} has the data of sector {other}"));
            }
            Ok(value)
        })
        .collect()
}

#[cfg(test)]
mod tests;
