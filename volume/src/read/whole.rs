//! Reads a whole block with its records.

use bytes::Bytes;
use torus_blockstore::{BlockRef, ByteRange, PeerId, PoolError};

use crate::cluster::Cluster;
use crate::record::Header;
use crate::recovery::whole_records;

/// `None` if the block cannot be read now.
pub(crate) async fn read_whole(
    cluster: &Cluster,
    block: BlockRef,
    length: u32,
) -> Option<(Vec<Header>, Bytes)> {
    let read = try_read_whole(cluster, block, length).await;
    read.inspect_err(|error| tracing::info!(%error, "cannot read a block for garbage collection"))
        .ok()
}

/// The whole block and its records, from any peer with an intact copy.
async fn try_read_whole(
    cluster: &Cluster,
    block: BlockRef,
    length: u32,
) -> Result<(Vec<Header>, Bytes), PoolError> {
    let mut avoid: Vec<PeerId> = Vec::new();
    loop {
        let range = vec![ByteRange { offset: 0, length }];
        let (peer, bytes) = cluster.pool.read(block, range, avoid.clone()).await?;
        let records = whole_records(block, &bytes).and_then(|headers| {
            let content = match &cluster.cipher {
                Some(cipher) => cipher.decrypt_block(&headers, &bytes)?,
                None => bytes,
            };
            Some((headers, content))
        });
        if let Some(records) = records {
            return Ok(records);
        }
        tracing::warn!(%peer, %block, "a copy fails its checksum");
        cluster.pool.report_corrupt(peer, block);
        avoid.push(peer);
    }
}
