//! Asks the leader whether it would admit a change. Operations have no checks of their own: the leader
//! [assesses](crate::assessment) each of their steps again when it makes it.

use torus_metadata::{DryRun, Effect, FeatureLevel, Force, Objection};

use crate::Failure;
use crate::advice::refused;
use crate::assessment::assess;
use crate::cluster::{Cluster, Rehearsed, overrule};

/// How a dry run has ended, unless the change would be refused.
#[derive(Debug)]
pub enum Rehearsal<T> {
    /// The change would be made, in spite of these objections.
    Admitted(Vec<Objection>),
    /// The operation has found nothing to change, and has this result.
    Needless(T),
}

/// Runs an operation up to its first change, and asks the leader about that instead of making it.
pub async fn dry_run<T>(
    cluster: &Cluster,
    operation: impl AsyncFnOnce(&Cluster) -> Result<T, Failure>,
) -> Result<Rehearsal<T>, Failure> {
    match operation(&cluster.rehearsing()).await {
        Ok(result) => Ok(Rehearsal::Needless(result)),
        Err(failure) => match failure.cause() {
            Some(Rehearsed(overruled)) => Ok(Rehearsal::Admitted(overruled.clone())),
            None => Err(failure),
        },
    }
}

/// All objections to a change. With a `force`, this fails unless the user may make the change at that level.
pub(crate) async fn objections(
    cluster: &Cluster,
    effect: Effect,
    force: Option<Force>,
) -> Result<Vec<Objection>, Failure> {
    match cluster.check_level(FeatureLevel::ADMISSION).await? {
        Ok(()) => cluster.objections(DryRun::Effect(effect), force).await,
        // During an upgrade the leader may be too old, so the same check runs here, with what this user can see.
        Err(_) => Ok(Box::pin(assess(cluster, &effect, Force::No)).await),
    }
}

/// Fails if an operation with this effect would be refused at any of its steps. Returns the objections that `force`
/// overrules. A dry run ends here.
pub(crate) async fn admit(
    cluster: &Cluster,
    effect: Effect,
    force: Force,
) -> Result<Vec<Objection>, Failure> {
    let objections = objections(cluster, effect, Some(force)).await?;
    let overruled = overrule(objections, force).map_err(|refusal| refused(&refusal))?;
    if cluster.is_dry_run { Err(Rehearsed(overruled).into()) } else { Ok(overruled) }
}
