//! Has clients connect again when their volume has grown. NBD states the size only in the handshake, and QEMU refuses to grow a
//! disk beyond it (`nbd_co_truncate` in its `block/nbd.c`).

use std::time::Duration;

use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use torus_device::Device;

use crate::export::release;

/// QEMU returns with its next request. For this long, the volume stays open, so nobody takes it for unused.
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct Growth {
    /// The names of the exports that clients open.
    opened: broadcast::Sender<String>,
    waiting: TaskTracker,
    stop: CancellationToken,
}

impl Growth {
    pub(crate) fn new(stop: CancellationToken) -> Self {
        Self { opened: broadcast::Sender::new(64), waiting: TaskTracker::new(), stop }
    }

    pub(crate) fn note_opened(&self, name: &str) {
        // Usually nobody listens.
        drop(self.opened.send(name.to_owned()));
    }

    /// Completes when the client that was told `size` should be disconnected.
    pub(crate) async fn outgrown(&self, device: &Device, size: u64) {
        device.grown_beyond(size).await;
        let (held, mut opened, stop) =
            (device.share().await, self.opened.subscribe(), self.stop.clone());
        tracing::info!(
            volume = held.name(),
            "the volume has grown, so its client must connect again"
        );
        self.waiting.spawn(async move {
            let returned = async {
                loop {
                    match opened.recv().await {
                        Ok(name) if name != held.name() => {}
                        Err(RecvError::Lagged(_)) => {}
                        Ok(_) | Err(RecvError::Closed) => break,
                    }
                }
            };
            stop.run_until_cancelled(timeout(RETURN_TIMEOUT, returned)).await;
            release(&held).await;
        });
    }

    /// Waits until the volumes are closed, after the stop.
    pub(crate) async fn close(&self) {
        self.waiting.close();
        self.waiting.wait().await;
    }
}
