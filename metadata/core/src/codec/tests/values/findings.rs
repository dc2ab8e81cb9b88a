//! The evidence about a volume, with every field set.

use torus_blockstore::{BlockIndex, INodeIndex, PeerId, VolumeId};
use uuid::Uuid;

use crate::model::{
    Census, Findings, Gap, LogPosition, Loss, LostLog, LostPart, LostRange, Margin, Revision,
    RingVersion, SnapshotId, StoreReport, VolumeState,
};

pub(super) const STORE: StoreReport = StoreReport { is_full: true, damage: 7 };

pub(super) fn findings(number: u64) -> Findings {
    let [silent, awaited, strays, remains] =
        [1, 2, 3, 4].map(|id| [PeerId(Uuid::from_u128(id))].into());
    let backups = [(VolumeId::new(1).unwrap(), SnapshotId(number))].into();
    let ranges = vec![LostRange { span: 1..number, bytes: 2, backups }];
    let parts = vec![LostPart { snapshot: Some(SnapshotId(3)), ranges, is_map_lost: true }];
    Findings {
        lost_seconds: Some(vec![3..=7]),
        census: Census {
            revision: Revision(4),
            ring: RingVersion(5),
            silent,
            awaited,
            strays,
            margin: Margin { hosts: 1, disks: 2 },
            gap: Some(Gap::Pieces),
            lost: number,
            remains,
            is_log_exposed: true,
            end_in_doubt: Some(LogPosition {
                inode: INodeIndex(8),
                block: BlockIndex(7),
                offset: 0,
            }),
        },
        loss: Some(Loss { blocks: 6, parts, log: Some(LostLog::Cut), is_acknowledged: true }),
        since: Some((VolumeState::Damaged, number)),
        cut_before: Some(LogPosition { inode: INodeIndex(8), block: BlockIndex(9), offset: 0 }),
    }
}
