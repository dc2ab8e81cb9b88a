//! State that all hosts of a run share, and checks across hosts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use torus_blockstore::{Epoch, VolumeId};
use torus_metadata::{Member, Revision, SessionId};
use torus_simulation::{Chance, Trace};

use crate::disk::Disk;
use crate::entropy;
use crate::history::History;
use crate::mutation::Mutation;
use crate::swarm::Swarm;
use crate::upgrade::Upgrade;

pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) swarm: Swarm,
    pub(crate) upgrade: Upgrade,
    pub(crate) mutation: Option<Mutation>,
    pub(crate) trace: Trace,
    pub(crate) history: History,
    pub(crate) disks: Vec<Arc<Disk>>,
    members: Mutex<BTreeMap<usize, Weak<Member>>>,
    /// Failed members, whose process must be restarted.
    failed: Mutex<Vec<usize>>,
    /// Members that are to lose data.
    losses: Mutex<Vec<(usize, Loss)>>,
    /// Members that have saved a vote since the nemesis last checked.
    voted: Mutex<Vec<usize>>,
    /// The events of each revision, as first reported.
    revisions: Mutex<BTreeMap<Revision, String>>,
    /// The newest revision that each member has applied.
    pub(crate) applied: Vec<AtomicU64>,
    grants: Mutex<BTreeMap<(VolumeId, Epoch), String>>,
    /// The last proof that each session was open.
    contacts: Mutex<BTreeMap<SessionId, LastContact>>,
    formed: AtomicBool,
    faults_over: AtomicBool,
    verified: AtomicBool,
    survived: AtomicBool,
    rolled_back: AtomicBool,
    /// Whether the checks after the rollback are done.
    pub(crate) is_finished: AtomicBool,
    /// Number of clients that have finished.
    pub(crate) idle: AtomicUsize,
    processes: AtomicUsize,
}

#[derive(Clone, Copy)]
struct LastContact {
    number: u64,
    at: Duration,
    ttl: Duration,
}

impl World {
    pub(crate) fn new(seed: u64, mutation: Option<Mutation>, is_verbose: bool) -> Arc<Self> {
        let swarm = Swarm::draw(seed);
        Arc::new_cyclic(|world| Self {
            seed,
            disks: (0..swarm.members)
                .map(|member| Arc::new(Disk::new(world.clone(), seed, member)))
                .collect(),
            applied: (0..swarm.members).map(|_| AtomicU64::new(0)).collect(),
            upgrade: Upgrade::new(seed, &swarm),
            swarm,
            mutation,
            trace: Trace::new(entropy::now, is_verbose),
            history: History::default(),
            members: Mutex::default(),
            failed: Mutex::default(),
            losses: Mutex::default(),
            voted: Mutex::default(),
            revisions: Mutex::default(),
            grants: Mutex::default(),
            contacts: Mutex::default(),
            formed: AtomicBool::new(false),
            faults_over: AtomicBool::new(false),
            verified: AtomicBool::new(false),
            survived: AtomicBool::new(false),
            rolled_back: AtomicBool::new(false),
            is_finished: AtomicBool::new(false),
            idle: AtomicUsize::new(0),
            processes: AtomicUsize::new(0),
        })
    }

    /// A random number generator for a new process.
    pub(crate) fn rng(&self, name: &str) -> Chance {
        let number = self.processes.fetch_add(1, Ordering::Relaxed);
        Chance::new(self.seed, &format!("{name} {number}"))
    }

    /// Whether the group is complete and the volumes are created.
    pub(crate) fn is_formed(&self) -> bool {
        self.formed.load(Ordering::Relaxed)
    }

    pub(crate) fn set_formed(&self) {
        self.formed.store(true, Ordering::Relaxed);
    }

    /// Whether no more faults are injected.
    pub(crate) fn faults_are_over(&self) -> bool {
        self.faults_over.load(Ordering::Relaxed)
    }

    pub(crate) fn end_faults(&self) {
        self.faults_over.store(true, Ordering::Relaxed);
    }

    /// Whether the final reads are done.
    pub(crate) fn is_verified(&self) -> bool {
        self.verified.load(Ordering::Relaxed)
    }

