//! The simulated disk of a member's log. A crash loses unsynced writes, syncs take time, and some
//! fail.
//!
//! A crash leaves a prefix of the batches that includes all synced ones, as RocksDB guarantees for
//! its write-ahead log. Snapshot files are real: they are synced before they are used, and a
//! simulated crash never happens during a step of a task.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use torus_metadata::{Change, DiskLatency, Entries, Records, Storage};
use torus_simulation::Chance;

use crate::mutation::Mutation;
use crate::world::World;

/// Free bytes with which a member takes no commands, but takes part in the group.
pub(crate) const NEARLY_FULL: u64 = 48 << 20;

/// The behaviour of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskMode {
    Normal,
    /// Every sync takes about this many milliseconds.
    Slow(u64),
    /// No write completes before this time.
    StalledUntil(Duration),
}

/// The disk of one member. It survives restarts of the member.
pub(crate) struct Disk {
    member: usize,
    rng: Chance,
    world: Weak<World>,
    state: Mutex<State>,
}

struct State {
    live: Image,
    durable: Image,
    /// Unsynced batches, oldest first.
    pending: Vec<Vec<OwnedChange>>,
    /// How often it was opened. A handle with an older number belongs to a dead process.
    opened: u64,
    exists: bool,
    /// Whether it has lost synced batches, which opening it notices.
    is_damaged: bool,
    /// Whether a batch is being written.
    busy: bool,
    mode: DiskMode,
    fail_next: bool,
    free: u64,
    /// The votes that were written since the last crash, and how many of them were acknowledged.
    votes: Vec<Vec<u8>>,
    votes_answered: usize,
}

/// The content of a log.
#[derive(Clone, Default)]
pub(crate) struct Image {
    entries: BTreeMap<u64, Vec<u8>>,
    values: BTreeMap<String, Vec<u8>>,
}

impl State {
    fn new() -> Self {
        Self {
            live: Image::default(),
            durable: Image::default(),
            pending: Vec::new(),
            opened: 0,
            exists: false,
            is_damaged: false,
            busy: false,
            mode: DiskMode::Normal,
            fail_next: false,
            free: u64::MAX,
            votes: Vec::new(),
            votes_answered: 0,
        }
    }
}

/// A [`Change`] that owns its bytes.
#[derive(Clone)]
enum OwnedChange {
    PutEntry(u64, Vec<u8>),
    RemoveEntries(u64, u64),
    PutValue(String, Vec<u8>),
    RemoveValue(String),
}

impl From<&Change<'_>> for OwnedChange {
    fn from(change: &Change<'_>) -> Self {
        match *change {
            Change::PutEntry { index, value } => Self::PutEntry(index, value.to_vec()),
            Change::RemoveEntries { from, last } => Self::RemoveEntries(from, last),
            Change::PutValue { name, value } => Self::PutValue(name.to_owned(), value.to_vec()),
            Change::RemoveValue { name } => Self::RemoveValue(name.to_owned()),
        }
    }
}

impl Image {
    fn apply(&mut self, batch: &[OwnedChange]) {
        for change in batch {
            match change {
                OwnedChange::PutEntry(index, value) => {
                    self.entries.insert(*index, value.clone());
                }
                OwnedChange::RemoveEntries(from, last) => {
                    self.entries.retain(|index, _| !(from..=last).contains(&index));
                }
                OwnedChange::PutValue(name, value) => {
                    self.values.insert(name.clone(), value.clone());
                }
                OwnedChange::RemoveValue(name) => {
                    self.values.remove(name);
                }
            }
        }
    }
}

impl Disk {
    /// An empty disk.
    pub(crate) fn new(world: Weak<World>, seed: u64, member: usize) -> Self {
        let rng = Chance::new(seed, &format!("disk {member}"));
        Self { member, rng, world, state: Mutex::new(State::new()) }
    }

    /// Deletes all data of a stopped member.
    pub(crate) fn wipe(&self) {
        let mut state = self.state();
        let (opened, mode, free) = (state.opened + 1, state.mode, state.free);
        *state = State { opened, mode, free, ..State::new() };
    }

