//! Hosts that are in maintenance.

use super::{Problem, ProblemCode};
use crate::clock::utc;
use crate::metadata::Metadata;

pub(super) fn of_maintenance(metadata: &Metadata) -> impl Iterator<Item = Problem> {
    metadata.maintenance.iter().map(|(host, until_ms)| {
        let message = format!(
            "host {host} is in maintenance until {}, so its blocks are not rebuilt and its \
             warnings are not sent: run 'torusctl cluster maintenance off --host {host}' if the \
             work ends earlier",
            utc(*until_ms)
        );
        ProblemCode::HostMaintenance.problem(message).about(host)
    })
}
