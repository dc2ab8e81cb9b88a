//! The reasons why a command is invalid: every pair of texts that [`Refusal::Invalid`] carries,
//! with its number in messages. Numbers are never reused.

use minicbor::decode::{self, Decoder};
use minicbor::encode::{self, Encoder, Write};
use minicbor::{Decode, Encode};

use super::Refusal;

/// Why a command is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} is not valid: {why}")]
pub struct Reason {
    pub what: &'static str,
    pub why: &'static str,
    pub(crate) number: u32,
}

/// The categories of reasons that callers distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReasonKind {
    /// A volume would have no bytes.
    ZeroSize,
    /// A volume would be larger than any may be.
    SizeLimit,
    /// A client would exceed its quota.
    Quota,
    /// A protected snapshot would be deleted.
    Protected,
    /// The command conflicts with another one. A retry may succeed.
    Conflict,
    /// The volume is not in a state that allows the command.
    WrongState,
    /// A clone cannot leave the trash before its parent.
    ParentDeleted,
    /// The cluster would survive fewer failures.
    Unsafe,
    /// This version does not know the reason.
    Unknown,
    /// Any other value is invalid.
    BadValue,
}

impl Reason {
    pub fn kind(self) -> ReasonKind {
        match Refusal::Invalid(self) {
            Refusal::SIZE_ZERO => ReasonKind::ZeroSize,
            Refusal::SIZE_LIMIT => ReasonKind::SizeLimit,
            Refusal::QUOTA | Refusal::QUOTA_COUNT => ReasonKind::Quota,
            Refusal::PROTECTED | Refusal::MIRRORED | Refusal::POINT => ReasonKind::Protected,
            Refusal::KEY_CHANGED | Refusal::REQUEST_LIMIT => ReasonKind::Conflict,
            Refusal::PARENT_DELETED => ReasonKind::ParentDeleted,
            Refusal::FLATTEN_HEAD
            | Refusal::SNAPSHOT_LIMIT
            | Refusal::COPIES
            | Refusal::HOME_OLD_CLIENT
            | Refusal::HOME_UNUSABLE
            | Refusal::HISTORY_OLD_CLIENT
            | Refusal::HOLDS_OLD_CLIENT
            | Refusal::READER_LIMIT
            | Refusal::NO_HISTORY
            | Refusal::NOT_COVERED
            | Refusal::REPLAYING
            | Refusal::REWIND_LIMIT
            | Refusal::VOTES_SLOW => ReasonKind::WrongState,
            Refusal::VOTES_GATHER => ReasonKind::Unsafe,
            Refusal::Invalid(LATER) => ReasonKind::Unknown,
            _ => ReasonKind::BadValue,
        }
    }
}

impl<C> Encode<C> for Reason {
    fn encode<W: Write>(
        &self,
        to: &mut Encoder<W>,
        _: &mut C,
    ) -> Result<(), encode::Error<W::Error>> {
        to.u32(self.number)?.ok()
    }
}

/// Stands for the reasons of later versions.
const LATER: Reason =
    Reason { what: "the command", why: "this version does not know the reason", number: 0 };

impl<'b, C> Decode<'b, C> for Reason {
    fn decode(from: &mut Decoder<'b>, _: &mut C) -> Result<Self, decode::Error> {
        let number = from.u32()?;
        Ok(REASONS.iter().find(|reason| reason.number == number).copied().unwrap_or(LATER))
    }
}

macro_rules! reasons {
    ($($number:literal $name:ident $what:literal $why:literal)*) => {
        impl Refusal {
            $(pub const $name: Self =
                Self::Invalid(Reason { what: $what, why: $why, number: $number });)*
        }

        /// All reasons.
        pub const REASONS: &[Reason] =
            &[$(Reason { what: $what, why: $why, number: $number }),*];
    };
}

