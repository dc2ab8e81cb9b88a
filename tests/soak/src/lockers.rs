//! Clients that open sessions, take locks, write under their epochs, and sometimes die or pause.
//!
//! The service may end a session when its TTL has passed since the client sent its last successful
//! keep-alive, but not earlier. An earlier end is recorded as a violation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use torus_blockstore::{Epoch, VolumeId};
use torus_metadata::{
    Answer, Applied, Client, Command, Error, MetadataService, Outcome, Query, Refusal, SessionId,
};
use torus_tests::Random;
use torus_tests::linear::{Input, LockState, Operation, Output};

use super::clients::{Shared, execute, query_recorded};
use super::record::Object;
use super::watchers::Expected;

const TTL_MS: std::ops::Range<u64> = 1_500..4_000;
const HOLD_MS: std::ops::Range<u64> = 5..600;
const DEADLINE: Duration = Duration::from_secs(4);
/// Keep-alives per TTL.
const KEEP_ALIVES_PER_TTL: u32 = 4;

pub(super) struct Locker {
    shared: Arc<Shared>,
    number: u64,
    random: Random,
    client: Client,
    sessions: u64,
    written: u64,
}

/// An open session and the task that keeps it alive.
struct Session {
    /// Unique among all lockers. It is sent as the name of the owner.
    name: u64,
    id: SessionId,
    /// The service may end the session after this time, in ns.
    safe_until: Arc<AtomicU64>,
    alive: CancellationToken,
    /// The locks that the session was used for.
    used: BTreeSet<Object>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.alive.cancel();
    }
}

impl Locker {
    pub(super) fn new(shared: Arc<Shared>, number: u64, seed: u64) -> Self {
        let index = usize::try_from(number).unwrap_or(0) % shared.addresses.len();
        let client = Client::new([shared.addresses[index].clone()]).with_deadline(DEADLINE);
        Self { shared, number, random: Random(seed), client, sessions: 0, written: 0 }
    }

    pub(super) async fn run(mut self) {
        while !self.shared.stop.is_cancelled() {
            let Some(mut session) = self.open().await else {
                self.pause().await;
                continue;
            };
            // A session is used for a while. Then its client closes it or abandons it.
            for _ in 0..self.random.within(1..12) {
                if self.shared.stop.is_cancelled() || !self.use_session(&mut session).await {
                    break;
                }
            }
            if self.random.within(0..3) == 0 {
                self.close(&session).await;
            }
            session.alive.cancel();
            let from = session.safe_until.load(Ordering::SeqCst);
            for object in &session.used {
                self.shared.record.may_end(*object, session.name, from);
            }
        }
    }

    async fn open(&mut self) -> Option<Session> {
        self.sessions += 1;
        let name = (self.number + 1) << 32 | self.sessions;
        let ttl_ms = self.random.within(TTL_MS);
        let sent = self.shared.record.now();
        let ttl_ms = u32::try_from(ttl_ms).unwrap_or(u32::MAX);
        let command = Command::OpenSession { owner: owner(name), ttl_ms, origin: None };
        let id = match self.client.execute(command).await {
            Ok(Applied { outcome: Outcome::Session(id), .. }) => id,
            Err(Error::Unavailable { .. } | Error::NotInitialised { .. }) => return None,
            other => {
                self.shared.record.violation(format!("no session, but {other:?}"));
                return None;
            }
        };
        let ttl = Duration::from_millis(u64::from(ttl_ms));
        let safe_until = Arc::new(AtomicU64::new(sent + nanos(ttl)));
        let alive = self.shared.stop.child_token();
        let keeper = keep(
            Arc::clone(&self.shared),
            self.client.with_deadline(ttl),
            id,
            ttl,
            Arc::clone(&safe_until),
            alive.clone(),
        );
        tokio::spawn(keeper);
        Some(Session { name, id, safe_until, alive, used: BTreeSet::new() })
    }

    /// Tries to take the lock and uses it; `false` if the session has ended.
    async fn use_session(&mut self, session: &mut Session) -> bool {
        let (number, period) = self.shared.now();
        let (object, volume) = (Object::Lock(number), period.lock);
        session.used.insert(object);
        match self.lock(object, volume, session).await {
            Some(Output::Granted { epoch }) => self.hold(object, volume, epoch).await,
            Some(Output::NoSession) => return false,
            _ => {
                self.read(object, volume).await;
                self.pause().await;
            }
        }
        true
    }

    async fn lock(
        &mut self,
        object: Object,
        volume: VolumeId,
        session: &Session,
    ) -> Option<Output> {
        let input = Input::Lock { session: session.name };
        let command =
            Command::LockVolume { volume, session: session.id, writer: None, former: None };
        let output = self.execute(object, input, command, |outcome| match outcome {
            Ok(Outcome::Epoch(Epoch(epoch))) => {
                Some((Output::Granted { epoch }, Some(Expected::Locked { volume, epoch })))
            }
            Err(Refusal::InUse { owner, .. }) => {
                Some((Output::HeldBy { session: session_of(&owner)? }, None))
            }
            Err(Refusal::NoSuchSession) => Some((Output::NoSession, None)),
            _ => None,
        });
        let output = output.await;
        if output == Some(Output::NoSession) {
            ended(&self.shared, session.id, &session.safe_until);
        }
        output
    }

