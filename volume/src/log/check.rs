//! The costly invariants of the log. The cheap ones are asserted where the log changes.

use torus_blockstore::BlockIndex;

use super::Log;

impl Log {
    /// `windows_end` is the index after the committed windows.
    pub(crate) fn check(&self, windows_end: BlockIndex) {
        let open = self.open.iter().map(|block| block.block.index);
        let blocks = open.chain(self.blocks_left.iter().map(|(index, _)| *index));
        assert!(
            blocks.chain([windows_end]).is_sorted_by(|a, b| a < b),
            "blocks are out of order, or beyond the committed windows"
        );
        let mut unacknowledged = 0;
        let mut sequence = self.durable;
        for (position, open) in self.open.iter().enumerate() {
            let block = open.block;
            assert!(open.durable <= open.acknowledged, "{block} is durable but not acknowledged");
            assert!(open.acknowledged <= open.length, "{block} is acknowledged beyond its end");
            assert!(open.length <= self.identity.block_size, "{block} is too long");
            match open.seal {
                Some(seal) => {
                    assert_eq!(seal.length, open.length, "{block} has grown after its seal")
                }
                None => assert_eq!(position + 1, self.open.len(), "{block} still takes records"),
            }
            // So `durable` never passes a record that is not on the disks of all its peers.
            for (_, record) in &open.records {
                sequence += 1;
                assert_eq!(*record, sequence, "a record of {block} is missing or repeated");
            }
            unacknowledged += (open.length - open.acknowledged) as usize;
        }
        assert_eq!(sequence, self.sequence, "the last records are neither durable nor tracked");
        assert_eq!(unacknowledged, self.unacknowledged, "the bytes in flight");
    }
}
