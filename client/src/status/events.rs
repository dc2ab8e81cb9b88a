//! Events: the incidents that daemons have recorded, and the changes in the audit trail, in the order of time.

use serde::Serialize;
use torus_metadata::{AuditEntry, Error, Incident, MetadataService, Queries};

#[derive(Debug, Serialize)]
pub struct Event {
    pub at_ms: u64,
    pub kind: String,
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
        let incident = |(_, Incident { at_ms, kind, subject, message })| Event {
            at_ms,
            kind,
            subject,
            message,
        };
        let change = |AuditEntry { at_ms, user, host, change }| {
            let message = format!("{change}, by {user} at {host}");
            Event { at_ms, kind: "change".to_owned(), subject: user, message }
        };
        let mut events: Vec<_> =
            incidents.into_iter().map(incident).chain(changes.into_iter().map(change)).collect();
        events.sort_by_key(|event| event.at_ms);
        Ok(events)
    }
}
