//! Block sets: the live blocks of a volume, with the data of each layer of its block spec.
//!
//! The format has a `u32` kind, a `u32` length and the data of each layer, outermost first. Integers
//! are little-endian. It has no checksum, because INodes have one for each of their parts.
//!
//! | kind | layer       | data                                                           |
//! |-----:|-------------|----------------------------------------------------------------|
//! |    0 | base        | for each block its [`BlockRef`] and a `u32`, its sealed length |
//! |    1 | crc         | for each block a `u32`, the CRC-32 (IEEE) of its content       |
//! |    2 | replication | a `u32`, the number of copies                                  |
//!
//! The kinds and the order are those of CoreOS Torus, `block/blockset`.

use crate::field::{array, u32_at};
use crate::{BlockLayer, BlockLayerKind, BlockRef, BlockSpec, Seal};

const HEAD: usize = 8;
const BASE_LEN: usize = BlockRef::LEN + size_of::<u32>();

/// The live blocks of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockSet {
    spec: BlockSpec,
    blocks: Vec<LiveBlock>,
}

/// A block of a block set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LiveBlock {
    pub block: BlockRef,
    /// The sealed length of the block.
    pub length: u32,
    /// CRC-32 (IEEE) of its content, if the spec has the crc layer.
    pub crc: Option<u32>,
}

impl BlockSet {
    /// Creates an empty set.
    pub fn new(spec: BlockSpec) -> Self {
        Self { spec, blocks: Vec::new() }
    }

    /// Appends a sealed block.
    pub fn push(&mut self, block: BlockRef, seal: Seal) {
        let has_crc = self.spec.layers().iter().any(|layer| layer.kind == BlockLayerKind::Crc);
        let crc = has_crc.then_some(seal.crc);
        self.blocks.push(LiveBlock { block, length: seal.length, crc });
    }

    /// The blocks in the order of insertion.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = LiveBlock> + '_ {
        self.blocks.iter().copied()
    }

    /// Encodes the set as in the table above.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for layer in self.spec.layers() {
            let start = bytes.len();
            bytes.extend([0; HEAD]);
            let kind: u32 = match layer.kind {
                BlockLayerKind::Base => {
                    for live in &self.blocks {
                        bytes.extend(live.block.encode());
                        bytes.extend(live.length.to_le_bytes());
                    }
                    0
                }
                BlockLayerKind::Crc => {
                    let crcs = self.blocks.iter().filter_map(|live| live.crc);
                    bytes.extend(crcs.flat_map(u32::to_le_bytes));
                    1
                }
                BlockLayerKind::Replication => {
                    bytes.extend(layer.copies.unwrap_or(1).to_le_bytes());
                    2
                }
            };
            let length = u32::try_from(bytes.len() - start - HEAD).unwrap_or(u32::MAX);
            bytes[start..start + 4].copy_from_slice(&kind.to_le_bytes());
            bytes[start + 4..start + HEAD].copy_from_slice(&length.to_le_bytes());
        }
        bytes
    }

    /// Decodes the result of [`encode`](Self::encode). `None` if the bytes are not a block set.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut layers = Vec::new();
        let mut blocks = Vec::new();
        let mut crcs = None;
        while !bytes.is_empty() {
            let (head, rest) = bytes.split_at_checked(HEAD)?;
            let (data, rest) = rest.split_at_checked(u32_at(head, 4) as usize)?;
            bytes = rest;
            let (kind, copies) = match u32_at(head, 0) {
                0 => {
                    let (entries, []) = data.as_chunks::<BASE_LEN>() else { return None };
                    for entry in entries {
                        let block = BlockRef::decode(&array(entry, 0)).ok()?;
                        let length = u32_at(entry, BlockRef::LEN);
                        blocks.push(LiveBlock { block, length, crc: None });
                    }
                    (BlockLayerKind::Base, None)
                }
                1 => {
                    let (entries, []) = data.as_chunks::<4>() else { return None };
                    crcs = Some(entries);
                    (BlockLayerKind::Crc, None)
                }
                2 => (BlockLayerKind::Replication, Some(u32::from_le_bytes(data.try_into().ok()?))),
                _ => return None,
            };
            layers.push(BlockLayer { kind, copies });
        }
        if let Some(crcs) = crcs {
            if crcs.len() != blocks.len() {
                return None;
            }
            for (live, crc) in blocks.iter_mut().zip(crcs) {
                live.crc = Some(u32::from_le_bytes(*crc));
            }
        }
        Some(Self { spec: BlockSpec::new(layers).ok()?, blocks })
    }
}

#[cfg(test)]
mod tests;
