//! Where the head or a snapshot has its pages, after all compactions. Two maps that have a page in the same place have
//! the same data there.

use std::collections::BTreeSet;

use torus_blockstore::Epoch;
use torus_metadata_core::{Head, Snapshot, Volume};

use crate::block_bits::BlockBits;
use crate::checkpoint::LoadError;
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::forwarding::Forwardings;
use crate::map::SharedMap;
use crate::{Options, Services};

pub(crate) struct Places {
    pub(crate) cluster: Cluster,
    pub(crate) map: SharedMap,
}

impl Places {
    /// Opens the map of `head`, which belongs to `snapshot`, or to the volume if there is none.
    pub(crate) async fn open(
        services: &Services,
        volume: &Volume,
        snapshot: Option<&Snapshot>,
        head: &Head,
        options: &Options,
    ) -> Result<Self, LoadError> {
        let forwardings = Forwardings::of(volume, snapshot);
        let cluster = Cluster {
            forwardings,
            map_misses: 0,
            ..Cluster::new(services, volume, Epoch(0), options, None)
        };
        let map = SharedMap::open(cluster.inodes(), volume.id, head.inode_ref(), options.map_bytes)
            .await?;
        Ok(Self { cluster, map })
    }

    /// Scans the next runs from `page` on, and returns those in `blocks`. Advances `page`; `None` at the end of the
    /// map.
    pub(crate) async fn next_in(
        &self,
        blocks: &BlockBits,
        page: &mut u64,
    ) -> Result<Option<Vec<StoredRun>>, LoadError> {
        let Some((runs, next)) = self.map.next_runs(*page).await? else { return Ok(None) };
        let runs: Vec<_> = runs.into_iter().map(|(run, _)| run).collect();
        let mut runs = self.cluster.resolve(&runs).await?.into_owned();
        runs.retain(|run| blocks.contains(run.block));
        *page = next;
        Ok(Some(runs))
    }

    /// The pages of another map's run that this map has in the same place.
    pub(crate) async fn shared(&self, run: StoredRun) -> Result<BTreeSet<u64>, LoadError> {
        let own = self.map.runs(run.page, run.count).await?;
        let own = self.cluster.resolve(&own).await?;
        let is_same = |it: &&StoredRun| **it == run.part((it.page - run.page) as u32, it.count);
        Ok(own
            .iter()
            .filter(is_same)
            .flat_map(|it| it.page..it.page + u64::from(it.count))
            .collect())
    }
}
