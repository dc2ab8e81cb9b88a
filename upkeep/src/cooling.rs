//! Makes data cold early while this peer is nearly full, if that frees its space.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use torus_base::{Run, Worker, WorkerError, poll_while};
use torus_blockstore::{DiskClass, PeerId, VolumeId};
use torus_distributor::StoreService;
use torus_metadata_core::{Command, FeatureLevel, Known, Queries, View, Volume};

const INTERVAL: Duration = Duration::from_millis(500);
/// The pause between two marks, per stored block. Each new mark makes all peers count their blocks.
const REST_MICROS: u64 = 20;

pub(crate) struct Cooler {
    pub(crate) store_service: Arc<StoreService>,
    pub(crate) view: View,
    pub(crate) this_peer: PeerId,
}

impl Cooler {
    /// The volumes for which early cooling would free space on this peer. `None` if there are none.
    fn due(&self, known: &Known) -> Option<Vec<VolumeId>> {
        let ring = known.ring.as_ref().filter(|_| self.store_service.usage().is_nearly_full())?;
        let class = known.peers.as_ref()?.get(&self.this_peer)?.class();
        let volumes = known.all.as_ref()?.volumes.values();
        let young = volumes.filter(|it| it.is_cooling() && it.trashed.is_none());
        let due: Vec<_> =
            young.filter(|it| relieves(it, it.copies(ring), class)).map(|it| it.id).collect();
        (!due.is_empty()).then_some(due)
    }
}

/// Whether the data of a volume takes less space on disks of this class once it is cold.
fn relieves(Volume { classes, .. }: &Volume, copies: u32, class: Option<&DiskClass>) -> bool {
    let is_here = classes.class.is_none() || classes.class.as_ref() == class;
    is_here && classes.cooling_frees(copies, class)
}

impl Worker for Cooler {
    fn name(&self) -> &'static str {
        "cooling"
    }

    async fn wait(&mut self) {
        let rest = Duration::from_micros(REST_MICROS * self.store_service.store().stored_blocks());
        sleep(rest.max(INTERVAL)).await;
        poll_while(INTERVAL, || self.due(&self.view.read()).is_none()).await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        let Some(due) = self.due(&self.view.read()) else { return Ok(()) };
        if self.view.service().level().await? < FeatureLevel::ROOM {
            return Err(WorkerError::until_upgraded());
        }
        for volume in due {
            self.view.service().execute(Command::CoolNow(volume)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use torus_blockstore::BlockSpec;

    use super::*;

    #[test]
    fn data_becomes_cold_early_only_for_the_disks_that_gain() {
        let gains = |class: Option<&str>, cold: Option<&str>, code: &str, copies| {
            let mut volume =
                Volume::new(VolumeId::new(1).unwrap(), "v".to_owned(), 4096, BlockSpec::default());
            volume.classes.class = class.map(|it| it.parse().unwrap());
            volume.classes.cold_class = cold.map(|it| it.parse().unwrap());
            volume.classes.cold_code = code.parse().ok();
            ["ssd", "hdd"].map(|it| relieves(&volume, copies, it.parse().ok().as_ref()))
        };
        assert_eq!(gains(None, None, "2+2", 3), [true, true]);
        assert_eq!(gains(None, None, "2+2", 2), [false, false]);
        assert_eq!(gains(None, Some("hdd"), "off", 3), [true, false]);
        assert_eq!(gains(Some("ssd"), Some("hdd"), "2+1", 3), [true, false]);
    }
}
