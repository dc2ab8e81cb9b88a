//! Sessions. Only the leader knows when one has expired.

use std::collections::BTreeSet;

use super::{Change, State, requests};
use crate::model::{
    Disconnect, Event, FeatureLevel, LostClient, Outcome, Refusal, Session, SessionId,
    SessionOrigin, Volume,
};

const OWNER_MAX: usize = 255;
const TTL_MIN_MS: u32 = 100;
const TTL_MAX_MS: u32 = 3_600_000;

impl State {
    /// The sessions whose end would release something. A client that has closed its volume leaves its session to expire.
    pub fn sessions_in_use(&self) -> BTreeSet<SessionId> {
        let of_peers = self.peers.values().filter_map(|peer| peer.presence.session());
        self.volumes.values().flat_map(Volume::sessions).copied().chain(of_peers).collect()
    }

    pub(super) fn open_session(
        &mut self,
        owner: String,
        ttl_ms: u32,
        origin: Option<SessionOrigin>,
    ) -> Result<Change, Refusal> {
        if owner.is_empty() || owner.len() > OWNER_MAX {
            return Err(Refusal::SESSION_OWNER);
        }
        if !(TTL_MIN_MS..=TTL_MAX_MS).contains(&ttl_ms) {
            return Err(Refusal::SESSION_TTL);
        }
        let id = SessionId(self.next_revision().0);
        let origin = origin.filter(|_| self.level >= FeatureLevel::FAULTS);
        let session = Session { id, owner, ttl_ms, origin };
        self.sessions.insert(id, session.clone());
        Change::with(Outcome::Session(id), vec![Event::SessionOpened(session)])
    }

    pub(super) fn close_session(&mut self, session: SessionId) -> Result<Change, Refusal> {
        if !self.sessions.contains_key(&session) {
            return Err(Refusal::NoSuchSession);
        }
        Change::done(self.end_session(session, Some(Disconnect::Failed)))
    }

    pub(super) fn expire_sessions(&mut self, ids: &[SessionId]) -> Result<Change, Refusal> {
        let mut events = Vec::new();
        for id in ids {
            let credentials = self.sessions.get(id).and_then(Session::credentials);
            let credentials = credentials.and_then(|id| self.find_credentials(id));
            let cause = match credentials.is_some_and(|it| !self.has_valid_credentials(it.id)) {
                true => Disconnect::Revoked,
                false => Disconnect::Expired,
            };
            events.extend(self.end_session(*id, Some(cause)));
        }
        if events.is_empty() { Change::nothing() } else { Change::done(events) }
    }

    /// With a `cause`, the volumes that it has served and nobody else uses remember that.
    pub(super) fn end_session(&mut self, id: SessionId, cause: Option<Disconnect>) -> Vec<Event> {
        let Some(session) = self.sessions.remove(&id) else { return Vec::new() };
        let cause = cause.filter(|_| self.level >= FeatureLevel::FAULTS);
        let mut events = Vec::new();
        for volume in self.volumes.values_mut() {
            // A client closes a session with a lock only if it cannot open the volume.
            let has_failed = volume.lock.as_ref().is_some_and(|it| it.session == id)
                && !volume.windows.is_empty();
            let cause = cause.filter(|cause| *cause != Disconnect::Failed || has_failed);
            let lost = cause.and_then(|cause| lost_client(volume, &session, cause));
            if release_session(volume, id) {
                if lost.is_some() && volume.user().is_none() {
                    volume.lost_client = lost;
                }
                events.push(Event::VolumeChanged(volume.clone()));
            }
        }
        events.extend(self.end_presence(id));
        events.push(Event::SessionEnded(id));
        events
    }
}

/// Whether a session serves the volume as a disk. The writers that do so have a journal. A job may hold the lock in the
/// name of such a writer.
pub(super) fn serves(volume: &Volume, session: &Session) -> bool {
    let writes = volume.lock.as_ref().is_some_and(|lock| lock.session == session.id);
    (writes && volume.writer.is_some() && !session.is_job())
        || volume.sharers.contains_key(&session.id)
}

/// What the volume has to remember if it is taken from this session.
pub(super) fn lost_client(
    volume: &Volume,
    session: &Session,
    cause: Disconnect,
) -> Option<Box<LostClient>> {
    (serves(volume, session) && volume.retired.is_none())
        .then(|| Box::new(LostClient { owner: session.owner.clone(), cause }))
}

/// Releases the lock, the share and the snapshots that the session holds; returns whether there were any.
fn release_session(volume: &mut Volume, session: SessionId) -> bool {
    let wrote = volume.lock.take_if(|lock| lock.session == session).is_some();
    if wrote {
        requests::fail_all(volume);
    }
    let mut read = volume.sharers.remove(&session).is_some();
    read |= volume.release_holds(|it| it.reader() == Some(&session));
    for snapshot in &mut volume.snapshots {
        snapshot.new_readers.remove(&session);
        read |= snapshot.readers.remove(&session);
    }
    wrote || read
}
