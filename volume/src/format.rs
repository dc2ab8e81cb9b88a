//! When a volume gets the [new format](VolumeFormat::New), which shuts out clients from before level 9. A writer asks for it
//! only to compress, or once the map is large enough to need patches. A peer asks only for a compaction.

use std::time::Duration;

use torus_metadata_core::{Command, FeatureLevel, Queries, Volume, VolumeFormat};

use crate::cluster::Cluster;
use crate::map::{Budget, Map};
use crate::table::Totals;
use crate::{Error, Options};

/// How long a shared volume keeps the old format after it was opened. An older client may have handed it over and may
/// return, which cannot be detected. After this time, its virtual machine has migrated.
const SHARED_DELAY: Duration = Duration::from_secs(3600);

/// The state of the volume according to the metadata.
#[derive(Clone, Copy)]
pub(crate) struct Present {
    format: VolumeFormat,
    pub(crate) is_compressed: bool,
    /// Whether the last writer may be an older client that returns to its journal.
    may_have_old_writer: bool,
}

/// The state that only the writer knows.
#[derive(Clone, Copy)]
pub(crate) struct Writing {
    /// Whether nobody has had the volume open before.
    pub(crate) is_first: bool,
    /// Whether the end of the recovered log has compressed records that are not in the map yet.
    pub(crate) has_compressed_tail: bool,
    pub(crate) open_for: Duration,
}

impl Present {
    pub(crate) fn of(volume: &Volume) -> Self {
        Self {
            format: volume.format,
            is_compressed: volume.is_compressed,
            may_have_old_writer: volume.format == VolumeFormat::Old && volume.writer.is_some(),
        }
    }
}

/// The format that a writer should ask for, if that is higher than the present one.
pub(crate) fn wanted_format(
    options: &Options,
    present: Present,
    map: &Map,
    Writing { is_first, has_compressed_tail, open_for }: Writing,
) -> Option<VolumeFormat> {
    // After a restore of older metadata, the log may have had compressed records that the format does not allow.
    let has_compressed = has_compressed_tail || map.table.totals().saved() > 0;
    let may_have_company = options.is_shared && !is_first && open_for < SHARED_DELAY;
    let is_large = map.index().live_bytes() >= options.aging.patched_from_bytes;
    let wanted = if has_compressed {
        Some(VolumeFormat::New)
    } else if options.keeps_writer {
        // Maintenance raises the format only so that a flattening can compress its copies.
        (present.is_compressed && !present.may_have_old_writer).then_some(VolumeFormat::New)
    } else if present.format == VolumeFormat::Old && may_have_company {
        None
    } else if is_large || present.is_compressed {
        Some(VolumeFormat::New)
    } else {
        Some(VolumeFormat::Upgradable)
    };
    wanted.filter(|it| *it > present.format)
}

/// Whether a compaction may have compressed pages of the map with these totals.
pub(crate) fn may_be_compressed(volume: &Volume, totals: &Totals) -> bool {
    volume.is_compressed || totals.saved() > 0
}

impl Options {
    pub(crate) fn patch_budget(&self) -> Budget {
        Budget {
            memory: self.map_bytes / 2,
            credit: self.aging.patched_from_bytes / 16,
            data_per_leaf_byte: self.aging.data_per_leaf_byte,
        }
    }
}

impl Cluster {
    /// Raises the volume's format. Does nothing if the cluster's level is too low, or older clients prevent it.
    pub(crate) async fn raise_format(self, format: VolumeFormat) -> Result<(), Error> {
        if self.view.service().level().await.is_ok_and(|level| level >= FeatureLevel::COMPACTION) {
            let volume = self.identity.volume;
            let epoch = self.identity.epoch;
            self.execute(Command::RaiseFormat { volume, epoch, format }).await?;
            // Brings the view up to date.
            self.follow().await?;
        }
        Ok(())
    }
}
