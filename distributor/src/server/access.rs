//! Which requests a user may make.

use torus_blockstore::{Append, BlockRef, VolumeId};
use torus_dial::Access;
use torus_metadata_core::ConnectedUser;

use crate::service::REPAIR_EPOCH;
use crate::{Request, StateQuery};

/// Admins and operators may make all requests. Others may use their volumes, and must not pretend to be a
/// daemon that repairs copies.
pub(super) fn allows(user: &ConnectedUser, request: &Request) -> bool {
    if !user.is_limited() {
        return true;
    }
    let may = |volume: VolumeId, access| user.may(volume, access);
    let may_read = |block: &BlockRef| may(block.volume, Access::Read);
    match request {
        Request::Append(Append { block, epoch, .. })
        | Request::Seal { block, epoch, .. }
        | Request::Put { block, epoch, .. } => {
            *epoch != REPAIR_EPOCH && may(block.volume, Access::Write)
        }
        Request::Fence { volume, .. } => may(*volume, Access::Write),
        Request::Delete { epoch, blocks } => {
            let may_write = |block: &BlockRef| may(block.volume, Access::Write);
            *epoch != REPAIR_EPOCH && blocks.iter().all(may_write)
        }
        Request::Read { block, .. }
        | Request::Fetch { block }
        | Request::Suspect { block }
        | Request::SyncedLength(block) => may_read(block),
        Request::ReadMany(ranges) => ranges.iter().all(|(block, _)| may_read(block)),
        Request::State(StateQuery { blocks, .. }) | Request::Parts(blocks) => {
            blocks.iter().all(may_read)
        }
        Request::List { volume, .. } => volume.is_some_and(|volume| may(volume, Access::Read)),
        Request::PutPiece { .. } | Request::Release { .. } | Request::Damaged { .. } => false,
        Request::Status | Request::FullStatus | Request::Probe { .. } => true,
    }
}
