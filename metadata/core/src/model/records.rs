//! Records: what daemons keep about schedules, backups, mirrors, notifications and the API. The state machine does not
//! read their values. It changes them by compare-and-swap, together with the volumes that they are about.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use torus_blockstore::{Epoch, VolumeId};

use super::{ProtectedKey, Revision, SnapshotId, SnapshotOwner, Volume};

/// A kind of records. `backup/src/records.rs` has the values of most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum Table {
    #[n(0)]
    Stores,
    /// No user can query these, and backups of the metadata lack them.
    #[n(1)]
    Secrets,
    #[n(2)]
    Plans,
    /// A new generation starts without these records, as the former one may have added backups that they lack.
    #[n(3)]
    Series,
    #[n(4)]
    Jobs,
    #[n(5)]
    Mirrors,
    /// The receivers of notifications. Admins write these records and their secrets directly.
    #[n(6)]
    Receivers,
    /// Changes by the HTTP API, with their results. No user can query these, and a new generation starts without them.
    #[n(7)]
    Requests,
    /// The load and the space over the last month.
    #[n(8)]
    Trends,
    /// When the present problems began.
    #[n(9)]
    Onsets,
}

impl Table {
    /// The key of a receiver's secret is this prefix and its name. Store names have no slash, so keys cannot collide.
    pub const RECEIVER_SECRET: &str = "receiver/";

    /// The volumes that a value is about. Queries use this, and commands must not: it knows one field of the records in
    /// `backup/src/records.rs`, whose tests check that.
    pub fn volumes_of(self, value: &[u8]) -> Vec<VolumeId> {
        let field = |number| {
            let mut decoder = minicbor::Decoder::new(value);
            decoder.array()?;
            (0..number).try_for_each(|_| decoder.skip()).map(|()| decoder)
        };
        let found = match self {
            Self::Plans => field(0).and_then(|mut it| it.decode()),
            Self::Series => field(1).and_then(|mut it| Ok(vec![it.decode()?])),
            Self::Jobs => field(2).and_then(|mut it| it.decode()),
            _ => Ok(Vec::new()),
        };
        found.unwrap_or_default()
    }
}

/// A value, and the revision that has written it.
pub type Record = (Revision, ByteVec);

/// Changes that are made together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Transaction {
    #[n(0)]
    pub records: Vec<RecordEdit>,
    #[n(1)]
    pub volumes: Vec<(VolumeId, VolumeEdit)>,
}

impl Transaction {
    /// The edit of a receiver, if nothing else is changed but its secret.
    pub(crate) fn of_receiver(&self) -> Option<&RecordEdit> {
        let (first, others) = self.records.split_first()?;
        let is_secret = |it: &RecordEdit| {
            it.table == Table::Secrets
                && it.key.strip_prefix(Table::RECEIVER_SECRET) == Some(&first.key)
        };
        (first.table == Table::Receivers && others.iter().all(is_secret) && self.volumes.is_empty())
            .then_some(first)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RecordEdit {
    #[n(0)]
    pub table: Table,
    #[n(1)]
    pub key: String,
    /// The revision that the record must have. `None`: it must not exist.
    #[n(2)]
    pub former: Option<Revision>,
    /// `None` deletes it.
    #[n(3)]
    pub value: Option<ByteVec>,
}

/// A change of a volume that has a [`Feed`], or gets one.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum VolumeEdit {
    /// Creates an empty volume with the settings and the feed of this one. It must get the next ID.
    #[n(0)]
    Create(#[n(0)] Box<Volume>),
    /// Begins the epoch after this one, which fences the peer that has fed the volume before.
    #[n(1)]
    Fence(#[n(0)] Epoch),
    /// Drops everything since a snapshot; without one, all data.
    #[n(2)]
    Reset(#[n(0)] Option<SnapshotId>),
    /// The head is complete, and is kept as a snapshot.
    #[n(3)]
    Complete {
        #[n(0)]
        name: String,
        #[n(1)]
        size: u64,
        #[n(2)]
        created_ms: u64,
        #[n(3)]
        key: Option<ProtectedKey>,
    },
    /// Makes the volume a standby. With a snapshot, it must be closed and unchanged since. Without one, its writer is
    /// fenced.
    #[n(4)]
    Demote(#[n(0)] Option<SnapshotId>),
    /// Makes it an ordinary volume.
    #[n(5)]
    Release,
    /// Like `Release`, although not all data is stored.
    #[n(6)]
    Abandon,
    /// Gives the snapshot of this name an owner, now or as soon as it is taken. `None` makes it an ordinary one.
    #[n(7)]
    Claim(#[n(0)] String, #[n(1)] Option<SnapshotOwner>),
    /// Adds the volume to a mirror. `None` takes it out, together with the snapshots of the mirror.
    #[n(8)]
    SetMirror(#[n(0)] Option<String>),
}
