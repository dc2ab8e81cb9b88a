//! Clients that share a volume hand its lock to each other, as the two hosts of a virtual machine that migrates.
//!
//! There is still one writer at a time, which closes the volume before the next one opens it. So each client sees all that
//! the others have acknowledged. A client with a request and no lock marks the lock as wanted in the metadata.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use torus_base::until_ok;
use torus_blockstore::VolumeId;
use torus_metadata_core::{Command, Error, Followed, View, Volume};
use torus_volume::SnapshotHook;

/// A client keeps the lock for this time, so that its requests are served although others wait.
const LEAST_TURN: Duration = Duration::from_millis(200);
/// How long to wait for the next step of another client. It may have died.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// Ends when another client waits for the lock that this one has just taken.
pub(crate) async fn wanted(view: &View, id: VolumeId) {
    sleep(LEAST_TURN).await;
    once(view, id, |it| it.lock.as_ref().is_some_and(|lock| lock.is_wanted)).await;
}

/// Ends when the other clients have left a volume that needs a writer for its hook, as after the migration of an idle guest. One
/// that has crashed leaves windows, and must find the volume untouched to replay its journal.
pub(crate) async fn left_alone(view: &View, id: VolumeId, hook: Option<&dyn SnapshotHook>) {
    let Some(hook) = hook else { return std::future::pending().await };
    let is_closed = |it: &Volume| it.lock.is_none() && it.windows.is_empty();
    once(view, id, |it| is_closed(it) && it.sharers.len() == 1 && hook.applies_to(it)).await;
}

/// Waits until the lock that was given up has its next holder. Otherwise a busy client would take it back at once.
pub(crate) async fn step_back(view: &View, id: VolumeId) {
    let taken = async {
        let Ok(mut followed) = view.follow(id).await else { return };
        until(&mut followed, |it| it.lock.is_some()).await;
    };
    let _ = timeout(STEP_TIMEOUT, taken).await;
}

/// Asks the holder for the lock, and waits a while for it.
pub(crate) async fn ask(view: &View, id: VolumeId) -> Result<(), Error> {
    view.service().execute(Command::WantLock(id)).await?;
    let mut followed = view.follow(id).await?;
    let is_over = |it: &Volume| it.lock.as_ref().is_none_or(|lock| !lock.is_wanted);
    let _ = timeout(STEP_TIMEOUT, until(&mut followed, is_over)).await;
    Ok(())
}

async fn once(view: &View, id: VolumeId, is_so: impl Fn(&Volume) -> bool) {
    // The view alone might still show the lock of the former holder.
    let mut followed = until_ok(STEP_TIMEOUT, || view.follow(id), drop).await;
    until(&mut followed, is_so).await;
}

async fn until(followed: &mut Followed, is_so: impl Fn(&Volume) -> bool) {
    // The view keeps the sender as long as there is a receiver.
    let _ = followed.newest.wait_for(|(_, volume)| is_so(volume)).await;
}
