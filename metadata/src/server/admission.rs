//! Hands the changes that can cost availability or data to the daemon, which judges them.
//!
//! That takes the states of volumes and the answers of peers, which this crate does not know. A service whose daemon does
//! not take part, as in tests and simulations, admits every change.

use std::sync::OnceLock;

use tokio::sync::{mpsc, oneshot};

use crate::model::{Effect, Force, Objection, Refusal};
use crate::rpc::Failure;

/// A change that waits for its verdict. Nobody waits any more once `answer` is closed.
pub struct Application {
    pub effect: Effect,
    /// The objections that this overrules may be left out.
    pub force: Force,
    pub answer: oneshot::Sender<Vec<Objection>>,
}

#[derive(Default)]
pub(crate) struct Assessor(OnceLock<mpsc::Sender<Application>>);

impl Assessor {
    /// Only the first receiver gets any applications.
    pub(crate) fn subscribe(&self) -> mpsc::Receiver<Application> {
        let (sender, receiver) = mpsc::channel(16);
        self.0.get_or_init(|| sender);
        receiver
    }

    pub(crate) fn is_present(&self) -> bool {
        self.0.get().is_some()
    }

    pub(crate) async fn objections(
        &self,
        effect: Effect,
        force: Force,
    ) -> Result<Vec<Objection>, Failure> {
        let Some(sender) = self.0.get().filter(|_| effect != Effect::default()) else {
            return Ok(Vec::new());
        };
        let (answer, objections) = oneshot::channel();
        // The daemon is shutting down.
        sender.send(Application { effect, force, answer }).await.or(Err(Failure::Unavailable))?;
        objections.await.or(Err(Failure::Unavailable))
    }

    /// The refusal of a change with this effect, if any. `effect` may be a refusal already.
    pub(crate) async fn refusal(
        &self,
        effect: Result<Effect, Refusal>,
        force: Force,
    ) -> Result<Option<Refusal>, Failure> {
        let objections = match effect {
            Ok(effect) => self.objections(effect, force).await?,
            Err(refusal) => return Ok(Some(refusal)),
        };
        let first = objections.into_iter().find(|objection| objection.holds(force));
        Ok(first.map(|objection| Refusal::NotAdmitted(Box::new(objection))))
    }

    /// All objections to a change with this effect.
    pub(crate) async fn dry_run(
        &self,
        effect: Result<Effect, Refusal>,
    ) -> Result<Result<Vec<Objection>, Refusal>, Failure> {
        match effect {
            Ok(effect) => self.objections(effect, Force::No).await.map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        }
    }
}
