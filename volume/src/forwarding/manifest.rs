//! The block that lists the sources of a forwarding. It also has all that the metadata knows of the forwarding, so that it can
//! be found again. Integers are little-endian.
//!
//! | offset | size | field   | meaning                                                              |
//! |-------:|-----:|---------|----------------------------------------------------------------------|
//! |      0 |    4 | magic   | `TFWD`                                                               |
//! |      4 |    4 | version | 1                                                                    |
//! |      8 |   32 | fields  | u64 ID, keeper, INode index of the map, and number of targets        |
//! |     40 |    8 | owner   | INode index of the checkpoint whose pages it has                     |
//! |     48 |   32 | group…  | the [`BlockRef`] of the first of 64 blocks; a bit for each source    |
//! |    end |    4 | CRC     | CRC-32 of all before it                                              |

use torus_blockstore::field::{Field, decode, encode};
use torus_blockstore::{BlockIndex, BlockKind, BlockRef, ByteRange, INodeIndex, VolumeId};
use torus_metadata_core::{Forwarding, SnapshotId};

use super::marked;
use crate::block_bits::BlockBits;
use crate::checkpoint::{INodeStore, LoadError};

const KIND: ([u8; 4], u32) = (*b"TFWD", 1);
const FIXED: usize = 52;
const GROUP_LEN: usize = 32;
/// The block index of a manifest. It cannot collide, as no INode has that many blocks.
const INDEX: BlockIndex = BlockIndex(1 << 62);

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) forwarding: Forwarding,
    pub(crate) owner: INodeIndex,
    pub(crate) sources: BlockBits,
}

pub(crate) fn manifest_block(volume: VolumeId, id: INodeIndex) -> BlockRef {
    BlockRef { volume, kind: BlockKind::INode, inode: marked(volume, id).inode, index: INDEX }
}

impl Manifest {
    pub(crate) fn new(
        id: INodeIndex,
        keeper: SnapshotId,
        map: INodeIndex,
        targets: u64,
        owner: INodeIndex,
        sources: BlockBits,
    ) -> Self {
        let length = (FIXED + sources.groups().len() * GROUP_LEN) as u32;
        Self {
            forwarding: Forwarding { id, keeper, map, length, sources: sources.len(), targets },
            owner,
            sources,
        }
    }

    /// How many [groups](BlockBits::groups) of sources fit into a block. They also limit the number of targets.
    pub(crate) fn groups_max(block_size: u32) -> usize {
        ((block_size as usize - FIXED) / GROUP_LEN).min(1 << 15)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let Forwarding { id, keeper, map, targets, .. } = self.forwarding;
        let mut out = encode(&(
            KIND,
            [id.0, keeper.0, map.0, targets, self.owner.0],
            self.sources.groups().collect::<Vec<_>>(),
        ));
        crc32fast::hash(&out).put(&mut out);
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (fields, _) = bytes
            .split_last_chunk()
            .filter(|(fields, crc)| **crc == crc32fast::hash(fields).to_le_bytes())?;
        let (kind, [id, keeper, map, targets, owner], groups) =
            decode::<(([u8; 4], u32), _, Vec<_>)>(fields)?;
        let mut sources = BlockBits::default();
        sources.add_groups(groups);
        (kind == KIND).then(|| {
            Self::new(
                INodeIndex(id),
                SnapshotId(keeper),
                INodeIndex(map),
                targets,
                INodeIndex(owner),
                sources,
            )
        })
    }
}

impl INodeStore {
    /// Reads a manifest from any peer with an intact copy.
    pub(crate) async fn manifest(
        &self,
        volume: VolumeId,
        id: INodeIndex,
        length: u32,
    ) -> Result<Manifest, LoadError> {
        let block = manifest_block(volume, id);
        let mut avoid = Vec::new();
        loop {
            let read =
                self.pool.read(block, vec![ByteRange { offset: 0, length }], avoid.clone()).await;
            let (peer, bytes) =
                read.map_err(|source| LoadError::Read { inode: marked(volume, id), source })?;
            if let Some(manifest) = Manifest::decode(&bytes).filter(|it| it.forwarding.id == id) {
                return Ok(manifest);
            }
            tracing::warn!(%peer, %block, "a copy fails its checksum");
            self.pool.report_corrupt(peer, block);
            avoid.push(peer);
        }
    }

    /// Passes all blocks of these forwardings to `found`. Returns their sources. Tables and earlier forwardings name
    /// these, but only a history can still need them.
    pub(crate) async fn forwarded(
        &self,
        volume: VolumeId,
        forwardings: &[Forwarding],
        mut found: impl FnMut(BlockRef),
    ) -> Result<BlockBits, LoadError> {
        let mut sources = BlockBits::default();
        for Forwarding { id, map, length, .. } in forwardings {
            sources.add_groups(self.manifest(volume, *id, *length).await?.sources.groups());
            found(manifest_block(volume, *id));
            self.blocks(marked(volume, *map), volume, |_| true, &mut found).await?;
        }
        Ok(sources)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes_and_every_flipped_one() {
        let first = BlockRef {
            volume: VolumeId::new(1).unwrap(),
            kind: BlockKind::Data,
            inode: INodeIndex(2),
            index: BlockIndex(64),
        };
        let sources = [64, 66]
            .map(|index| BlockRef { index: BlockIndex(index), ..first })
            .into_iter()
            .collect();
        let manifest =
            Manifest::new(INodeIndex(3), SnapshotId(4), INodeIndex(5), 6, INodeIndex(7), sources);
        let mut bytes = manifest.encode();
        let fields = [3_u64, 4, 5, 6, 7].map(u64::to_le_bytes).concat();
        assert_eq!(
            bytes[..80],
            [b"TFWD\x01\0\0\0", &fields[..], &first.encode(), &5_u64.to_le_bytes()].concat()
        );
        assert_eq!(
            (bytes.len(), Manifest::decode(&bytes)),
            (manifest.forwarding.length as usize, Some(manifest))
        );
        for at in 0..bytes.len() {
            bytes[at] ^= 1;
            assert_eq!(Manifest::decode(&bytes), None);
            bytes[at] ^= 1;
        }
    }
}
