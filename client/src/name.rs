//! Names of volumes and snapshots on the command line: `disk`, `disk@monday`.

use std::collections::BTreeSet;

pub use torus_metadata::name::{NameError, SnapshotName, Source, by_id, id_in, shown};
pub use torus_metadata::{final_name, temporary_name};

/// The first name that is given twice, ready for a message.
pub(crate) fn repeated<'a>(mut names: impl Iterator<Item = &'a String>) -> Option<String> {
    let mut seen = BTreeSet::new();
    names.find(|name| !seen.insert(*name)).map(|name| shown(name))
}