    /// Damages the log of a stopped member.
    pub(crate) fn damage(&self) {
        self.state().is_damaged = true;
    }

    /// A copy of what a power failure would leave.
    pub(crate) fn copy(&self) -> Image {
        self.state().durable.clone()
    }

    /// Replaces all data of a stopped member.
    pub(crate) fn restore(&self, image: Image) {
        let mut state = self.state();
        state.votes = image.values.get("vote").cloned().into_iter().collect();
        state.votes_answered = state.votes.len();
        state.is_damaged = false;
        state.live = image.clone();
        state.durable = image;
    }

    /// Simulates a power failure: unsynced writes may be lost.
    pub(crate) fn crash(&self) {
        let mut state = self.state();
        let kept = self.rng.within(0..state.pending.len() as u64 + 1);
        let kept = usize::try_from(kept).unwrap_or(0);
        let pending = std::mem::take(&mut state.pending);
        let lost = pending.len() - kept;
        if (lost > 0 || state.busy)
            && let Some(world) = self.world.upgrade()
        {
            world.trace.sometimes("a crash lost writes that were not synced");
        }
        for batch in &pending[..kept] {
            state.durable.apply(batch);
        }
        self.check_vote(&mut state);
        state.live = state.durable.clone();
        state.busy = false;
        state.fail_next = false;
        state.opened += 1;
    }

    /// Checks that no acknowledged vote was lost.
    fn check_vote(&self, state: &mut State) {
        let kept = state.durable.values.get("vote").cloned();
        let place = state.votes.iter().rposition(|vote| Some(vote) == kept.as_ref());
        let is_kept = place.map_or(0, |place| place + 1) >= state.votes_answered;
        if !is_kept && let Some(world) = self.world.upgrade() {
            world.trace.violation(format!("m{} has lost a vote that it had sent", self.member));
        }
        state.votes_answered = usize::from(kept.is_some());
        state.votes = kept.into_iter().collect();
    }

    pub(crate) fn set_mode(&self, mode: DiskMode) {
        self.state().mode = mode;
    }

    /// Sets the free space.
    pub(crate) fn set_free(&self, bytes: u64) {
        self.state().free = bytes;
    }

    /// Lets the next write fail.
    pub(crate) fn fail_next(&self) {
        self.state().fail_next = true;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, opened: u64, batch: &[Change<'_>], sync: bool) -> io::Result<()> {
        let Some(world) = self.world.upgrade() else { return Err(io::Error::other("no world")) };
        let mut state = self.state();
        if state.opened != opened {
            return Err(io::Error::other("the process of this handle has ended"));
        }
        let last = state.live.entries.last_key_value().map(|(index, _)| *index);
        let mut votes = false;
        let mut written = Vec::new();
        for change in batch {
            match change {
                Change::PutValue { name: "vote", value } => {
                    votes = true;
                    written.push(value.to_vec());
                }
                // The member removes entries that it never had, because it has installed a snapshot
                // that contains them.
                Change::RemoveEntries { last: end, .. } if last.is_none_or(|last| last < *end) => {
                    world.trace.sometimes("a snapshot was installed");
                }
                _ => {}
            }
        }
        if std::mem::take(&mut state.fail_next) {
            world.trace.note_text(&format!("m{}: a sync fails", self.member));
            world.trace.sometimes("a sync failed");
            return Err(io::Error::other("simulated disk error"));
        }
        let batch: Vec<OwnedChange> = batch.iter().map(OwnedChange::from).collect();
        state.live.apply(&batch);
        state.votes.append(&mut written);
        world.trace.note_text(&format!("m{}: writes {}, sync {sync}", self.member, batch.len()));
        state.pending.push(batch);
        if sync && !(votes && world.mutation == Some(Mutation::UnsyncedVote)) {
            for batch in std::mem::take(&mut state.pending) {
                state.durable.apply(&batch);
            }
        }
        if votes {
            world.vote_was_saved(self.member);
        }
        Ok(())
    }
}

/// A disk as the member sees it.
#[derive(Clone)]
pub(crate) struct SimStorage(pub(crate) Arc<Disk>);

impl fmt::Debug for SimStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the disk of m{}", self.0.member)
    }
}

