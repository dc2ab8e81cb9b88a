//! An open volume that is opened again after it has failed.
//!
//! A volume fails when another program opens it, for example because this host could not reach the
//! cluster for a while. If that program only maintained it, everything that was acknowledged is still
//! there: what the peers may lack is in the journal. So the volume is opened again as after a restart of
//! this process, its users wait meanwhile, and their requests are repeated.
//!
//! If another client has used the volume, its content may be another one than its users know. All their
//! requests fail from then on, with `ESHUTDOWN`, which tells NBD clients to disconnect (section
//! "Terminating the transmission phase" of the protocol). The connection stays open, because QEMU would
//! connect again by itself and go on with what it has cached. A new connection gets the volume as it is.
//!
//! A volume that is [shared](super::handover) is also closed for another client, and opened again at the next request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use torus_base::{chain, poll_while};
use torus_blockstore::Epoch;
use torus_metadata_core::name::{SnapshotName, Source};
use torus_metadata_core::{Error as MetadataError, FeatureLevel, Followed, Meter, Queries};
use torus_volume::{
    Error, OpenError, Options, Services, Volume, open, open_again, open_snapshot, share,
};

use crate::gate::Gate;
use crate::handover;
use crate::position::ResumeState;

/// The pause between attempts to open the volume again.
const RETRY: Duration = Duration::from_millis(250);
/// How often to look whether all requests have ended before a handover.
const DRAIN_INTERVAL: Duration = Duration::from_millis(1);
/// How many volumes are opened at the same time. Each needs several commits of the metadata.
const OPENING_MAX: usize = 64;
/// An opening that takes longer probably waits for a peer, and lets the next one begin.
const TURN: Duration = Duration::from_secs(3);

/// How volumes and snapshots are opened.
#[derive(Clone)]
pub(crate) struct Opener {
    pub(crate) services: Services,
    pub(crate) options: Options,
    /// Whether another host is asked to hand a shared volume over.
    pub(crate) asks_for_lock: bool,
    turns: Arc<Semaphore>,
}

impl Opener {
    pub(crate) fn new(services: Services, options: Options) -> Self {
        Self {
            services,
            options,
            asks_for_lock: true,
            turns: Arc::new(Semaphore::new(OPENING_MAX)),
        }
    }

    pub(crate) async fn open(
        &self,
        name: &str,
    ) -> Result<(ReopeningVolume, Arc<Volume>), OpenError> {
        let mut opener = self.clone();
        opener.options.attracts_home = true;
        opener.options.meter = Meter::start().map(Arc::new);
        opener.options.is_shared &= matches!(name.parse(), Ok(Source::Volume(_)));
        let (volume, shared) = match opener.options.is_shared {
            true => opener.open_shared(name).await.map(|(volume, it)| (volume, Some(it)))?,
            false => (opener.open_once(name).await?, None),
        };
        let volume = Arc::new(volume);
        let gate = Gate::new(&volume, self.services.view.clone(), opener.options.meter.clone());
        let (sender, state) = watch::channel(Holding::Open(Arc::clone(&volume)));
        let closing = CancellationToken::new();
        let is_needed = watch::Sender::new(false);
        let signals =
            Signals { state: sender, is_needed: is_needed.clone(), closing: closing.clone() };
        let has_unreported_loss = AtomicBool::new(shared.is_some() && volume.has_lost_writes());
        let keeping = keep_listed(opener, name.to_owned(), Arc::clone(&volume), signals);
        let task = Mutex::new(Some(tokio::spawn(keeping)));
        Ok((
            ReopeningVolume {
                gate,
                state,
                is_needed,
                shared,
                has_unreported_loss,
                whole_since: volume.whole_since(),
                task,
                closing: closing.drop_guard(),
            },
            volume,
        ))
    }

