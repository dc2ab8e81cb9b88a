//! Keeps the session of an open volume or snapshot alive. If the session ended because the metadata
//! service was unavailable, it opens a new one and takes the lock again with the old epoch.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use torus_base::until_ok;
use torus_blockstore::{Epoch, VolumeId};
use torus_metadata_core::{
    Command, Error as MetadataError, FeatureLevel, MetadataService, Moment, Outcome, Queries,
    Refusal, SessionId, SessionOrigin, SnapshotId,
};

use crate::{Error, Options, stall};

/// What a session protects.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Held {
    /// The lock of a volume.
    Lock { volume: VolumeId, epoch: Epoch },
    /// A snapshot that must not be deleted while it is read.
    Pin { volume: VolumeId, snapshot: SnapshotId },
    /// The same for a second of a history.
    Moment { volume: VolumeId, moment: Moment },
    /// A registration as one of the clients that share a volume.
    Share { volume: VolumeId },
}

/// Until when a session cannot have expired. The leader counts from a later moment: the arrival of the request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Lease(Arc<Mutex<Option<Instant>>>);

impl Lease {
    pub(crate) fn until(end: Instant) -> Self {
        Self(Arc::new(Mutex::new(Some(end))))
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.0.lock().is_some_and(|end| Instant::now() < end)
    }

    fn extend(&self, end: Instant) {
        *self.0.lock() = Some(end);
    }
}

/// Lists this client among those that share a volume, until `until` ends. So operators see it while it has no lock.
pub async fn share(
    meta: Arc<dyn MetadataService>,
    volume: VolumeId,
    options: Options,
    until: impl Future<Output = ()>,
) {
    // The session of the lock reports the counters.
    let options = Options { meter: None, ..options };
    // Kept outside of the future, so that the session is closed even if `until` ends during `ShareVolume`.
    let opened = Mutex::new(None);
    let register = || async {
        meta.level().await?.require(FeatureLevel::OWNERS)?;
        let session = open_session(&meta, &options).await?;
        *opened.lock() = Some(session);
        meta.execute(Command::ShareVolume { volume, session }).await.map(|_| session)
    };
    let listed = async {
        let report = |error| tracing::debug!(%volume, %error, "not listed as a client");
        loop {
            let session = until_ok(options.session_ttl, &register, report).await;
            let ended = keep(&meta, &options, session, Held::Share { volume }, Lease::default());
            if !matches!(ended.await, Error::Refused(Refusal::NoSuchSession)) {
                break;
            }
        }
    };
    tokio::select! {
        biased;
        () = until => {}
        () = listed => {}
    }
    if let Some(session) = opened.into_inner() {
        let _ = timeout(options.session_ttl, close_session(&meta, session)).await;
    }
}

/// Opens a session. It expires unless it is [kept](keep) alive.
pub(crate) async fn open_session(
    meta: &Arc<dyn MetadataService>,
    options: &Options,
) -> Result<SessionId, MetadataError> {
    let ttl_ms = u32::try_from(options.session_ttl.as_millis()).unwrap_or(u32::MAX);
    let origin = Some(SessionOrigin { credentials: None, is_job: options.journal.is_none() });
    let command = Command::OpenSession { owner: options.owner.clone(), ttl_ms, origin };
    match meta.execute(command).await?.outcome {
        Outcome::Session(id) => Ok(id),
        _ => Err(MetadataError::Protocol { what: "the answer to OpenSession is not a session" }),
    }
}

/// Releases what a session holds now. If this fails, the session expires.
pub(crate) async fn close_session(meta: &Arc<dyn MetadataService>, session: SessionId) {
    let _ = meta.execute(Command::CloseSession(session)).await;
}

/// Keeps a session alive until the result is dropped. The result ends when what the session
/// protects is lost for good.
pub(crate) fn keep(
    meta: &Arc<dyn MetadataService>,
    options: &Options,
    session: SessionId,
    held: Held,
    lease: Lease,
) -> impl Future<Output = Error> + Send + 'static {
    let mut task = JoinSet::new();
    task.spawn(renew(Arc::clone(meta), options.clone(), session, held, lease));
    let mut reporter = JoinSet::new();
    if let (Held::Lock { volume, epoch }, Some(meter)) = (held, options.meter.clone()) {
        reporter.spawn(stall::report(Arc::clone(meta), meter, volume, epoch));
    }
    async move {
        let _reporter = reporter;
        match task.join_next().await {
            Some(Ok(lost)) => lost,
            _ => std::future::pending().await,
        }
    }
}

async fn renew(
    meta: Arc<dyn MetadataService>,
    options: Options,
    mut session: SessionId,
    held: Held,
    lease: Lease,
) -> Error {
    loop {
        tokio::time::sleep(options.session_ttl / 4).await;
        let (Held::Lock { volume, .. }
        | Held::Pin { volume, .. }
        | Held::Moment { volume, .. }
        | Held::Share { volume }) = held;
        let report = options.meter.as_ref().map(|meter| meter.report(volume));
        let end = Instant::now() + options.session_ttl;
        match meta.renew(Some(session), report).await {
            Ok(()) => {
                lease.extend(end);
                continue;
            }
            Err(MetadataError::Refused(Refusal::NoSuchSession)) => {}
            Err(MetadataError::Forbidden { why }) => return Error::Forbidden { why },
            Err(error) => {
                tracing::warn!(?held, %error, "cannot renew the session");
                continue;
            }
        }
        match relock(&meta, &options, held).await {
            Ok(renewed) => session = renewed,
            // The epoch is ours, so the lock is held by an earlier session of ours: the answer to
            // that attempt was lost, and the session will expire.
            Err(MetadataError::Refused(Refusal::InUse { .. })) => {
                tracing::info!(?held, "waiting for an earlier session to expire");
            }
            Err(MetadataError::Refused(Refusal::StaleEpoch { current, .. })) => {
                return Error::TakenOver { newest: current };
            }
            Err(MetadataError::Refused(refusal)) => return Error::Refused(refusal),
            Err(MetadataError::Forbidden { why }) => return Error::Forbidden { why },
            Err(error) => tracing::warn!(?held, %error, "cannot take the lock again"),
        }
    }
}

async fn relock(
    meta: &Arc<dyn MetadataService>,
    options: &Options,
    held: Held,
) -> Result<SessionId, MetadataError> {
    // `share` opens the next session, as it has to close it.
    if matches!(held, Held::Share { .. }) {
        return Err(Refusal::NoSuchSession.into());
    }
    let session = open_session(meta, options).await?;
    meta.execute(held.command(&**meta, session).await?).await?;
    tracing::info!(?held, "took the lock again after the session had expired");
    Ok(session)
}

impl Held {
    /// The command that gives it to a session.
    pub(crate) async fn command(
        self,
        meta: &dyn MetadataService,
        session: SessionId,
    ) -> Result<Command, MetadataError> {
        Ok(match self {
            Self::Lock { volume, epoch } => Command::RelockVolume { volume, session, epoch },
            Self::Pin { volume, snapshot } => match meta.level().await? >= FeatureLevel::COMPACTION
            {
                true => Command::PinAnySnapshot { volume, snapshot, session },
                false => Command::PinSnapshot { volume, snapshot, session },
            },
            Self::Moment { volume, moment } => Command::HoldMoment(volume, moment, session),
            Self::Share { volume } => Command::ShareVolume { volume, session },
        })
    }
}