type Opened<T> = Result<T, Box<dyn Error + Send + Sync>>;

impl SimStorage {
    fn check(&self) -> io::Result<()> {
        match self.0.state().is_damaged {
            true => Err(io::Error::new(io::ErrorKind::InvalidData, "simulated damage")),
            false => Ok(()),
        }
    }
}

impl Storage for SimStorage {
    fn open(&self, _: &Path) -> Opened<Box<dyn Records>> {
        self.check()?;
        let mut state = self.0.state();
        state.opened += 1;
        state.exists = true;
        let opened = state.opened;
        drop(state);
        Ok(Box::new(SimRecords { disk: Arc::clone(&self.0), opened }))
    }

    fn peek(&self, _: &Path) -> Opened<Option<Box<dyn Records>>> {
        self.check()?;
        let state = self.0.state();
        let (exists, opened) = (state.exists, state.opened);
        drop(state);
        let records = || SimRecords { disk: Arc::clone(&self.0), opened };
        Ok(exists.then(|| Box::new(records()) as Box<dyn Records>))
    }

    fn exists(&self, _: &Path) -> bool {
        self.0.state().exists
    }

    fn set_aside(&self, _: &Path, _: &Path) -> io::Result<()> {
        if let Some(world) = self.0.world.upgrade() {
            match self.check() {
                Ok(()) => world.trace.violation(format!("m{} gave up a sound log", self.0.member)),
                Err(_) => world.trace.sometimes("a damaged log was replaced"),
            }
        }
        self.0.wipe();
        Ok(())
    }

    fn free_space(&self, _: &Path) -> io::Result<u64> {
        Ok(self.0.state().free)
    }

    fn latency(&self) -> Option<Arc<dyn DiskLatency>> {
        Some(Arc::new(self.clone()))
    }
}

impl DiskLatency for SimStorage {
    fn before_write(&self, _: usize) -> BoxFuture<'static, ()> {
        let mut state = self.0.state();
        state.busy = true;
        let mut time = Duration::from_micros(self.0.rng.within(50..3000));
        match state.mode {
            DiskMode::Normal => {}
            DiskMode::Slow(milliseconds) => {
                time += self.0.rng.millis(milliseconds / 2..milliseconds * 2);
            }
            DiskMode::StalledUntil(end) => {
                let now = self.0.world.upgrade().map_or(end, |world| world.trace.now());
                time += end.saturating_sub(now);
            }
        }
        tokio::time::sleep(time).boxed()
    }

    fn after_write(&self) -> BoxFuture<'static, ()> {
        let mut state = self.0.state();
        state.busy = false;
        state.votes_answered = state.votes.len();
        drop(state);
        tokio::time::sleep(Duration::from_micros(self.0.rng.within(10..1000))).boxed()
    }
}

/// The open log.
struct SimRecords {
    disk: Arc<Disk>,
    opened: u64,
}

impl Records for SimRecords {
    fn value(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        Ok(self.disk.state().live.values.get(name).cloned())
    }

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.disk.state().live.values.keys().cloned().collect())
    }

    fn entries(&self, from: u64) -> io::Result<Entries<'_>> {
        let state = self.disk.state();
        let found: Vec<_> =
            state.live.entries.range(from..).map(|(i, v)| (*i, v.clone())).collect();
        Ok(Box::new(found.into_iter().map(Ok)))
    }

    fn last_entry(&self) -> io::Result<Option<(u64, Vec<u8>)>> {
        Ok(self.disk.state().live.entries.last_key_value().map(|(i, v)| (*i, v.clone())))
    }

    fn write(&self, batch: &[Change<'_>], sync: bool) -> io::Result<()> {
        self.disk.write(self.opened, batch, sync)
    }
}