    /// Fails if the holder of the lock does not share the volume.
    async fn open_shared(&self, name: &str) -> Result<(Volume, Followed), OpenError> {
        let Services { meta, view, .. } = &self.services;
        meta.level().await?.require(FeatureLevel::CSI).map_err(MetadataError::from)?;
        let found = meta.volume_by_name(name).await?;
        let id = found.ok_or_else(|| OpenError::NoSuchVolume { name: name.to_owned() })?.id;
        let followed = view.follow(id).await?;
        let deadline = Instant::now() + 2 * self.options.session_ttl;
        loop {
            match self.open_once(name).await {
                Err(OpenError::InUse { .. }) if Instant::now() < deadline && self.asks_for_lock => {
                    handover::ask(view, id).await?
                }
                opened => return Ok((opened?, followed)),
            }
        }
    }

    async fn open_once(&self, name: &str) -> Result<Volume, OpenError> {
        let services = self.services.clone();
        let options = self.options.clone();
        match name.parse() {
            Ok(Source::Volume(name)) => self.in_turn(open(services, &name, options)).await,
            Ok(Source::Snapshot(SnapshotName { volume, snapshot })) => {
                self.in_turn(open_snapshot(services, &volume, &snapshot, options)).await
            }
            Err(_) => Err(OpenError::NoSuchVolume { name: name.to_owned() }),
        }
    }

    async fn in_turn<T>(&self, opening: impl Future<Output = T>) -> T {
        let turn = self.turns.acquire().await;
        let mut opening = Box::pin(opening);
        let quick = timeout(TURN, &mut opening).await;
        drop(turn);
        if let Ok(opened) = quick { opened } else { opening.await }
    }

    /// Waits for a request for a volume that was handed over. Returns the volume if it was taken back before that, for the hook.
    async fn idle(&self, closed: &Volume, mut is_needed: watch::Receiver<bool>) -> Option<Volume> {
        let options = Options {
            handed_over: Some(closed.epoch()),
            must_be_whole: true,
            ..self.options.clone()
        };
        let mut hook = options.snapshot_hook.as_deref();
        loop {
            tokio::select! {
                biased;
                _ = is_needed.wait_for(|is_needed| *is_needed) => return None,
                () = handover::left_alone(&self.services.view, closed.id(), hook) => {}
            }
            match open_again(self.services.clone(), closed, options.clone()).await {
                Ok(volume) => return Some(volume),
                Err(error) if is_transient(&error) => sleep(RETRY).await,
                // The next request reports it.
                Err(_) => hook = None,
            }
        }
    }

    /// Opens a volume that has failed, if its users can go on. Otherwise returns the content of [`Holding::Lost`].
    async fn open_again(
        &self,
        name: &str,
        failed: &Volume,
        was_handed_over: bool,
    ) -> Result<Volume, Option<ResumeState>> {
        // Without a journal, acknowledged writes may be lost. A snapshot fails only when it is deleted.
        if self.options.journal.is_none() || failed.is_snapshot() {
            return Err(None);
        }
        let mut last = String::new();
        let began = Instant::now();
        loop {
            let handed_over = was_handed_over.then(|| failed.epoch());
            let options = Options { handed_over, must_be_whole: false, ..self.options.clone() };
            let error = match open_again(self.services.clone(), failed, options).await {
                Ok(volume) => return Ok(volume),
                Err(error) => error,
            };
            if self.options.is_shared
                && matches!(error, OpenError::InUse { .. })
                && handover::ask(&self.services.view, failed.id()).await.is_ok()
                && began.elapsed() < self.options.session_ttl
            {
                continue;
            }
            let line = chain(&error);
            if !is_transient(&error) {
                tracing::error!(
                    volume = name,
                    error = line,
                    "cannot continue; clients must reconnect"
                );
                let resume_state = handed_over
                    .map_or(ResumeState::Writer(failed.epoch()), ResumeState::HandedOver);
                return Err((!matches!(error, OpenError::Outdated { .. })).then_some(resume_state));
            }
            if line != last {
                tracing::warn!(volume = name, error = line, "cannot open the volume again yet");
                last = line;
            }
            sleep(RETRY).await;
        }
    }
}

