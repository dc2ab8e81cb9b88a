//! Tells the operators what has happened to this member while it was not running.

use std::sync::Arc;
use std::time::Duration;
use torus_base::retry;

use super::core::Core;
use crate::model::{Command, Incident};
use crate::now_ms;
use crate::service::MetadataService;
use crate::service::error::Error;

const RETRY: Duration = Duration::from_secs(1);

/// An incident of this member, which is also logged.
pub(super) fn note(core: &Core, kind: &str, message: String) -> Incident {
    tracing::warn!("{message}");
    let subject = core.options.address.clone();
    Incident { at_ms: now_ms(), kind: kind.to_owned(), subject, message }
}

/// Records the incident, as soon as the member can reach the leader.
pub(super) async fn report(core: Arc<Core>, incident: Incident) {
    let client = core.client();
    let record = || client.execute(Command::RecordIncident(incident.clone()));
    // A cluster of an early level refuses it, as it has no incidents.
    drop(retry(RETRY, record, |error| !matches!(error, Error::Refused(_))).await);
}
