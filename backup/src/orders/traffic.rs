//! Counts the writes in a history for a viewer. The log has the content of the volume, so peers do not let a viewer read it.

use torus_blockstore::VolumeId;
use torus_metadata_core::{Queries, Refusal};
use torus_upkeep::VolumeHost;
use torus_volume::{Timeline, traffic};

use crate::error::Result;
use crate::{Agent, Error};

/// Each reads a block. A chart has fewer.
const SECONDS_MAX: usize = 2000;

impl Agent {
    pub(super) async fn traffic(&self, id: VolumeId, seconds: &[u64]) -> Result<Timeline> {
        if seconds.len() > SECONDS_MAX || !seconds.is_sorted() {
            return Err(Error::Invalid {
                what: "the span",
                why: "its steps must be in order, and at most 2,000",
            });
        }
        let services = self.services();
        loop {
            let found = self.tables.0.volume_by_id(id).await?;
            let (_, volume) = found.ok_or(Refusal::NoSuchVolumeId { id })?;
            match traffic(&services, &volume, seconds, &self.options).await {
                // It has moved on meanwhile.
                Err(torus_volume::Error::HistoryGone) => {}
                counted => return Ok(counted?),
            }
        }
    }
}
