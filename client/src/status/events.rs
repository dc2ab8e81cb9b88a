//! Events: the incidents that daemons have recorded, and the changes in the audit trail, in the order of time.

use schemars::JsonSchema;
use serde::Serialize;
use torus_metadata::{AuditEntry, Error, Incident, MetadataService, Queries};

use super::problem::Severity;

#[derive(Debug, Serialize, JsonSchema)]
pub struct Event {
    pub at_ms: u64,
    pub kind: String,
    pub severity: Severity,
    /// For a change: the user.
    subject: String,
    pub message: String,
}

/// The numbers of the last entries that were read.
#[derive(Default)]
pub struct Events {
    incident: u64,
    change: Option<u64>,
}

impl Events {
    /// At first the newest events, then those since the last call.
    pub async fn next(&mut self, meta: &dyn MetadataService) -> Result<Vec<Event>, Error> {
        let (incidents, (before, changes)) =
            (meta.incidents(self.incident).await?, meta.audit(self.change).await?);
        self.incident = incidents.last().map_or(self.incident, |(number, _)| *number);
        self.change = Some(before + changes.len() as u64);
        let incident = |(_, Incident { at_ms, kind, subject, message }): (u64, Incident)| Event {
            at_ms,
            severity: severity(&kind),
            kind,
            subject,
            message,
        };
        let change = |AuditEntry { at_ms, user, host, change, .. }| {
            let message = format!("{change}, by {user} at {host}");
            Event {
                at_ms,
                kind: "change".to_owned(),
                severity: Severity::Notice,
                subject: user,
                message,
            }
        };
        let mut events: Vec<_> =
            incidents.into_iter().map(incident).chain(changes.into_iter().map(change)).collect();
        events.sort_by_key(|event| event.at_ms);
        Ok(events)
    }
}

/// Incidents are stored with their kind alone, also by older versions.
fn severity(kind: &str) -> Severity {
    match kind {
        "data-lost" | "changes-lost" | "volume-full" | "volume-unavailable" => Severity::Critical,
        "peer-lost"
        | "client-lost"
        | "disk-failing"
        | "disk-slow"
        | "network-slow"
        | "packets-too-large"
        | "path-down"
        | "peer-flapping"
        | "majority-lost"
        | "metadata-damaged"
        | "metadata-differed"
        | "metadata-recovered"
        | "copies-missing"
        | "damage-found"
        | "full"
        | "nearly-full"
        | "backup-damaged"
        | "backup-restarted"
        | "backup-overdue"
        | "mirror-superseded"
        | "certificate-expiring"
        | "certificate-expired"
        | "credentials-expiring"
        | "credentials-expired" => Severity::Warning,
        "outage" => Severity::Critical,
        _ if kind.ends_with("-failed") => Severity::Warning,
        _ => Severity::Notice,
    }
}
