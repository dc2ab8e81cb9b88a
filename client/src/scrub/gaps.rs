//! Finds blocks that a volume needs and no peer has. The peers cannot: each looks only at what it has.

use std::collections::BTreeSet;

use torus_base::chain;
use torus_blockstore::{BlockRef, PoolError, VolumeId};
use torus_distributor::TcpPeers;
use torus_metadata::{Command, Peer, Snapshot, Volume};
use torus_volume::{LoadError, Services, needed_blocks};

use crate::Failure;
use crate::cluster::Cluster;
use crate::metadata::Metadata;
use crate::observer::Observer;
use crate::peers::copies::missing;
use crate::peers::probe::{data_path, statuses};

/// How often the list of a volume's blocks is read at most. Its writer may free it meanwhile.
const LOOKS: usize = 4;

/// The gaps of these volumes. While a peer is down, it only looks at those that are known to have some.
pub(super) async fn find(
    cluster: &Cluster,
    volumes: impl Iterator<Item = &Volume>,
    observer: &dyn Observer,
) -> Result<BTreeSet<BlockRef>, Failure> {
    // The scrub may have taken hours.
    let now = Metadata::without_volumes(cluster).await?;
    let do_all_answer = statuses(&now).await.values().all(Result::is_ok);
    let connection = cluster.connect_for_blocks().await?;
    let search = Search {
        cluster,
        services: &connection.services,
        path: data_path(&now.global, &now.peers),
        peers: now.peers.into_iter().filter(Peer::stores_blocks).collect(),
    };
    let mut all = BTreeSet::new();
    for volume in volumes.filter(|it| do_all_answer || it.is_incomplete) {
        match search.gaps_of(volume.id).await? {
            // A cancelled restore or import has left blocks out, and none of them is needed any more.
            Ok(gaps) if gaps.is_empty() && volume.is_incomplete => {
                cluster.execute(Command::MarkComplete(volume.id)).await?;
            }
            Ok(mut gaps) => all.append(&mut gaps),
            Err(why) => observer.warn(&format!(
                "cannot tell whether volume {} has all its blocks, so scrub it again: {why}",
                volume.name
            )),
        }
    }
    Ok(all)
}

struct Search<'a> {
    cluster: &'a Cluster,
    services: &'a Services,
    path: TcpPeers,
    peers: Vec<Peer>,
}

impl Search<'_> {
    /// A block that was only freed is not needed at the next look. So a gap is what two looks have in common.
    async fn gaps_of(&self, id: VolumeId) -> Result<Result<BTreeSet<BlockRef>, String>, Failure> {
        let (mut suspects, mut unreadable) = (None, None);
        for _ in 0..LOOKS {
            let volume = self.cluster.find_volume(id).await?;
            let Some(volume) = volume.filter(|it| it.is_incomplete || is_filled(it)) else {
                return Ok(Ok(BTreeSet::new()));
            };
            match needed_blocks(self.services, &volume).await {
                Ok(needed) => {
                    let asked = suspects.as_ref().map(|suspects| suspects & &needed);
                    let gaps = missing(&self.path, &self.peers, asked.unwrap_or(needed)).await;
                    if gaps.is_empty() || suspects.is_some() {
                        return Ok(Ok(gaps));
                    }
                    suspects = Some(gaps);
                }
                Err(LoadError::Read {
                    source: PoolError::NoSuchBlock { block } | PoolError::Damaged { block, .. },
                    ..
                }) => {
                    if unreadable.replace(block) == Some(block) {
                        return Ok(Ok([block].into()));
                    }
                }
                Err(error) => return Ok(Err(chain(&error))),
            }
        }
        Ok(Err("it changes too fast".to_owned()))
    }
}

/// Whether no restore or import has yet to store blocks of it.
fn is_filled(volume: &Volume) -> bool {
    !volume.is_loading() && volume.snapshots.iter().all(Snapshot::keeps_data)
}
