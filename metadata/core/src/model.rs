//! The objects that the metadata service stores, and the commands and queries for them.

mod activity;
mod admission;
mod audit;
mod classes;
mod cluster_settings;
mod coding;
mod command;
mod compaction;
mod domains;
mod event;
mod faults;
mod feed;
mod findings;
mod form;
mod head;
pub(crate) mod healing;
mod history;
mod holding;
mod holds;
mod home;
mod homing;
mod importing;
mod ledger;
mod level;
mod limits;
mod loss;
mod objection;
mod outcome;
mod owner;
mod placement;
mod privilege;
mod query;
mod records;
pub mod refusal;
mod request;
mod sacrifices;
mod session;
mod settings;
mod snapshot;
mod timeline;
mod volume;

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};
use torus_blockstore::{BlockSpec, DiskClass, PeerId, Split};
use torus_dial::User;

pub use self::activity::{
    Activity, Counters, HealthReports, LastingComplaint, Latency, LinkState, Meter, Minute,
    Operation, Path, Reading, Report, Requests, Scrub, Stopwatch, VolumeActivity,
};
pub use self::admission::{DryRun, Effect};
pub use self::audit::{AuditEntry, AuditId};
pub use self::classes::{Classes, Cooling, Mark};
pub use self::cluster_settings::ClusterSetting;
pub use self::coding::{Candidates, Coding};
pub use self::command::Command;
#[cfg(test)]
pub(crate) use self::command::CommandKind;
pub use self::compaction::{Compaction, Forwarding, LastKnown, VolumeFormat};
pub use self::domains::{
    Domains, drop_while_enough, failing_machines, machines, majority, spare_domains,
};
pub use self::event::{Event, EventKind};
pub use self::faults::{FaultLog, Faults};
pub use self::feed::Feed;
pub use self::findings::{Census, Findings, Gap, Margin, StoreReport, VolumeState};
pub use self::form::BlockForm;
pub use self::head::{Clock, Head, LogPosition};
pub use self::healing::{
    Healing, Maintenance, Obstacle, SlowPeers, deciding_layouts, heal, obstacle,
};
pub use self::history::{History, Moment, Past, Point, Replay, Shortening};
pub use self::holds::{Hold, Holder};
pub use self::home::{Home, HomePolicy, WriterSite};
pub use self::importing::{final_name, temporary_name};
pub use self::ledger::{AccessId, End, Ledger, Login, LoginId, LoginKind, Term};
pub(crate) use self::level::{level_of_credentials, level_with_settings};
pub use self::limits::Limits;
pub use self::loss::{Loss, LostLog, LostPart, LostRange};
pub use self::objection::{Force, Objection, ObjectionKind};
pub use self::outcome::{Applied, Outcome, Response};
pub use self::owner::SnapshotOwner;
pub use self::placement::layouts;
pub use self::privilege::Privilege;
pub use self::query::{Answer, Query, VolumeList};
pub use self::records::{Record, RecordEdit, Table, Transaction, VolumeEdit};
pub use self::refusal::{Reason, ReasonKind, Refusal};
pub use self::request::{Step, Task, WriterAnswer, WriterRequest};
pub use self::sacrifices::{Fork, FormerState, LaterChanges, LogExtent, Sacrifices};
pub use self::session::{CredentialsId, Disconnect, LostClient, Session, SessionOrigin};
pub use self::settings::{Provision, VolumeDefaults, VolumeSetting};
pub use self::snapshot::{Parent, Snapshot};
pub use self::timeline::{Span, SpanLog, SpanWrites};
pub use self::volume::{
    ContentVersion, Lock, ProtectedKey, Retired, Tenancy, Trashed, Volume, Window,
};

/// The longest name of a volume or a snapshot.
pub(crate) const NAME_MAX: usize = 255;

/// Counts the changes of the state. Each command that changes something increments it. It survives
/// a restore and is not the Raft log index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct Revision(pub u64);

/// Counts the rings of the cluster from 1. A new ring must have the next number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct RingVersion(pub u64);

/// A set of commands. Each level includes all lower ones; `level.rs` lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct FeatureLevel(pub u32);

/// Identifies one request of one client. Each new request has a higher sequence; a retry has the
/// same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct RequestId {
    #[cbor(n(0), with = "torus_blockstore::uuid_bytes")]
    pub client: uuid::Uuid,
    #[n(1)]
    pub sequence: u64,
}

