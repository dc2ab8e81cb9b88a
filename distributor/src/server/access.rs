//! Which requests a user may make.

use torus_blockstore::{Append, BlockKind, BlockRef, Gather, VolumeId};
use torus_dial::Access;
use torus_metadata_core::ConnectedUser;

use crate::service::REPAIR_EPOCH;
use crate::{Relay, Request, StateQuery};

/// Admins and operators may make all requests. Others may use their volumes, and must not pretend to be a
/// daemon that repairs copies. Viewers may learn where the data of all volumes is, but not what it is.
pub(super) fn allows(user: &ConnectedUser, request: &Request) -> bool {
    if !user.is_limited() {
        return true;
    }
    let may = |volume: VolumeId, access| user.may(volume, access);
    let may_see = |volume: VolumeId| user.is_viewer() || may(volume, Access::Read);
    let may_read = |block: &BlockRef| match block.kind {
        BlockKind::INode => may_see(block.volume),
        BlockKind::Data | BlockKind::Piece(_) => may(block.volume, Access::Read),
    };
    match request {
        Request::Append(Append { block, epoch, .. })
        | Request::Relay(Relay { append: Append { block, epoch, .. }, .. })
        | Request::Seal { block, epoch, .. }
        | Request::Put { block, epoch, .. } => {
            *epoch != REPAIR_EPOCH && may(block.volume, Access::Write)
        }
        Request::Gather(Gather { block, epoch, source, .. }) => {
            *epoch != REPAIR_EPOCH && may(block.volume, Access::Write) && may_read(source)
        }
        Request::Fence { volume, .. } => may(*volume, Access::Write),
        Request::Delete { epoch, blocks } => {
            let may_write = |block: &BlockRef| may(block.volume, Access::Write);
            *epoch != REPAIR_EPOCH && blocks.iter().all(may_write)
        }
        Request::Read { block, .. } | Request::Outline(block) => may_read(block),
        Request::ReadMany(ranges) => ranges.iter().all(|(block, _)| may_read(block)),
        Request::Fetch { block } | Request::Suspect { block } => may(block.volume, Access::Read),
        Request::SyncedLength(block) => may_see(block.volume),
        Request::State(StateQuery { blocks, .. }) | Request::Parts(blocks) => {
            blocks.iter().all(|block| may_see(block.volume))
        }
        Request::List { volume, .. } => volume.map_or(user.is_viewer(), may_see),
        Request::PutPiece { .. }
        | Request::Release { .. }
        | Request::Damaged { .. }
        | Request::Digests(_) => false,
        Request::Status | Request::FullStatus | Request::Probe { .. } => true,
    }
}
