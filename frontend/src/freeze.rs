//! Freezes the file systems of a guest for scheduled snapshots and backups, if its volumes have the label `freeze`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture, maybe_done};
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::process::{self, Child};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use torus_blockstore::VolumeId;
use torus_metadata::{Command, SnapshotOwner, Task, View, Volume, WriterRequest, WriterRequestId};
use torus_volume::{Prepared, SnapshotHook};

const REQUIRED: &str = "freeze=required";
/// With this label, a snapshot is taken even if the guest cannot be frozen.
const OPTIONAL: &str = "freeze=try";
/// Jobs are retried at once. So after a failure, a guest is left alone for this many times as long as that has taken.
const REST_FACTOR: u32 = 30;
/// How long a request waits for the guests before it.
const TURN_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a guest stays frozen beyond its limit if the metadata does not answer.
const REJECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Prints `y` or `n` after freezing, and thaws when its input ends, so also when this process is killed.
const GUARD: &str = r#"
trap : HUP INT TERM PIPE
seconds=$1 && shift
timeout -k 1 "$seconds" "$0" freeze "$@" </dev/null >&2 && printf y || printf n
read -r _
timeout -k 1 60 "$0" thaw "$@" </dev/null >&2
"#;

pub(crate) struct Freezer {
    program: Option<PathBuf>,
    limit: Duration,
    view: View,
    /// Whether the writers of each request may go on. They hold the receivers until their snapshots are taken.
    requests: Mutex<BTreeMap<WriterRequestId, watch::Sender<bool>>>,
    /// Two requests may be for disks of one guest, and the first thaw would end both freezes.
    turn: tokio::sync::Mutex<()>,
    /// Until when a volume is not frozen again, and why.
    resting: Mutex<BTreeMap<VolumeId, (Instant, String)>>,
}

impl std::fmt::Debug for Freezer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Freezer").field(&self.program).finish()
    }
}

impl SnapshotHook for Freezer {
    /// With a program, any volume is a guest's and may get the label. Its lock also keeps it from being deleted.
    fn applies_to(&self, volume: &Volume) -> bool {
        self.program.is_some() || is_labelled(volume)
    }

    fn prepare(
        self: Arc<Self>,
        volume: &Volume,
        request: &WriterRequest,
    ) -> Option<BoxFuture<'static, Option<Prepared>>> {
        let Task::Snapshot { name, .. } = &request.task else { return None };
        let (_, owner) = volume.claims.iter().find(|(claimed, _)| claimed == name)?;
        if !matches!(owner, SnapshotOwner::Schedule | SnapshotOwner::Backup(_)) {
            return None;
        }
        if !is_labelled(volume) {
            let value = volume.labels.get("freeze")?;
            tracing::warn!(
                volume = volume.name,
                value,
                "not freezing: the label freeze must be required or try"
            );
            return None;
        }
        let mut requests = self.requests.lock();
        let mut ready =
            requests.get(&request.id).map(watch::Sender::subscribe).unwrap_or_else(|| {
                let (sender, receiver) = watch::channel(false);
                requests.insert(request.id, sender.clone());
                tokio::spawn(Arc::clone(&self).serve(request.clone(), sender));
                receiver
            });
        Some(Box::pin(async move {
            ready.wait_for(|is_ready| *is_ready).await.ok()?;
            Some(Box::new(ready) as Prepared)
        }))
    }
}

impl Freezer {
    pub(crate) fn new(program: Option<PathBuf>, limit: Duration, view: View) -> Self {
        if let Some(path) = program.as_ref().filter(|it| it.is_absolute() && !it.exists()) {
            tracing::warn!(?path, "the freeze hook does not exist, so no guest can be frozen");
        }
        Self {
            program,
            limit,
            view,
            resting: Mutex::default(),
            requests: Mutex::default(),
            turn: Default::default(),
        }
    }

    /// For the servers that cannot freeze, and must not ignore the label.
    pub(crate) fn without_program(view: &View) -> Arc<dyn SnapshotHook> {
        Arc::new(Self::new(None, Duration::MAX, view.clone()))
    }

