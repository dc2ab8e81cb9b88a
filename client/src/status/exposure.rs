//! Volumes whose last writes would be lost with fewer peers or hosts than they should be.

use torus_health::{Cause, VolumeHealth};
use torus_metadata::Volume;

use super::overview::Store;

pub fn exposed(store: &Store) -> Vec<&Volume> {
    exposed_among(&store.verdicts())
}

pub(super) fn exposed_among<'a>(verdicts: &[(&'a Volume, VolumeHealth)]) -> Vec<&'a Volume> {
    verdicts.iter().filter(|(_, it)| it.causes.contains(&Cause::Exposed)).map(|it| it.0).collect()
}
