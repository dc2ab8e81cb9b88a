//! All operations. A handler takes the parameters and the body. Results of changes are small, as the metadata keeps them.

mod backups;
mod cluster;
mod snapshots;
mod trash;
mod volumes;

use std::time::Duration;

use crate::operation::Operation;

/// How long the program that has a volume open may take for a request.
const WRITER_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn all() -> impl Iterator<Item = Operation> {
    [cluster::all(), volumes::all(), trash::all(), snapshots::all(), backups::all()]
        .into_iter()
        .flatten()
}
