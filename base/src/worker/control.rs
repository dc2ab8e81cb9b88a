//! The workers of a process, as an operator sees and controls them from any thread.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::state::{RunState, WorkerStatus};

/// The workers of a process. Clones share them.
#[derive(Clone, Default)]
pub struct Workers(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    controls: BTreeMap<&'static str, Arc<Control>>,
    panicking: Option<String>,
}

impl Workers {
    /// In the order of their names.
    pub fn statuses(&self) -> Vec<WorkerStatus> {
        self.0.lock().controls.values().map(|control| control.status()).collect()
    }

    pub fn find(&self, name: &str) -> Option<WorkerHandle> {
        self.0.lock().controls.get(name).cloned().map(WorkerHandle)
    }

    /// For tests: every run panics in the worker that is started with this name.
    pub fn inject_panic(&self, name: String) {
        self.0.lock().panicking = Some(name);
    }

    pub(super) fn register(&self, name: &'static str) -> Registration {
        let mut registry = self.0.lock();
        let must_panic = registry.panicking.as_deref() == Some(name);
        let control =
            Arc::new(Control { name, must_panic, state: Mutex::default(), changed: Notify::new() });
        let former = registry.controls.insert(name, Arc::clone(&control));
        assert!(former.is_none(), "two workers are called {name}");
        Registration { workers: self.clone(), control }
    }
}

/// Controls one worker. A pause lasts no longer than the process.
pub struct WorkerHandle(Arc<Control>);

impl WorkerHandle {
    /// Lets no more runs begin by themselves, and waits until the present one has stopped.
    pub async fn pause(&self) {
        let runs = self.0.change(|state| {
            state.is_paused = true;
            state.must_stop = true;
            state.runs
        });
        self.0.until(|state| !state.is_running || state.runs > runs).await;
    }

    pub fn resume(&self) {
        self.0.change(|state| (state.is_paused, state.must_stop) = (false, false));
    }

    /// Waits for the end of a run that begins after this call, even if the worker is paused or backs off. The error says
    /// why that run has left work undone.
    pub async fn run(self) -> Result<(), String> {
        let (request, result) = oneshot::channel();
        self.0.change(|state| state.requests.push(request));
        // If the worker ends, the request is dropped with the last reference to its state.
        drop(self);
        result.await.unwrap_or_else(|_| Err("the worker has stopped".to_owned()))
    }
}

/// What a worker shares with its handles.
pub(super) struct Control {
    pub(super) name: &'static str,
    pub(super) must_panic: bool,
    state: Mutex<RunState>,
    changed: Notify,
}

impl Control {
    pub(super) fn read<T>(&self, read: impl FnOnce(&RunState) -> T) -> T {
        read(&self.state.lock())
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut RunState) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_waiters();
        result
    }

    pub(super) async fn until(&self, is_reached: impl Fn(&RunState) -> bool) {
        loop {
            let changed = self.changed.notified();
            if self.read(&is_reached) {
                return;
            }
            changed.await;
        }
    }

    fn status(&self) -> WorkerStatus {
        self.read(|state| state.status(self.name))
    }
}

/// Lists a worker until it is dropped.
pub(super) struct Registration {
    workers: Workers,
    control: Arc<Control>,
}

impl Registration {
    pub(super) fn control(&self) -> &Control {
        &self.control
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.workers.0.lock().controls.remove(self.control.name);
        self.control.change(|state| state.is_running = false);
    }
}
