//! The space for each form in which volumes store their blocks. Pure.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::Serialize;
use torus_metadata::BlockForm;

use crate::metadata::Metadata;
use crate::peers::probe::Statuses;
use crate::peers::space::{free_as, usable_as};

/// Layouts on the same disks share their space, so their figures do not add up.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct LayoutSpace {
    /// Such as `3 copies on ssd` or `code 4+2`.
    pub name: String,
    /// In bytes of the volumes.
    pub usable: u64,
    pub free: u64,
    pub volumes: usize,
}

pub(super) fn layouts(metadata: &Metadata, statuses: &Statuses) -> Vec<LayoutSpace> {
    let (ring, mut users) = (&metadata.ring, BTreeMap::new());
    for volume in &metadata.volumes {
        for form in BTreeSet::from([volume.first_form(ring), volume.final_form(ring)]) {
            *users.entry(form).or_default() += 1;
        }
    }
    let space = |(form, volumes)| {
        let usable = usable_as(metadata, ring, &form);
        let free = free_as(metadata, statuses, &form).min(usable);
        LayoutSpace { name: name(&form), usable, free, volumes }
    };
    users.into_iter().map(space).collect()
}

fn name(form: &BlockForm) -> String {
    let class = form.class().map(|class| format!(" on {class}")).unwrap_or_default();
    match form {
        BlockForm::Copies(layout) => {
            crate::text::count(layout.copies, "copy") + &class + &crate::text::on_host(layout)
        }
        BlockForm::Pieces(coding) => format!("code {}{class}", coding.code),
    }
}
