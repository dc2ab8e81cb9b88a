//! The codes of the errors of the crates below this one.

use std::error::Error;

use torus_backup::Error as BackupError;
use torus_metadata::{AdminError, Error as MetadataError, ObjectionKind, ReasonKind, Refusal};
use torus_volume::{Error as VolumeError, OpenError};

use super::code::Code;
use crate::transfer::output_error::OutputError;

/// The code of an error of a known type. `None` also if its cause decides.
pub(super) fn code_of(error: &(dyn Error + 'static)) -> Option<Code> {
    error
        .downcast_ref()
        .and_then(of_refusal)
        .or_else(|| error.downcast_ref().and_then(of_metadata))
        .or_else(|| error.downcast_ref().and_then(of_administration))
        .or_else(|| error.downcast_ref().and_then(of_opening))
        .or_else(|| error.downcast_ref().and_then(of_volume))
        .or_else(|| error.downcast_ref().and_then(of_backup))
        .or_else(|| error.downcast_ref().and_then(of_output))
}

fn of_output(error: &OutputError) -> Option<Code> {
    matches!(error, OutputError::Exists(_)).then_some(Code::AlreadyExists)
}

fn of_refusal(refusal: &Refusal) -> Option<Code> {
    use Refusal::*;
    Some(match refusal {
        Invalid(reason) => match reason.kind() {
            ReasonKind::Quota => Code::QuotaExceeded,
            ReasonKind::Protected => Code::Protected,
            ReasonKind::Conflict => Code::Conflict,
            ReasonKind::WrongState | ReasonKind::ParentDeleted => Code::WrongState,
            ReasonKind::Unsafe => Code::Unsafe,
            ReasonKind::ZeroSize | ReasonKind::SizeLimit | ReasonKind::BadValue => Code::Usage,
            _ => Code::Failed,
        },
        NoSuchVolume { .. }
        | NoSuchVolumeId { .. }
        | NoSuchSnapshot { .. }
        | NoSuchPeer
        | NoSuchRing(_)
        | NoSuchCredentials => Code::NotFound,
        AlreadyInitialised | VolumeExists { .. } | SnapshotExists { .. } => Code::AlreadyExists,
        InUse { .. } | SnapshotInUse { .. } | OldClient { .. } => Code::InUse,
        HasClones { .. } | HasSnapshots { .. } => Code::HasDependents,
        PeerInRing
        | PeerInWindow
        | ClassTooSmall { .. }
        | Refusal::CodeTooWide { .. }
        | Refusal::HomeLacksDisk { .. } => Code::Unsafe,
        NoWriter { .. }
        | SeveralWriters
        | NoCheckpoint
        | NotFilled { .. }
        | Standby { .. }
        | Refusal::EndNotInDoubt { .. } => Code::WrongState,
        StaleEpoch { .. }
        | NotLocked { .. }
        | NoSuchSession
        | RingVersion { .. }
        | Superseded
        | WindowOrder
        | HeadOrder
        | OnlyWriterShrinks
        | NoSuchRequest
        | Conflict => Code::Conflict,
        NotAdmitted(objection) => match objection.kind {
            ObjectionKind::Unsafe => Code::Unsafe,
            ObjectionKind::Unavailable => Code::Unavailable,
            ObjectionKind::NoSpace => Code::NoSpace,
        },
        NoSuchToken => Code::NotFound,
        NotInitialised => Code::NotInitialised,
        Level { .. } => Code::UpgradeNeeded,
        _ => return None,
    })
}

fn of_metadata(error: &MetadataError) -> Option<Code> {
    Some(match error {
        MetadataError::Refused(refusal) => return of_refusal(refusal),
        MetadataError::Unavailable { .. } => Code::Unavailable,
        MetadataError::NoSpace { .. } => Code::NoSpace,
        MetadataError::NotInitialised { .. } => Code::NotInitialised,
        MetadataError::Forbidden { .. } => Code::Forbidden,
        _ => return None,
    })
}

fn of_administration(error: &AdminError) -> Option<Code> {
    use AdminError::*;
    Some(match error {
        Refused(refusal) => return of_refusal(refusal),
        Unavailable { .. }
        | OutcomeUnknown { .. }
        | Unreachable { .. }
        | Damaged { .. }
        | NotReady(_)
        | UnrelatedCluster { .. }
        | OnlyOtherClusters { .. } => Code::Unavailable,
        NotInitialised { .. } => Code::NotInitialised,
        Level { .. } => Code::UpgradeNeeded,
        AlreadyMember { .. } | AddressTaken { .. } | IdentityTaken { .. } => Code::AlreadyExists,
        NoSuchMember(_) => Code::NotFound,
        LastVoter | EvenVoters { .. } => Code::Unsafe,
        Joining { .. }
        | NotAVoter(_)
        | Alone { .. }
        | HasBlocks { .. }
        | LoopbackMember { .. }
        | LoopbackApplicant { .. } => Code::WrongState,
        Forbidden { .. } => Code::Forbidden,
        _ => return None,
    })
}

fn of_opening(error: &OpenError) -> Option<Code> {
    Some(match error {
        OpenError::Metadata(error) => return of_metadata(error),
        OpenError::NoSuchVolume { .. }
        | OpenError::NoSuchSnapshot { .. }
        | OpenError::NotCovered { .. } => Code::NotFound,
        OpenError::Key { .. } => Code::BadKey,
        OpenError::InUse { .. } => Code::InUse,
        OpenError::Outdated { .. } | OpenError::TakenOver { .. } => Code::Conflict,
        OpenError::TimedOut | OpenError::EndUnknown { .. } | OpenError::NoPoint { .. } => {
            Code::Unavailable
        }
        OpenError::WentBack { .. } => Code::Unsafe,
        OpenError::NoSpace { .. } => Code::NoSpace,
        _ => return None,
    })
}

fn of_volume(error: &VolumeError) -> Option<Code> {
    Some(match error {
        VolumeError::TakenOver { .. }
        | VolumeError::WentBack
        | VolumeError::Busy
        | VolumeError::Scattered => Code::Conflict,
        VolumeError::Forbidden { .. }
        | VolumeError::Read { source: torus_blockstore::PoolError::Forbidden { .. }, .. } => {
            Code::Forbidden
        }
        VolumeError::Peers { .. } | VolumeError::NotStored { .. } => Code::Unavailable,
        VolumeError::Damaged { .. } | VolumeError::HistoryGap => Code::Damaged,
        VolumeError::NoSpace => Code::NoSpace,
        VolumeError::ReadOnly => Code::WrongState,
        VolumeError::HoldsData { .. } => Code::Unsafe,
        _ => return None,
    })
}

fn of_backup(error: &BackupError) -> Option<Code> {
    use BackupError::*;
    Some(match error {
        Metadata(error) => return of_metadata(error),
        Open(error) => return of_opening(error),
        Volume(error) => return of_volume(error),
        NoSuchStore { .. }
        | NoStoreAt { .. }
        | NoStoreThen { .. }
        | NoSuchBackup { .. }
        | NoSuchMirror { .. }
        | NoJob => Code::NotFound,
        StoreExists { .. } | NameTaken { .. } => Code::AlreadyExists,
        SeveralOrigins { .. } | NoNewest { .. } => Code::Ambiguous,
        StoreInUse => Code::InUse,
        WouldLose => Code::Unsafe,
        ReadOnly
        | AppendOnly
        | OtherStore { .. }
        | OtherImage { .. }
        | Mirror { .. }
        | KeysGone { .. }
        | AddressGone => Code::WrongState,
        Store { .. } | IncompleteList { .. } | Source { .. } | Stalled => Code::Unavailable,
        Damaged { .. } | Unreadable { .. } | LostForGood { .. } | Undecryptable { .. } => {
            Code::Damaged
        }
        Format { .. } => Code::UpgradeNeeded,
        _ => return None,
    })
}