/// The ID of a member of the Raft group; allocated by the group and never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct NodeId(pub u64);

/// The ID of a snapshot; counted per volume from 1, never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct SnapshotId(pub u64);

/// The ID of a [`WriterRequest`]: the revision at which it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct WriterRequestId(pub u64);

/// The ID of a client's session: the revision at which it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(transparent)]
pub struct SessionId(pub u64);

/// The random ID of the memory in which a writer keeps acknowledged writes. It survives the process, so
/// the next process with this ID continues where the former one has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct WriterId(pub u64);

macro_rules! display_number {
    ($($name:ident)*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    )*};
}
display_number!(Revision RingVersion NodeId SnapshotId WriterRequestId SessionId);

/// Settings that `init` fixes for the life of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GlobalMetadata {
    /// Random ID, chosen at `init`. Peers and clients of another cluster are rejected.
    #[cbor(n(0), with = "torus_blockstore::uuid_bytes")]
    pub cluster: uuid::Uuid,
    /// Bytes in a block: a power of two from 64 KiB to 32 MiB.
    #[n(1)]
    pub block_size: u32,
    /// The block spec of new volumes.
    #[n(2)]
    pub block_spec: BlockSpec,
}

/// Identifies a token: a hash of its secret, which is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct TokenId(#[cbor(n(0), with = "torus_blockstore::uuid_bytes")] pub uuid::Uuid);

/// Lets new peers join.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Token {
    #[n(0)]
    pub id: TokenId,
    /// Milliseconds since 1970.
    #[n(1)]
    pub created_ms: u64,
    #[n(2)]
    pub expires_ms: u64,
    /// How many peers may still join with it.
    #[n(3)]
    pub uses: u32,
}

/// Credentials that were issued to a user. The credentials carry the same data, so daemons need this record only to
/// issue, list and revoke them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct IssuedCredentials {
    #[cbor(n(0), with = "torus_blockstore::uuid_bytes")]
    pub id: uuid::Uuid,
    #[n(1)]
    pub user: User,
    /// Milliseconds since 1970.
    #[n(2)]
    pub created_ms: u64,
    #[n(3)]
    pub expires_ms: u64,
    #[n(4)]
    pub is_revoked: bool,
    /// The authority that last signed the credentials.
    #[n(5)]
    pub authority: Option<AuthorityId>,
}

/// The fingerprint of an authority of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct AuthorityId(#[cbor(n(0), with = "torus_blockstore::uuid_bytes")] pub uuid::Uuid);

/// Something that has happened to the cluster. `torusctl events` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Incident {
    /// Milliseconds since 1970, by the clock of the daemon that has noticed it.
    #[n(0)]
    pub at_ms: u64,
    /// The type of the incident, such as `peer-lost`.
    #[n(1)]
    pub kind: String,
    /// What it is about, such as `peer 3`. The last incident of a subject gives its current state.
    #[n(2)]
    pub subject: String,
    #[n(3)]
    pub message: String,
}

/// A storage node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Peer {
    #[n(0)]
    pub id: PeerId,
    /// Where it listens, `HOST:PORT`.
    #[n(1)]
    pub address: String,
    /// The failure domain that the operator gave it; may be empty.
    #[n(2)]
    pub zone: String,
    /// Size of its store, in blocks. 0: it only votes on the metadata.
    #[n(3)]
    pub size_blocks: u64,
    /// Its ID in the Raft group, once it is a learner or voter.
    #[n(4)]
    pub node: Option<NodeId>,
    /// Whether it serves its blocks. The state machine sets it.
    #[n(5)]
    #[cbor(default)]
    pub presence: Presence,
    /// Where the peer runs. `None` until it has [reported that](crate::Command::DescribePeer).
    #[n(6)]
    pub site: Option<Site>,
    /// The first ring version after the peer's store returned with an earlier state. The state machine sets it.
    #[n(7)]
    pub went_back: Option<RingVersion>,
    /// The state of its store. `None` until the first [report](crate::Command::ReportStore).
    #[n(8)]
    pub store: Option<StoreReport>,
    /// `None` while its disk has had none lately.
    #[n(9)]
    pub faults: Option<FaultLog>,
}

