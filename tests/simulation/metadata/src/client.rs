//! The workload: clients lock volumes, execute commands that need the lock, sometimes with old
//! epochs, and replace the ring.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio_util::task::AbortOnDropHandle;
use torus_blockstore::{Epoch, VolumeId};
use torus_metadata::{
    Answer, Applied, Client, Command, Error, MetadataService, Outcome, Query, Refusal, Ring,
    RingKind, RingVersion, SessionId,
};
use torus_simulation::Chance;
use torus_tests::linear::{Input, LockState, Output, SKIP};

use crate::member::{address, addresses};
use crate::network::dial;
use crate::world::World;

/// A client that records the history of its calls.
pub(crate) struct Caller {
    world: Arc<World>,
    name: String,
    rng: Chance,
    client: Client,
}

/// A session and the task that keeps it alive.
struct OpenSession {
    id: SessionId,
    has_ended: Arc<AtomicBool>,
    _keeping: AbortOnDropHandle<()>,
}

/// Runs until no more faults are injected.
pub(crate) async fn run(world: Arc<World>, number: usize) -> Result<(), Box<dyn StdError>> {
    while !world.is_formed() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let caller = Caller::new(&world, &format!("c{number}"));
    let mut session: Option<OpenSession> = None;
    let mut epochs: BTreeMap<VolumeId, Epoch> = BTreeMap::new();
    let volumes = world.history.volumes();
    while !world.faults_are_over() {
        tokio::time::sleep(caller.rng.millis(1..world.swarm.pause_ms)).await;
        if session.as_ref().is_none_or(|kept| kept.has_ended.load(Ordering::Relaxed)) {
            session = caller.open_session().await;
        }
        let Some(kept) = &session else { continue };
        let volume = *caller.rng.pick(&volumes);
        let epoch = epochs.get(&volume).copied();
        match (caller.rng.within(0..100), epoch) {
            (0..12, _) => caller.change_ring().await,
            (12..30, _) => {
                caller.read_volume(volume).await;
            }
            (30..33, _) => {
                caller.close(kept).await;
                session = None;
            }
            (33..60, Some(epoch)) => caller.reserve(volume, epoch).await,
            (60..70, Some(epoch)) => caller.relock(volume, kept.id, epoch).await,
            (70..80, Some(epoch)) => caller.unlock(volume, epoch).await,
            _ => {
                if let Some(epoch) = caller.lock(volume, kept.id).await {
                    epochs.insert(volume, epoch);
                }
            }
        }
    }
    if let Some(kept) = &session {
        caller.close(kept).await;
    }
    world.idle.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

impl Caller {
    pub(crate) fn new(world: &Arc<World>, name: &str) -> Self {
        let client = Client::over(dial(), addresses(world));
        let world = Arc::clone(world);
        Self { rng: world.rng(name), world, name: name.to_owned(), client }
    }

    fn note(&self, what: &str) -> u64 {
        self.world.trace.note_text(&format!("{}: {what}", self.name))
    }

    /// A client for a read. Half of the time it only knows one random member.
    fn random_client(&self) -> Client {
        if self.rng.percent(50) {
            return self.client.clone();
        }
        let member = self.rng.within(0..self.world.swarm.members as u64);
        Client::over(dial(), [address(usize::try_from(member).unwrap_or(0))])
            .with_deadline(Duration::from_secs(3))
    }

    async fn open_session(&self) -> Option<OpenSession> {
        let ttl_ms = *self.rng.pick(&[1500, 3000, 6000]);
        let number = self.note("opens a session");
        let at = self.world.trace.now();
        let open = Command::OpenSession { owner: self.name.clone(), ttl_ms, origin: None };
        let opened = self.client.execute(open).await;
        let Ok(Applied { outcome: Outcome::Session(id), .. }) = opened else { return None };
        self.note(&format!("has {id}"));
        let ttl = Duration::from_millis(ttl_ms.into());
        self.world.record_contact(id, number, at, ttl);
        let has_ended = Arc::new(AtomicBool::new(false));
        let keeping =
            keep(Arc::clone(&self.world), self.client.clone(), id, ttl, Arc::clone(&has_ended));
        Some(OpenSession { id, has_ended, _keeping: AbortOnDropHandle::new(tokio::spawn(keeping)) })
    }

    async fn lock(&self, volume: VolumeId, session: SessionId) -> Option<Epoch> {
        let output = self.call(volume, Input::Lock { session: session.0 }).await?;
        let Output::Granted { epoch } = output else { return None };
        self.world.record_lock(volume, Epoch(epoch), &self.name);
        Some(Epoch(epoch))
    }

    async fn relock(&self, volume: VolumeId, session: SessionId, epoch: Epoch) {
        self.call(volume, Input::Relock { session: session.0, epoch: epoch.0 }).await;
    }

    async fn unlock(&self, volume: VolumeId, epoch: Epoch) {
        self.call(volume, Input::Unlock { epoch: epoch.0 }).await;
    }

    async fn reserve(&self, volume: VolumeId, epoch: Epoch) {
        let count = self.rng.within(1..10);
        let output = self.call(volume, Input::AddUnder { epoch: epoch.0, count }).await;
        if let Some(Output::Stale { .. }) = output {
            self.world.trace.sometimes("a stale token was refused");
        }
    }

    /// Returns whether there was an answer.
    pub(crate) async fn read_volume(&self, volume: VolumeId) -> bool {
        self.call(volume, Input::Read).await.is_some()
    }

    /// Closes a session, which releases its locks on all volumes.
    async fn close(&self, kept: &OpenSession) {
        let begin = self.note(&format!("closes {}", kept.id));
        let (history, input) = (&self.world.history, Input::End { session: kept.id.0 });
        let volumes = history.volumes().into_iter();
        let calls: Vec<_> = volumes
            .map(|volume| (volume, history.begins(Some(volume), begin, input.clone())))
            .collect();
        // From here on, its end is expected.
        kept.has_ended.store(true, Ordering::Relaxed);
        let closed = self.client.execute(Command::CloseSession(kept.id)).await;
        if let Ok(_) | Err(Error::Refused(Refusal::NoSuchSession)) = closed {
            let end = self.note(&format!("has closed {}", kept.id));
            for (volume, call) in calls {
                history.ends(Some(volume), call, end, Output::Done);
            }
        }
    }

    /// Makes a call about a volume and records it.
    async fn call(&self, volume: VolumeId, input: Input) -> Option<Output> {
        let begin = self.note(&format!("calls {volume}: {input:?}"));
        let call = self.world.history.begins(Some(volume), begin, input.clone());
        match self.send(volume, &input).await {
            Ok(output) => {
                let end = self.note(&format!("result for {volume}: {output:?}"));
                self.world.history.ends(Some(volume), call, end, output.clone());
                Some(output)
            }
            Err(error) => {
                self.failed(&error);
                None
            }
        }
    }

    async fn send(&self, volume: VolumeId, input: &Input) -> Result<Output, Error> {
        let command = match *input {
            Input::Lock { session } => Command::LockVolume {
                volume,
                session: SessionId(session),
                writer: None,
                former: None,
            },
            Input::Relock { session, epoch } => {
                let (session, epoch) = (SessionId(session), Epoch(epoch));
                Command::RelockVolume { volume, session, epoch }
            }
            Input::Unlock { epoch } => {
                Command::UnlockVolume { volume, epoch: Epoch(epoch), swept_snapshots: None }
            }
            Input::AddUnder { epoch, count } => {
                Command::ReserveINodes { volume, epoch: Epoch(epoch), count }
            }
            Input::Read => {
                return match self.random_client().query(Query::VolumeById(volume)).await? {
                    Answer::Volume { volume: Some(found), .. } => Ok(Output::Lock(LockState {
                        epoch: found.epoch.0,
                        holder: found.lock.map(|lock| lock.session.0),
                        value: found.inode_index.0 % SKIP,
                    })),
                    _ => Err(Error::Protocol { what: "the volume" }),
                };
            }
            ref other => unreachable!("no client sends {other:?}"),
        };
        Ok(match self.client.execute(command).await {
            Ok(Applied { outcome: Outcome::Epoch(epoch), .. }) => {
                Output::Granted { epoch: epoch.0 }
            }
            Ok(Applied { outcome: Outcome::INode(first), .. }) => Output::First(first.0 % SKIP),
            Ok(_) => Output::Done,
            Err(Error::Refused(Refusal::InUse { .. })) => Output::InUse,
            Err(Error::Refused(Refusal::NoSuchSession)) => Output::NoSession,
            Err(Error::Refused(Refusal::StaleEpoch { current, .. })) => {
                Output::Stale { current: current.0 }
            }
            Err(error) => return Err(error),
        })
    }

    /// Reads the ring and replaces it.
    async fn change_ring(&self) {
        let Some(version) = self.read_ring().await else { return };
        if self.rng.percent(40) {
            return;
        }
        // Sometimes with a version that is not the next one.
        let version = version + *self.rng.pick(&[1, 1, 1, 2]);
        let weight = self.rng.within(1..9);
        let begin = self.note(&format!("sets ring {version} with {weight}"));
        let call = self.world.history.begins(None, begin, Input::Swap { version, weight });
        let ring = Ring {
            version: RingVersion(version),
            kind: RingKind::Ketama,
            replication: u32::try_from(weight).unwrap_or(1),
            members: Vec::new(),
            split: None,
        };
        let output = match self.client.execute(Command::SetRing(ring)).await {
            Ok(_) => Output::Done,
            Err(Error::Refused(Refusal::RingVersion { current, .. })) => {
                Output::RingIsAt(current.0)
            }
            Err(error) => return self.failed(&error),
        };
        let end = self.note(&format!("result for the ring: {output:?}"));
        self.world.history.ends(None, call, end, output);
    }

    /// Returns the version of the ring.
    pub(crate) async fn read_ring(&self) -> Option<u64> {
        let begin = self.note("reads the ring");
        let call = self.world.history.begins(None, begin, Input::Read);
        match self.random_client().query(Query::Ring(None)).await {
            Ok(Answer::Ring { ring: Some(ring), .. }) => {
                let (version, weight) = (ring.version.0, ring.replication.into());
                let end = self.note(&format!("finds ring {version} with {weight}"));
                self.world.history.ends(None, call, end, Output::Ring { version, weight });
                Some(version)
            }
            Ok(_) => {
                self.world.trace.violation("there is no ring");
                None
            }
            Err(error) => {
                self.failed(&error);
                None
            }
        }
    }

    /// Records a failed call. Only an unavailable service is allowed, or what explains it.
    fn failed(&self, error: &Error) {
        self.note("got no answer");
        self.world.trace.sometimes("a call was not answered");
        let is_expected = match error {
            Error::Unavailable { .. } => true,
            // No other member with room was there to take over.
            Error::NoSpace { .. } => self.world.swarm.faults.full_disk > 0,
            // The member has lost its data.
            Error::NotInitialised { .. } => self.world.swarm.replaces,
            _ => false,
        };
        if !is_expected {
            self.world.trace.violation(format!("{} got an unexpected error: {error}", self.name));
        }
    }
}

/// Keeps a session alive.
pub(crate) async fn keep(
    world: Arc<World>,
    client: Client,
    session: SessionId,
    ttl: Duration,
    has_ended: Arc<AtomicBool>,
) {
    loop {
        tokio::time::sleep(ttl / 3).await;
        let at = world.trace.now();
        let number = world.trace.note_text(&format!("{session} is kept alive"));
        match client.keep_alive(session).await {
            Ok(()) => world.record_contact(session, number, at, ttl),
            Err(Error::Refused(Refusal::NoSuchSession)) => {
                if !has_ended.swap(true, Ordering::Relaxed) {
                    world.trace.note_text(&format!("{session} has ended"));
                    world.session_expired(session);
                }
                return;
            }
            Err(_) => {}
        }
    }
}
