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
//! connect again by itself and go on with what it has cached. Who connects anew gets the volume as it is.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};
use torus_metadata::{Error as MetadataError, Meter};
use torus_volume::{Error, OpenError, Options, Services, Volume, open, open_again, open_snapshot};

use super::gate::Gate;
use crate::failure::chain;
use crate::name::{SnapshotName, Source};

/// The pause between attempts to open the volume again.
const RETRY: Duration = Duration::from_millis(250);

/// How volumes and snapshots are opened.
#[derive(Clone)]
pub(super) struct Opener {
    pub(super) services: Services,
    pub(super) options: Options,
}

impl Opener {
    pub(super) async fn open(&self, name: &str) -> Result<(Lasting, Arc<Volume>), OpenError> {
        let mut opener = self.clone();
        opener.options.meter = Meter::start().map(Arc::new);
        let volume = Arc::new(opener.open_once(name).await?);
        let gate = Gate::new(&volume, self.services.view.clone(), opener.options.meter.clone());
        let (sender, now) = watch::channel(Now::Open(Arc::clone(&volume)));
        let closing = CancellationToken::new();
        let keeping = keep(opener, name.to_owned(), Arc::clone(&volume), sender, closing.clone());
        let keeper = Mutex::new(Some(tokio::spawn(keeping)));
        Ok((Lasting { gate, now, keeper, closing: closing.drop_guard() }, volume))
    }

    async fn open_once(&self, name: &str) -> Result<Volume, OpenError> {
        let (services, options) = (self.services.clone(), self.options.clone());
        match name.parse() {
            Ok(Source::Volume(name)) => open(services, &name, options).await,
            Ok(Source::Snapshot(SnapshotName { volume, snapshot })) => {
                open_snapshot(services, &volume, &snapshot, options).await
            }
            Err(_) => Err(OpenError::NoSuchVolume { name: name.to_owned() }),
        }
    }

    /// Opens a volume that has failed, if its users can go on.
    async fn open_again(&self, name: &str, failed: &Volume) -> Option<Volume> {
        // Without a journal, acknowledged writes may be lost. A snapshot fails only when it is deleted.
        if self.options.journal.is_none() || failed.is_snapshot() {
            return None;
        }
        let mut last = String::new();
        loop {
            let (services, options) = (self.services.clone(), self.options.clone());
            let error = match open_again(services, failed, options).await {
                Ok(volume) => return Some(volume),
                Err(error) => error,
            };
            let line = chain(&error);
            if !may_pass(&error) {
                tracing::error!(
                    volume = name,
                    error = line,
                    "cannot continue; clients must reconnect"
                );
                return None;
            }
            if line != last {
                tracing::warn!(volume = name, error = line, "cannot open the volume again yet");
                last = line;
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Whether the volume can be opened later, as it was.
fn may_pass(error: &OpenError) -> bool {
    match error {
        OpenError::Metadata(MetadataError::Forbidden { .. })
        | OpenError::NoSuchVolume { .. }
        | OpenError::NoSuchSnapshot { .. }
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
enum Now {
    /// It may have failed, and is replaced if it can be opened again.
    Open(Arc<Volume>),
    /// Its users cannot go on.
    Lost,
}

/// An open volume. It is closed in the background if it is dropped.
pub(crate) struct Lasting {
    pub(super) gate: Gate,
    now: watch::Receiver<Now>,
    keeper: Mutex<Option<JoinHandle<Result<(), Error>>>>,
    closing: DropGuard,
}

impl Lasting {
    /// The open volume; `None` if its users cannot go on.
    pub(super) fn volume(&self) -> Option<Arc<Volume>> {
        match &*self.now.borrow() {
            Now::Open(volume) => Some(Arc::clone(volume)),
            Now::Lost => None,
        }
    }

    /// Performs a request, and repeats it if the volume fails and is opened again.
    pub(super) async fn call<T, F>(&self, request: impl Fn(Arc<Volume>) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            let volume = self.volume().ok_or(Error::Closed)?;
            let result = request(Arc::clone(&volume)).await;
            if result.is_ok() || !volume.has_failed() {
                return result;
            }
            let is_replaced =
                |now: &Now| !matches!(now, Now::Open(open) if Arc::ptr_eq(open, &volume));
            // It ends without another volume when this one is closed.
            if self.now.clone().wait_for(is_replaced).await.is_err() {
                return result;
            }
        }
    }

    /// Stores everything and frees the lock. Returns the error if the volume has failed.
    pub(super) async fn close(&self) -> Result<(), Error> {
        let keeper = self.keeper.lock().unwrap_or_else(PoisonError::into_inner).take();
        self.closing.token().cancel();
        let Some(keeper) = keeper else { return Ok(()) };
        let closed = keeper.await.unwrap_or(Err(Error::Closed));
        self.gate.close().await;
        closed
    }
}

/// Keeps a volume open until `closing`, and closes it.
async fn keep(
    opener: Opener,
    name: String,
    mut volume: Arc<Volume>,
    now: watch::Sender<Now>,
    closing: CancellationToken,
) -> Result<(), Error> {
    loop {
        let failed = closing.run_until_cancelled(volume.failed()).await;
        // This also frees the journal of a volume that has failed.
        let closed = volume.close().await;
        let Some(error) = failed else { return closed };
        let Some(again) = closing.run_until_cancelled(opener.open_again(&name, &volume)).await
        else {
            return Err(error);
        };
        let Some(again) = again else {
            now.send_replace(Now::Lost);
            return Err(error);
        };
        tracing::info!(volume = name, "opened again; its users go on");
        volume = Arc::new(again);
        now.send_replace(Now::Open(Arc::clone(&volume)));
    }
}