    pub(crate) fn set_verified(&self) {
        self.verified.store(true, Ordering::Relaxed);
    }

    /// Whether the single fault at the end is over.
    pub(crate) fn has_survived(&self) -> bool {
        self.survived.load(Ordering::Relaxed)
    }

    pub(crate) fn set_survived(&self) {
        self.survived.store(true, Ordering::Relaxed);
    }

    /// Whether all hosts were restored from backups.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.rolled_back.load(Ordering::Relaxed)
    }

    pub(crate) fn set_rolled_back(&self) {
        self.rolled_back.store(true, Ordering::Relaxed);
    }

    pub(crate) fn set_member(&self, number: usize, member: &Arc<Member>) {
        lock(&self.members).insert(number, Arc::downgrade(member));
    }

    pub(crate) fn member(&self, number: usize) -> Option<Arc<Member>> {
        lock(&self.members).get(&number)?.upgrade()
    }

    pub(crate) fn member_failed(&self, member: usize) {
        lock(&self.failed).push(member);
    }

    pub(crate) fn take_failed(&self) -> Vec<usize> {
        std::mem::take(&mut *lock(&self.failed))
    }

    /// Stops a member, takes data from it, and starts it again later.
    pub(crate) fn lose(&self, member: usize, loss: Loss) {
        lock(&self.losses).push((member, loss));
    }

    pub(crate) fn take_losses(&self) -> Vec<(usize, Loss)> {
        std::mem::take(&mut *lock(&self.losses))
    }

    pub(crate) fn vote_was_saved(&self, member: usize) {
        lock(&self.voted).push(member);
    }

    pub(crate) fn take_voted(&self) -> Vec<usize> {
        std::mem::take(&mut *lock(&self.voted))
    }

    /// Records the events of a revision. All hosts must receive the same ones.
    pub(crate) fn record_events(&self, who: &str, revision: Revision, events: String) {
        if self.is_rolled_back() {
            return;
        }
        let mut revisions = lock(&self.revisions);
        match revisions.get(&revision) {
            Some(known) if *known != events => {
                let text = format!("{who} received {events} at {revision:?}, others {known}");
                drop(revisions);
                self.trace.violation(&text);
            }
            Some(_) => {}
            None => {
                revisions.insert(revision, events);
            }
        }
    }

    /// The first known revision after `from` and up to `to`.
    pub(crate) fn first_between(&self, from: Revision, to: Revision) -> Option<Revision> {
        let revisions = lock(&self.revisions);
        let from = Revision(from.0 + 1);
        if from > to { None } else { revisions.range(from..=to).next().map(|(found, _)| *found) }
    }

    /// Records a lock. Its epoch must not be granted twice.
    pub(crate) fn record_lock(&self, volume: VolumeId, epoch: Epoch, to: &str) {
        self.trace.sometimes("a lock was granted");
        let before = lock(&self.grants).insert((volume, epoch), to.to_owned());
        if let Some(before) = before {
            let text = format!("epoch {} of a volume was granted to {before} and {to}", epoch.0);
            self.trace.violation(&text);
        }
    }

    /// Records that the session was open at the event `number`.
    pub(crate) fn record_contact(
        &self,
        session: SessionId,
        number: u64,
        at: Duration,
        ttl: Duration,
    ) {
        lock(&self.contacts).insert(session, LastContact { number, at, ttl });
    }

    /// Checks a session that has expired: it must not have expired too early.
    pub(crate) fn session_expired(&self, session: SessionId) {
        self.trace.sometimes("a session expired");
        let Some(contact) = lock(&self.contacts).get(&session).copied() else { return };
        // The clocks of the hosts differ by less than a step.
        let early = self.trace.now() + crate::run::STEP * 2 < contact.at + contact.ttl;
        if early {
            self.trace
                .violation(format!("{session} expired before its timeout, {:?}", contact.ttl));
        }
    }

    pub(crate) fn last_contacts(&self) -> BTreeMap<SessionId, u64> {
        lock(&self.contacts).iter().map(|(session, contact)| (*session, contact.number)).collect()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What a member loses.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Loss {
    Folder,
    PartOfLog,
}
