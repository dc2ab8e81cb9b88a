//! Reads what is left of blocks without an intact copy. Most pages of a damaged copy are intact.

use torus_blockstore::{BlockRef, PoolError};

use crate::Error;
use crate::block_bits::BlockBits;
use crate::cluster::Cluster;
use crate::extent::StoredRun;
use crate::record::{StoredPage, decode_header};

/// Remembers the blocks of which nothing is left.
#[derive(Default)]
pub(crate) struct Remains(BlockBits);

impl Remains {
    pub(crate) fn may_have(&self, block: BlockRef) -> bool {
        !self.0.contains(block)
    }

    /// The pages of a run that can be read, in order. Fails if a peer does not answer that may have more.
    pub(crate) async fn read(
        &mut self,
        cluster: &Cluster,
        run: StoredRun,
        is_encrypted: bool,
    ) -> Result<Vec<StoredPage>, Error> {
        if let Some(all) = self.read_whole(cluster, run, is_encrypted).await? {
            return Ok(all);
        }
        let mut pages = Vec::new();
        for at in 0..run.count {
            pages.extend(
                self.read_whole(cluster, run.part(at, 1), is_encrypted).await?.unwrap_or_default(),
            );
        }
        Ok(pages)
    }

    async fn read_whole(
        &mut self,
        cluster: &Cluster,
        run: StoredRun,
        is_encrypted: bool,
    ) -> Result<Option<Vec<StoredPage>>, Error> {
        let block = run.block;
        let [header, pages] = run.ranges(is_encrypted);
        let mut avoid = Vec::new();
        while self.may_have(block) {
            match cluster.pool.read(block, vec![header, pages], avoid.clone()).await {
                Ok((peer, bytes)) => {
                    let data = bytes.slice(bytes.len() - pages.length as usize..);
                    let header = decode_header(&bytes, block, header.offset).ok();
                    let found =
                        header.and_then(|it| run.stored_pages(&it, run.checked(&it, data)?));
                    if found.is_some() {
                        return Ok(found);
                    }
                    avoid.push(peer);
                }
                Err(PoolError::NoSuchBlock { .. }) => _ = self.0.insert(block),
                Err(PoolError::Damaged { .. }) => break,
                Err(source) => return Err(Error::Read { block, source }),
            }
        }
        Ok(None)
    }
}