/// Whether a peer serves its blocks, according to its own session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Presence {
    /// It has had no session yet.
    #[default]
    #[n(0)]
    Unknown,
    #[n(1)]
    Present(#[n(0)] SessionId),
    /// Its session ended this long ago, in milliseconds. The time is counted in steps, and not at
    /// all during maintenance, without a majority, or after the peer was marked as away.
    #[n(2)]
    Absent {
        #[n(0)]
        ms: u64,
    },
}

impl Presence {
    pub fn session(self) -> Option<SessionId> {
        if let Self::Present(session) = self { Some(session) } else { None }
    }
}

impl fmt::Display for Presence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "unknown",
            Self::Present(_) => "present",
            Self::Absent { .. } => "absent",
        })
    }
}

impl Presence {
    pub(crate) fn absent_ms(self) -> Option<u64> {
        match self {
            Self::Absent { ms } => Some(ms),
            Self::Unknown | Self::Present(_) => None,
        }
    }
}

/// Where a daemon runs, as it reports itself. Only the class affects placement. Unknown strings are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Site {
    /// Identifies the machine. It is the same for all daemons on it, whatever their addresses.
    #[n(0)]
    pub machine: String,
    /// The absolute path of the data directory.
    #[n(1)]
    pub data_dir: String,
    /// The device that holds the data directory, such as `/dev/sdb1`.
    #[n(2)]
    pub device: String,
    #[n(3)]
    pub class: Option<DiskClass>,
    /// What the host calls itself, if its address is a number. From level 11 on.
    #[n(4)]
    pub host_name: Option<String>,
}

/// The host of `HOST:PORT`.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

impl Peer {
    /// A newly registered peer.
    pub fn new(id: PeerId, address: String, zone: String, size_blocks: u64) -> Self {
        let presence = Presence::Unknown;
        Self {
            id,
            address,
            zone,
            size_blocks,
            node: None,
            presence,
            site: None,
            went_back: None,
            store: None,
            faults: None,
        }
    }

    /// The host in its address.
    pub fn host(&self) -> &str {
        host_of(&self.address)
    }

    /// The peer's failure domain: its host, prefixed with its zone if it has one.
    pub fn failure_domain(&self) -> String {
        let host = self.host();
        if self.zone.is_empty() { host.to_owned() } else { format!("{}/{host}", self.zone) }
    }

    pub fn has_failing_disk(&self) -> bool {
        self.faults.as_ref().is_some_and(FaultLog::is_failing)
    }

    /// Whether it has a store.
    pub fn stores_blocks(&self) -> bool {
        self.size_blocks > 0
    }

    /// Whether it may have forgotten flushed writes to this window, because its store has gone back in time.
    pub fn may_have_forgotten(&self, window: &Window) -> bool {
        self.went_back.is_some_and(|ring| window.ring < ring) && !window.excluded.contains(&self.id)
    }

    /// Whether the peer may have forgotten writes to any window that the volume still has.
    pub fn is_behind_with(&self, volume: &Volume) -> bool {
        volume.windows.iter().any(|window| self.may_have_forgotten(window))
    }
}

/// How a ring spreads blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
#[cbor(index_only)]
pub enum RingKind {
    /// No peer stores blocks.
    #[n(0)]
    Empty,
    /// One peer stores all blocks.
    #[n(1)]
    Single,
    /// CRC-32 of the block reference modulo the number of peers.
    #[n(2)]
    Mod,
    /// Consistent hashing, weighted by size.
    #[n(3)]
    Ketama,
}

impl fmt::Display for RingKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Empty => "empty",
            Self::Single => "single",
            Self::Mod => "mod",
            Self::Ketama => "ketama",
        })
    }
}

/// An unknown ring type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no ring type {name:?}; the types are empty, single, mod and ketama")]
pub struct RingKindError {
    pub name: String,
}

impl FromStr for RingKind {
    type Err = RingKindError;

    fn from_str(name: &str) -> Result<Self, RingKindError> {
        let all = [Self::Empty, Self::Single, Self::Mod, Self::Ketama];
        let found = all.into_iter().find(|kind| kind.to_string() == name);
        found.ok_or_else(|| RingKindError { name: name.to_owned() })
    }
}