reasons! {
    1 NAME_LENGTH "the volume name" "it must have 1 to 255 characters"
    2 NAME_START "the volume name" "it must not start with '-' or '.'"
    3 NAME_CHARACTER "the volume name" "it may only contain A-Z, a-z, 0-9, '.', '_' and '-'"
    4 SIZE_ZERO "the size" "it must be more than 0"
    5 SIZE_LIMIT "the size" "the maximum is 256 TiB"
    6 BLOCK_SIZE "the block size" "it must be a power of two from 64 KiB to 32 MiB"
    7 REPLICATION "the number of copies" "it must be from 1 to 16"
    8 RING_TWICE "the ring" "it contains a disk twice"
    9 RING_WEIGHT "the ring" "a member's weight is 0"
    10 RING_EMPTY "the ring" "one of type empty cannot have members"
    11 RING_SINGLE "the ring" "one of type single must have exactly one member"
    12 PEER_ADDRESS "the disk's address" "it must have 1 to 255 characters"
    13 PEER_ZONE "the disk's zone" "it must not have more than 255 characters"
    14 SESSION_OWNER "the session's owner" "it must have 1 to 255 characters"
    15 SESSION_TTL "the session's timeout" "it must be between 100 ms and 1 hour"
    16 INODE_COUNT "the number of INode indexes" "it must be from 1 to 65536"
    17 INODE_RESERVED "the INode index" "it was not reserved"
    18 WINDOW_COUNT "the window" "it must have 1 to 65536 blocks"
    19 WINDOW_LIMIT "the window" "the volume has too many; it needs a checkpoint first"
    20 HEAD_EMPTY "the head" "a checkpoint has at least one block"
    21 VOLUMES_EXHAUSTED "the volume" "there are no volume IDs left"
    22 NOT_FOR_CLIENTS "the command" "only the leader may send it"
    23 TOO_LARGE "the command" "it is too large for a log entry"
    24 HEAD_FOREIGN "the head" "the checkpoint belongs to another volume"
    25 SNAPSHOT_NAME_LENGTH "the snapshot name" "it must have 1 to 255 characters"
    26 SNAPSHOT_NAME_START "the snapshot name" "it must not start with '-' or '.'"
    27 SNAPSHOT_NAME_CHARACTER "the snapshot name" "it may only contain A-Z, a-z, 0-9, '.', '_' and '-'"
    28 SNAPSHOT_LIMIT "the snapshot" "a volume can have at most 1024"
    29 REQUEST_GROUP_SIZE "the group" "it must have 1 to 64 volumes"
    30 REQUEST_GROUP_TWICE "the group" "it contains a volume twice"
    31 REQUEST_GROUP_TASK "the group" "only a snapshot can be requested of several volumes at once"
    32 REQUEST_LIMIT "the request" "16 others are already waiting for the volume's writer"
    33 FLATTEN_HEAD "the flatten request" "the volume has no checkpoint of its own yet"
    34 HEAL_AFTER "the delay before healing" "it must be from 10 seconds to 30 days"
    35 TOKEN "the token" "it must allow at least one use, and expire in the future"
    36 CREDENTIALS "the credentials" "they must have a new ID, and expire in the future"
    37 KEY_CHANGED "the change of the key" "someone else has changed it, or the volume is not encrypted"
    38 PROTECTED "the deletion" "a snapshot is protected; see 'torusctl snapshot list'"
    39 PARENT_DELETED "the volume" "it is a clone of a deleted volume; undelete that one first"
    40 LABEL "the label" "key and value may have up to 63 of A-Z, a-z, 0-9, '.', '_', '-' and '/'"
    41 LABEL_LIMIT "the label" "a volume can have at most 32"
    42 BANDWIDTH "the bandwidth" "it must be at least 64 KiB a second"
    43 BURST "the burst" "it must not be longer than an hour"
    44 QUOTA "the size" "the volumes of this client would exceed its --max-size; delete one, or \
                         ask an admin"
    45 QUOTA_COUNT "the volume" "a client can have created at most 1000, including those in the trash"
    46 PEER_SITE "the disk's description" "its machine may have 255 bytes, and its paths 4096"
    47 MIRRORED "the change" "a mirror needs the volume or the snapshot; see 'torusctl mirror list'"
    48 COMPRESS_ENCRYPTED "compression" "the volume is encrypted, and the sizes of compressed \
                                         data would reveal its content"
    49 COLD_AFTER "the time until data is cold" "it must be from 10 seconds to 10 years"
    50 COPIES "the number of copies" "the cluster has fewer disks that store blocks"
    51 CLUSTER_NAME "the name of the cluster" "it may have up to 63 of A-Z, a-z, 0-9, '.', '_' \
                                               and '-', and must not begin with '.' or '-'"
    52 HOME_OLD_CLIENT "the home" "a client may be too old for homes; let one upgraded client open \
                                   the volume, and stop the others"
    53 HOME_UNUSABLE "the home" "the host is down or full, and the volume has only one copy"
    54 HOME_DEFAULT "the default home" "it must be 'follow' or 'none'"
    60 VOTERS_MAX "the number of voters" "it must be 1, 3, 5, 7 or 9"
    61 VOTES_GATHER "the promotion" "fewer hosts or zones could fail; name a voter of the same \
                                     host with --instead-of"
    62 VOTES_SLOW "the promotion" "votes go to fast disks where that is as safe, so this one \
                                   would move back"
    63 HISTORY_PERIOD "the history" "it must be from 10 seconds to a year, or off"
    64 HISTORY_OLD_CLIENT "the history" "a client may be too old for it; let one upgraded client \
                                         open the volume, and stop the others"
    65 NO_HISTORY "the request" "the volume keeps no history now; see 'torusctl volume history'"
    66 NOT_COVERED "the time" "the history does not cover it; see 'torusctl volume history'"
    67 REPLAYING "the request" "the volume is still being cloned or rewound; try again when \
                                'torusctl volume info' no longer says so"
    68 POINT "the change" "the snapshot belongs to the history of the volume"
    69 REWIND_LIMIT "the rewind" "the history has too many rewinds; shorten it, or clone the volume"
    70 LOGIN "the login" "there is none with this ID, or it has ended; see 'torusctl credentials logins'"
    71 HISTORY_OFF "the setting" "the volume has no history; add a period, like --history 24h"
    72 HISTORY_MIN "the history" "its minimum must not be longer than its period; see --history-min"
    73 HOLDS_OLD_CLIENT "the request" "the volume is open in a program that is too old for it; \
                                       upgrade that program, or restart it if you have"
    74 READER_LIMIT "the request" "256 seconds of the volume are open already"
}