    /// Writes under the epoch, and sometimes frees the lock. A late write may find a newer epoch.
    async fn hold(&mut self, object: Object, volume: VolumeId, epoch: u64) {
        for _ in 0..self.random.within(0..4) {
            self.write(object, volume, epoch).await;
            let hold = Duration::from_millis(self.random.within(HOLD_MS));
            self.shared.pause(hold).await;
        }
        if self.random.within(0..4) > 0 {
            self.unlock(object, volume, epoch).await;
        }
        if self.random.within(0..3) == 0 {
            self.pause().await;
            self.write(object, volume, epoch).await;
        }
    }

    async fn write(&mut self, object: Object, volume: VolumeId, epoch: u64) {
        self.written += 1;
        let size = (self.number + 1) << 32 | self.written;
        let input = Input::WriteUnder { epoch, value: size };
        let epoch = Some(Epoch(epoch));
        let command = Command::ResizeVolume { volume, epoch, size, request: None };
        let expected = Expected::Size { volume, size };
        self.execute(object, input, command, |outcome| under_epoch(outcome, Some(expected))).await;
    }

    async fn unlock(&mut self, object: Object, volume: VolumeId, epoch: u64) {
        let input = Input::Unlock { epoch };
        let command = Command::UnlockVolume { volume, epoch: Epoch(epoch), swept_snapshots: None };
        self.execute(object, input, command, |outcome| under_epoch(outcome, None)).await;
    }

    /// Closes the session, which frees all its locks.
    async fn close(&mut self, session: &Session) {
        // Without this, a keep-alive answered after the close would count as an end by the service.
        session.alive.cancel();
        let record = &self.shared.record;
        record.kept().closed.insert(session.id.0);
        let call = record.now();
        let answer = match self.client.execute(Command::CloseSession(session.id)).await {
            Ok(_) => Some((record.now(), Output::Done)),
            Err(Error::Refused(Refusal::NoSuchSession)) => {
                ended(&self.shared, session.id, &session.safe_until);
                Some((record.now(), Output::Done))
            }
            Err(Error::Unavailable { .. } | Error::NotInitialised { .. }) => None,
            Err(error) => return record.violation(format!("a session was not closed: {error}")),
        };
        for object in &session.used {
            let (client, input) = (self.number, Input::End { session: session.name });
            record.add(*object, Operation { client, call, input, answer: answer.clone() });
        }
    }

    async fn read(&mut self, object: Object, volume: VolumeId) {
        let query = Query::VolumeById(volume);
        query_recorded(&self.shared.record, &self.client, self.number, object, query, |answer| {
            match answer {
                Answer::Volume { volume: Some(volume), .. } => {
                    let holder = match &volume.lock {
                        Some(lock) => Some(session_of(&lock.owner)?),
                        None => None,
                    };
                    let (epoch, value) = (volume.epoch.0, volume.size);
                    Some(Output::Lock(LockState { epoch, holder, value }))
                }
                _ => None,
            }
        })
        .await;
    }

    async fn execute(
        &self,
        object: Object,
        input: Input,
        command: Command,
        read: impl FnOnce(Result<Outcome, Refusal>) -> Option<(Output, Option<Expected>)>,
    ) -> Option<Output> {
        let (record, client) = (&self.shared.record, &self.client);
        execute(record, client, self.number, object, input, command, read).await
    }

    async fn pause(&mut self) {
        let time = Duration::from_millis(self.random.within(HOLD_MS));
        self.shared.pause(time).await;
    }
}

fn under_epoch(
    outcome: Result<Outcome, Refusal>,
    expected: Option<Expected>,
) -> Option<(Output, Option<Expected>)> {
    match outcome {
        Ok(Outcome::Done) => Some((Output::Done, expected)),
        Err(Refusal::StaleEpoch { current, .. }) => {
            Some((Output::Stale { current: current.0 }, None))
        }
        _ => None,
    }
}

/// Keeps a session alive until its client abandons it.
async fn keep(
    shared: Arc<Shared>,
    client: Client,
    id: SessionId,
    ttl: Duration,
    safe_until: Arc<AtomicU64>,
    alive: CancellationToken,
) {
    loop {
        let pause = tokio::time::sleep(ttl / KEEP_ALIVES_PER_TTL);
        if alive.run_until_cancelled(pause).await.is_none() {
            return;
        }
        let sent = shared.record.now();
        match alive.run_until_cancelled(client.keep_alive(id)).await {
            Some(Ok(())) => {
                safe_until.fetch_max(sent + nanos(ttl), Ordering::SeqCst);
            }
            Some(Err(Error::Refused(Refusal::NoSuchSession))) => {
                return ended(&shared, id, &safe_until);
            }
            Some(Err(Error::Unavailable { .. } | Error::NotInitialised { .. })) => {}
            Some(Err(error)) => return shared.record.violation(format!("a keep-alive: {error}")),
            None => return,
        }
    }
}

/// The service has ended a session. Records a violation if that was too early.
fn ended(shared: &Shared, id: SessionId, safe_until: &AtomicU64) {
    let (now, safe_until) = (shared.record.now(), safe_until.load(Ordering::SeqCst));
    if now < safe_until {
        let early = Duration::from_nanos(safe_until - now);
        shared.record.violation(format!("session {id} was ended at least {early:?} too early"));
    }
}

fn owner(session: u64) -> String {
    format!("session-{session}")
}

fn session_of(owner: &str) -> Option<u64> {
    owner.strip_prefix("session-")?.parse().ok()
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
