//! The call by which an operator lists and controls the workers of one daemon.

use minicbor::{Decode, Encode};
use torus_base::{WorkerStatus, Workers};

/// What to do with a worker. A pause and a run are answered when the worker's run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum WorkerAction {
    #[n(0)]
    Pause,
    #[n(1)]
    Resume,
    #[n(2)]
    Run,
}

/// An action, and the name of its worker. `None` only lists the workers.
pub(crate) type WorkersRequest = Option<(WorkerAction, String)>;

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkersReply {
    /// All workers, after the action. If they lack the one that was named, nothing was done.
    #[n(0)]
    pub workers: Vec<WorkerStatus>,
    /// Why the run that was asked for has left work undone.
    #[n(1)]
    pub undone: Option<String>,
}

/// Carries out the request of a caller who may make it.
pub(crate) async fn answer(workers: &Workers, request: WorkersRequest) -> WorkersReply {
    let mut undone = None;
    match request.and_then(|(action, name)| Some((action, workers.find(&name)?))) {
        Some((WorkerAction::Pause, worker)) => worker.pause().await,
        Some((WorkerAction::Resume, worker)) => worker.resume(),
        Some((WorkerAction::Run, worker)) => undone = worker.run().await.err(),
        None => {}
    }
    WorkersReply { workers: workers.statuses(), undone }
}

/// The workers that are problems of the cluster. Every user may see these, so they have no errors, which name volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TroubledWorkers {
    #[n(0)]
    pub paused: Vec<String>,
    #[n(1)]
    pub failing: Vec<String>,
}

impl TroubledWorkers {
    pub(crate) fn of(workers: &Workers) -> Self {
        let all = workers.statuses();
        let names = |is_wanted: fn(&&WorkerStatus) -> bool| {
            all.iter().filter(is_wanted).map(|worker| worker.name.clone()).collect()
        };
        Self { paused: names(|it| it.is_paused), failing: names(|it| it.keeps_failing) }
    }
}
