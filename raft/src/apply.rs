//! openraft's state machine: applies entries to the application, creates and restores snapshots.
//!
//! The state is in memory. After a restart, openraft restores the current snapshot and applies the
//! log after it, up to the stored committed ID.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use futures::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::alias::{LogIdOf, SmSnapshotOf, SnapshotMetaOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use parking_lot::Mutex;

use crate::config::{Command, Entry, LogId, Payload, SnapshotMeta, StoredMembership, TypeConfig};
use crate::digest::{App, Digests};
use crate::machine::{Response, SnapshotWriter, StateMachine, Unsupported};
use crate::snapshot::{SnapshotFile, SnapshotStore, body};
use crate::space::Space;
use crate::status::{is_joint, members};

pub(crate) type Raft = openraft::Raft<TypeConfig, Machine>;
type Built = SmSnapshotOf<TypeConfig, Machine>;

/// The application, with its position in the log and the current membership.
pub(crate) struct Machine {
    // openraft makes serial calls. The lock is for the blocking threads, and for digests.
    app: Arc<Mutex<App>>,
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    snapshots: Arc<SnapshotStore>,
    space: Arc<Space>,
    /// Why the application has stopped. openraft keeps only the text of an error.
    pub(crate) unsupported: Arc<OnceLock<Unsupported>>,
}

impl Machine {
    pub(crate) fn new(
        app: Box<dyn StateMachine>,
        snapshots: Arc<SnapshotStore>,
        space: Arc<Space>,
    ) -> Self {
        let app = Arc::new(Mutex::new(App::new(app)));
        let (membership, unsupported) = Default::default();
        Self { app, applied: None, membership, snapshots, space, unsupported }
    }

    pub(crate) fn digests(&self) -> Digests {
        Digests { app: Arc::clone(&self.app), blocking: self.snapshots.blocking() }
    }

    /// Records an [`Unsupported`] error, which says that the application is too old. Returns `error` unchanged.
    fn note(&self, error: io::Error) -> io::Error {
        if let Some(found) = error.get_ref().and_then(|it| it.downcast_ref::<Unsupported>()) {
            self.unsupported.get_or_init(|| found.clone());
        }
        error
    }

    /// Restores the current snapshot, if there is one.
    pub(crate) fn restore_current(&mut self) -> io::Result<()> {
        if let Some((meta, snapshot)) = self.snapshots.open_current()? {
            let mut body = body(&snapshot.file).map_err(io::Error::other)?;
            self.app.lock().machine.restore(&mut body).map_err(|error| self.note(error))?;
            self.applied = meta.last_log_id;
            self.membership = meta.last_membership;
        }
        Ok(())
    }

    /// Applies an entry. Returns the response to a command.
    pub(crate) fn apply_entry(&mut self, entry: Entry) -> io::Result<Option<Response>> {
        let index = entry.log_id.index;
        let mut app = self.app.lock();
        let response = match entry.payload {
            Payload::Blank => None,
            Payload::Normal(Command(command)) => {
                // A panic would end openraft's worker but not its core. An error stops both.
                let response =
                    catch_unwind(AssertUnwindSafe(|| app.machine.apply(index, &command)));
                let response = response.map_err(|_| {
                    io::Error::other(format!("the application panicked at entry {index}"))
                })?;
                match response.downcast::<Unsupported>() {
                    Ok(unsupported) => return Err(self.note(io::Error::other(*unsupported))),
                    Err(response) => Some(response),
                }
            }
            Payload::Membership(membership) => {
                let joint = is_joint(&membership);
                app.machine.set_members(&members(&membership, |_| None), joint);
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                None
            }
        };
        self.applied = Some(entry.log_id);
        app.reach(Some(index));
        Ok(response)
    }

    fn snapshot_builder(&self) -> Builder {
        let meta =
            SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        let state = Mutex::new(Some(self.app.lock().machine.snapshot()));
        Builder { meta, state, snapshots: self.snapshots.clone() }
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<TypeConfig>>, StoredMembershipOf<TypeConfig>)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let response = self.apply_entry(entry)?;
            if let Some(responder) = responder {
                responder.send(response);
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        // A snapshot that does not fit on the disk would stop the node, so it is skipped until
        // later entries trigger the next one. Its size is estimated from the last one.
        (force || self.space.has_room(self.snapshots.size())).then(|| self.snapshot_builder())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.snapshot_builder()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: SnapshotFile,
    ) -> io::Result<()> {
        let app = self.app.clone();
        let snapshots = self.snapshots.clone();
        let meta = meta.clone();
        let installed = meta.clone();
        // First the state, then the file. openraft relies on neither before this returns. An error
        // in between stops the node, which restarts from the old file.
        let install = move || -> io::Result<()> {
            let mut app = app.lock();
            app.machine.restore(&mut body(&snapshot.file).map_err(io::Error::other)?)?;
            app.reach(meta.last_log_id.map(|id| id.index));
            drop(app);
            snapshots.install(&meta, snapshot)
        };
        let result = self.snapshots.blocking().run(install).await.map_err(io::Error::other)?;
        result.map_err(|error| self.note(error))?;
        self.applied = installed.last_log_id;
        self.membership = installed.last_membership;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Built>> {
        let current = self.snapshots.open_current()?;
        Ok(current.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Writes a captured state to a snapshot file.
pub(crate) struct Builder {
    meta: SnapshotMeta,
    // openraft requires `Sync`, hence the mutex.
    state: Mutex<Option<SnapshotWriter>>,
    snapshots: Arc<SnapshotStore>,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Built> {
        let state = self.state.lock().take();
        let body = state.ok_or_else(|| io::Error::other("the snapshot is already built"))?;
        let snapshots = self.snapshots.clone();
        let meta = self.meta.clone();
        let build = move || -> io::Result<Built> {
            snapshots.write(&meta, body)?;
            let (meta, snapshot) = snapshots
                .open_current()?
                .ok_or_else(|| io::Error::other("the new snapshot is missing"))?;
            Ok(Snapshot { meta, snapshot })
        };
        self.snapshots.blocking().run(build).await.map_err(io::Error::other)?
    }
}