    async fn serve(self: Arc<Self>, request: WriterRequest, ready: watch::Sender<bool>) {
        let turn = timeout(TURN_TIMEOUT, self.turn.lock()).await;
        let is_waiting =
            |it: &Volume| is_labelled(it) && it.requests.iter().any(|it| it.id == request.id);
        let volumes =
            request.group.iter().filter_map(|id| self.view.read().volume(*id, Volume::clone));
        let volumes: Vec<Volume> = volumes.filter(is_waiting).collect();
        if volumes.is_empty() {
            ready.send_replace(true);
        } else if let Some(why) = self.recent_failure(&volumes) {
            self.give_up(request.id, &volumes, &ready, &why).await;
        } else if turn.is_err() {
            self.give_up(request.id, &volumes, &ready, "the hook is busy with other guests").await;
        } else {
            self.freeze_and_thaw(request.id, &volumes, &ready).await;
        }
        self.requests.lock().remove(&request.id);
    }

    fn recent_failure(&self, volumes: &[Volume]) -> Option<String> {
        let mut resting = self.resting.lock();
        resting.retain(|_, (until, _)| Instant::now() < *until);
        volumes.iter().find_map(|it| resting.get(&it.id)).map(|(_, why)| why.clone())
    }

    async fn freeze_and_thaw(
        &self,
        request: WriterRequestId,
        volumes: &[Volume],
        ready: &watch::Sender<bool>,
    ) {
        let names: Vec<&str> = volumes.iter().map(|it| &*it.name).collect();
        let (mut guard, began) = (self.start_guard(&names), Instant::now());
        let frozen = async {
            let output = guard
                .as_mut()
                .map_err(|why| why.clone())?
                .stdout
                .as_mut()
                .ok_or("the hook has no output")?;
            if !matches!(output.read_u8().await, Ok(b'y')) {
                return Err("the hook has failed; see the log of the NBD server".to_owned());
            }
            ready.send_replace(true);
            ready.closed().await;
            Ok(())
        };
        let late = |_| {
            Err(format!(
                "that and the snapshot take longer than {:?}; see --freeze-timeout",
                self.limit
            ))
        };
        let failure = timeout(self.limit, frozen).await.unwrap_or_else(late).err();
        let until = began + began.elapsed() * REST_FACTOR;
        self.resting
            .lock()
            .extend(volumes.iter().filter_map(|it| Some((it.id, (until, failure.clone()?)))));
        // The writer must not commit what is written after the thaw, so the rejection comes first.
        let mut giving_up = pin!(maybe_done(OptionFuture::from(
            failure.as_ref().map(|why| self.give_up(request, volumes, ready, why))
        )));
        drop(timeout(REJECT_TIMEOUT, &mut giving_up).await);
        let thawing = async {
            // Waiting closes its input.
            if let Ok(mut guard) = guard
                && !guard.wait().await.is_ok_and(|status| status.success())
            {
                tracing::error!(volumes = ?names, "the hook has failed to thaw the guest; check \
                    whether it is still frozen");
            }
        };
        tokio::join!(giving_up, thawing);
    }

    fn start_guard(&self, volumes: &[&str]) -> Result<Child, String> {
        let program =
            self.program.as_ref().ok_or("that needs 'torusblk nbdserve --freeze-hook'")?;
        let mut shell = process::Command::new("sh");
        shell
            .args(["-c", GUARD])
            .arg(program)
            .arg(self.limit.as_secs_f64().to_string())
            .args(volumes);
        shell
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot run sh: {error}"))
    }

    async fn give_up(
        &self,
        request: WriterRequestId,
        volumes: &[Volume],
        ready: &watch::Sender<bool>,
        why: &str,
    ) {
        if volumes.iter().all(|it| it.has_label(OPTIONAL)) {
            tracing::warn!(
                volume = volumes[0].name,
                why,
                "taking a snapshot of a guest that is not frozen"
            );
            ready.send_replace(true);
            return;
        }
        // If this fails, the request is withdrawn later.
        for &Volume { id: volume, epoch, ref name, .. } in volumes {
            let error = format!("cannot freeze the guest: {why}");
            tracing::warn!(volume = name, "{error}");
            drop(
                self.view
                    .service()
                    .execute(Command::RejectRequest { volume, epoch, request, error })
                    .await,
            );
        }
    }
}

fn is_labelled(volume: &Volume) -> bool {
    volume.has_label(REQUIRED) || volume.has_label(OPTIONAL)
}