/// Whether the volume can be opened later, as it was.
pub fn is_transient(error: &OpenError) -> bool {
    match error {
        OpenError::Metadata(MetadataError::Forbidden { .. })
        | OpenError::NoSuchVolume { .. }
        | OpenError::NoSuchSnapshot { .. }
        | OpenError::NotCovered { .. }
        | OpenError::Key { .. }
        | OpenError::Outdated { .. }
        | OpenError::Journal { .. }
        // All peers answer, and no copy of a part is intact.
        | OpenError::Load(_)
        | OpenError::Recover(Error::Map(_) | Error::Damaged { .. }) => false,
        // The cluster does not answer, or another program has just opened it.
        _ => true,
    }
}

#[derive(Clone)]
enum Holding {
    /// It may have failed, and is replaced if it can be opened again.
    Open(Arc<Volume>),
    /// It was handed to another client, in this epoch.
    HandedOver(Epoch),
    /// Its users cannot go on. With a tenure, they may in a process that has, for example, valid credentials.
    Lost(Option<ResumeState>),
}

/// An open volume. It is closed in the background if it is dropped.
pub(crate) struct ReopeningVolume {
    pub(crate) gate: Gate,
    state: watch::Receiver<Holding>,
    /// Whether a request waits while it is handed over.
    is_needed: watch::Sender<bool>,
    /// The metadata of a shared volume.
    shared: Option<Followed>,
    /// Whether writes were lost that a former process had acknowledged to a client of the shared volume.
    has_unreported_loss: AtomicBool,
    /// That of the first opening. Later ones continue it.
    pub(crate) whole_since: Epoch,
    task: Mutex<Option<JoinHandle<Result<(), Error>>>>,
    closing: DropGuard,
}

impl ReopeningVolume {
    /// The open volume; `None` if it was handed over, or if its users cannot go on.
    pub(crate) fn volume(&self) -> Option<Arc<Volume>> {
        match &*self.state.borrow() {
            Holding::Open(volume) => Some(Arc::clone(volume)),
            Holding::HandedOver(_) | Holding::Lost(_) => None,
        }
    }

    /// The same, but fetches a volume that was handed over.
    pub(crate) async fn current(&self) -> Option<Arc<Volume>> {
        let mut state = self.state.clone();
        loop {
            match &*state.borrow_and_update() {
                Holding::Open(volume) => return Some(Arc::clone(volume)),
                Holding::HandedOver(_) => self.is_needed.send_replace(true),
                Holding::Lost(_) => return None,
            };
            state.changed().await.ok()?;
        }
    }