/// One peer's place in a ring.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RingMember {
    #[n(0)]
    pub peer: PeerId,
    /// Its share of the points of the ring: its [size](Self::size()), corrected so that all members fill evenly.
    #[n(1)]
    pub weight: u64,
    #[n(2)]
    pub zone: String,
    /// Whether its blocks are placed on other peers until it returns. It keeps its copies, which are valid again then.
    #[n(3)]
    #[cbor(default)]
    pub is_away: bool,
    /// The class of the peer when this version of the ring was made. The state machine sets it.
    #[n(4)]
    pub class: Option<DiskClass>,
    /// The size before the correction of the weight. `None` if the weight was never corrected.
    #[n(5)]
    pub size: Option<u64>,
    /// Whether the disk was [failing](FaultLog::is_failing) when this version of the ring was made. The state machine sets it.
    /// `None` stands for false, so that older members encode the same state.
    #[n(6)]
    pub is_failing: Option<bool>,
}

impl RingMember {
    /// In blocks: the size of its store, unless an operator has set another.
    pub fn size(&self) -> u64 {
        self.size.unwrap_or(self.weight)
    }

    /// Sets the size, and scales the weight so that its correction is preserved.
    pub fn resize(&mut self, size: u64) {
        let weight =
            (u128::from(self.weight) * u128::from(size)).div_ceil(self.size().max(1).into());
        self.weight = weight.try_into().unwrap_or(u64::MAX);
        self.size = self.size.and(Some(size));
    }

    /// A member that is not away.
    pub fn new(peer: PeerId, weight: u64, zone: String) -> Self {
        Self { peer, weight, zone, is_away: false, class: None, size: None, is_failing: None }
    }
}

/// A collection of peers over which blocks are distributed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Ring {
    #[n(0)]
    pub version: RingVersion,
    #[n(1)]
    pub kind: RingKind,
    /// How many peers hold each block.
    #[n(2)]
    pub replication: u32,
    #[n(3)]
    pub members: Vec<RingMember>,
    /// The rule for splitting copies over zones. From level 10 on, the first ring change that needs it sets it, so that
    /// an upgrade moves no blocks.
    #[n(4)]
    pub split: Option<Split>,
}

impl Ring {
    /// The members that are not away.
    pub fn present(&self) -> Vec<PeerId> {
        self.members.iter().filter(|member| !member.is_away).map(|member| member.peer).collect()
    }
}

/// The Raft group according to the log: the same on every member, even where Raft itself is ahead.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Group {
    /// Maximum number of voters; odd.
    #[n(0)]
    pub voters_max: u32,
    /// Sorted by node.
    #[n(1)]
    pub members: Vec<GroupMember>,
    /// A change of the voters is in progress.
    #[n(2)]
    pub joint: bool,
}

impl Group {
    /// The default of [`voters_max`](Self::voters_max).
    pub const VOTERS_MAX: u32 = 5;
}

impl Default for Group {
    fn default() -> Self {
        Self { voters_max: Self::VOTERS_MAX, members: Vec::new(), joint: false }
    }
}

/// One member of the Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct GroupMember {
    #[n(0)]
    pub node: NodeId,
    /// Where it listens, `HOST:PORT`.
    #[n(1)]
    pub address: String,
    #[n(2)]
    pub votes: bool,
}

impl From<torus_base::Member> for GroupMember {
    fn from(torus_base::Member { node, address, role, .. }: torus_base::Member) -> Self {
        Self { node: NodeId(node), address, votes: role == torus_base::Role::Voter }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemons_of_one_host_fail_together() {
        let domain = |address: &str, zone: &str| {
            let id = crate::fixtures::peer_id(1);
            Peer::new(id, address.to_owned(), zone.to_owned(), 1).failure_domain()
        };
        assert_eq!(domain("10.0.0.1:40000", ""), "10.0.0.1");
        assert_eq!(domain("[fd00::1]:40000", ""), "[fd00::1]");
        assert_eq!(domain("10.0.0.1:40000", "rack-7"), "rack-7/10.0.0.1");
    }

    #[test]
    fn ring_kinds_round_trip() {
        for name in ["empty", "single", "mod", "ketama"] {
            assert_eq!(name.parse::<RingKind>().unwrap().to_string(), name);
        }
        let error = "union".parse::<RingKind>().unwrap_err().to_string();
        assert_eq!(
            error,
            "there is no ring type \"union\"; the types are empty, single, mod and ketama"
        );
    }
}