    /// Whether its users cannot go on.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(*self.state.borrow(), Holding::Lost(_))
    }

    /// Waits until it has no [tenure](Self::resume_state).
    pub(crate) async fn taken(&self) {
        if self.state.clone().wait_for(|state| matches!(state, Holding::Lost(None))).await.is_err()
        {
            std::future::pending().await
        }
    }

    /// `None` if its users cannot go on in any process.
    pub(crate) fn resume_state(&self) -> Option<ResumeState> {
        match &*self.state.borrow() {
            Holding::Open(volume) => Some(match volume.taken_ms() {
                Some(taken_ms) => ResumeState::Snapshot { taken_ms },
                None => ResumeState::Writer(volume.epoch()),
            }),
            Holding::HandedOver(epoch) => Some(ResumeState::HandedOver(*epoch)),
            Holding::Lost(resume_state) => *resume_state,
        }
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.shared.is_some()
    }

    /// Returns `true` once if acknowledged writes were lost before the volume was opened.
    pub(crate) fn take_loss(&self) -> bool {
        let loss = &self.has_unreported_loss;
        loss.load(Ordering::Relaxed) && loss.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn size(&self) -> Option<u64> {
        let known = || self.shared.as_ref().map(|shared| shared.newest.borrow().1.size);
        self.volume().map(|volume| volume.size()).or_else(known)
    }

    /// Performs a request, and repeats it if the volume fails and is opened again.
    pub(crate) async fn call<T, F>(&self, request: impl Fn(Arc<Volume>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            let volume = match self.volume() {
                Some(volume) => volume,
                None => Box::pin(self.current()).await.ok_or(Error::Closed)?,
            };
            let result = request(Arc::clone(&volume)).await;
            if result.is_ok() || !volume.has_failed() {
                return result;
            }
            let is_replaced = |state: &Holding| !matches!(state, Holding::Open(open) if Arc::ptr_eq(open, &volume));
            // It ends without another volume when this one is closed.
            if self.state.clone().wait_for(is_replaced).await.is_err() {
                return result;
            }
        }
    }

    /// Stores everything and frees the lock. Returns the error if the volume has failed.
    pub(crate) async fn close(&self) -> Result<(), Error> {
        let task = self.task.lock().take();
        self.closing.token().cancel();
        let Some(task) = task else { return Ok(()) };
        let closed = task.await.unwrap_or(Err(Error::Closed));
        self.gate.close().await;
        closed
    }
}

/// What [`keep`] and the users of the volume tell each other.
struct Signals {
    state: watch::Sender<Holding>,
    is_needed: watch::Sender<bool>,
    closing: CancellationToken,
}

/// Like [`keep`]. Meanwhile, the metadata lists this process if it shares the volume.
async fn keep_listed(
    opener: Opener,
    name: String,
    volume: Arc<Volume>,
    signals: Signals,
) -> Result<(), Error> {
    let meta = Arc::clone(&opener.services.meta);
    let options = opener.options.clone();
    let id = volume.id();
    let ended = CancellationToken::new();
    let listing = async {
        if options.is_shared {
            share(meta, id, options, ended.cancelled()).await;
        }
    };
    let keeping = async {
        let _end = ended.drop_guard_ref();
        keep(opener, name, volume, signals).await
    };
    tokio::join!(keeping, listing).0
}

/// Keeps a volume open until `closing`, and closes it.
async fn keep(
    opener: Opener,
    name: String,
    mut volume: Arc<Volume>,
    signals: Signals,
) -> Result<(), Error> {
    let Signals { state, is_needed, closing } = signals;
    let view = &opener.services.view;
    loop {
        let handed_over = async {
            handover::wanted(view, volume.id()).await;
            state.send_replace(Holding::HandedOver(volume.epoch()));
            // Each request in flight has a reference.
            poll_while(DRAIN_INTERVAL, || Arc::strong_count(&volume) > 1).await;
        };
        // Closing also frees the journal of a volume that has failed.
        let closed = tokio::select! {
            biased;
            () = closing.cancelled() => return volume.close().await,
            error = volume.failed() => volume.close().await.and(Err(error)),
            () = handed_over, if opener.options.is_shared => volume.close().await,
        };
        let opening = async {
            if closed.is_ok() {
                handover::step_back(view, volume.id()).await;
                if let Some(again) = opener.idle(&volume, is_needed.subscribe()).await {
                    return Ok(again);
                }
            }
            opener.open_again(&name, &volume, closed.is_ok()).await
        };
        let Some(again) = closing.run_until_cancelled(opening).await else { return closed };
        let again = match again {
            Ok(again) => again,
            Err(resume_state) => {
                state.send_replace(Holding::Lost(resume_state));
                return closed;
            }
        };
        if closed.is_err() {
            tracing::info!(volume = name, "opened again; its users go on");
        }
        volume = Arc::new(again);
        state.send_replace(Holding::Open(Arc::clone(&volume)));
        is_needed.send_replace(false);
    }
}
