//! The metadata of a cluster: its objects, the pure state machine that changes them, and the interface of the services
//! that run it. `torus_metadata` has those services, and exports all of this again. The engine needs only this crate,
//! so it is compiled without waiting for Raft and RocksDB.
//!
//! The modules are layers. Each imports only from those listed before it.
//!
//! | module    | contains                                                              |
//! |-----------|-----------------------------------------------------------------------|
//! | `model`   | the stored objects, commands, queries and refusals                    |
//! | `state`   | the rules by which commands change the state                          |
//! | `machine` | what the log replicates: the state, deduplication, snapshots, backups |
//! | `replica` | a machine that several tasks share                                    |
//! | `access`  | what users may do                                                     |
//! | `service` | the interface for other crates, and the live view that is built on it |
//!
//! `clock`, `cluster_time`, `codec` and `planted` are below all layers, and `name` is above `model`. The hidden modules are public only
//! for `torus_metadata`.

#[doc(hidden)]
pub mod access;
mod clock;
pub mod cluster_time;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod fixtures;
#[doc(hidden)]
pub mod machine;
#[doc(hidden)]
pub mod model;
pub mod name;
mod outbox;
#[doc(hidden)]
pub mod planted;
#[doc(hidden)]
pub mod replica;
#[doc(hidden)]
pub mod service;
#[doc(hidden)]
pub mod state;

pub use access::{ConnectedUser, Forbidden, Users};
pub use clock::now_ms;
pub use machine::backup::{Backup, BackupError, BackupInfo};
pub use model::{AccessId, End, Ledger, Login, LoginId, LoginKind, Term};
pub use model::{
    Activity, Answer, Applied, AuditEntry, AuthorityId, BlockForm, Candidates, Classes, Coding,
    Command, Compaction, ContentVersion, Cooling, Counters, Domains, Event, EventKind,
    FeatureLevel, Feed, Forwarding, GlobalMetadata, Group, GroupMember, Head, Healing,
    HealthReports, Incident, IssuedCredentials, LastKnown, LastingComplaint, Latency, Limits,
    LinkState, Lock, LogPosition, Maintenance, Mark, Meter, Minute, NodeId, Obstacle, Operation,
    Outcome, Parent, Path, Peer, Presence, ProtectedKey, Provision, Query, Reading, Reason,
    ReasonKind, Record, RecordEdit, Refusal, Report, Requests, Response, Retired, Revision, Ring,
    RingKind, RingKindError, RingMember, RingVersion, Scrub, Session, SessionId, Site, SlowPeers,
    Snapshot, SnapshotId, SnapshotOwner, Step, Stopwatch, Table, Task, Tenancy, Token, TokenId,
    Transaction, Trashed, Volume, VolumeActivity, VolumeDefaults, VolumeEdit, VolumeFormat,
    VolumeList, VolumeSetting, Window, WriterAnswer, WriterId, WriterRequest, WriterRequestId,
    deciding_layouts, drop_while_enough, failing_machines, final_name, heal, host_of, layouts,
    machines, majority, obstacle, spare_domains, temporary_name,
};
pub use model::{AuditId, CredentialsId, Disconnect, FaultLog, Faults, LostClient, SessionOrigin};
pub use model::{
    Census, Findings, Gap, Home, HomePolicy, Loss, LostLog, LostPart, LostRange, Margin,
    StoreReport, VolumeState, WriterSite,
};
pub use model::{Clock, History, Past, Point, Privilege, Replay, Shortening, Span, SpanLog};
pub use model::{ClusterSetting, DryRun, Effect, Force, Objection, ObjectionKind, Sacrifices};
pub use model::{Hold, Holder, Moment, SpanWrites};
pub use service::error::Error;
pub use service::follow::follow;
pub use service::queries::Queries;
pub use service::view::{Followed, Known, PeerMap, Scope, Share, View};
pub use service::{Filter, MetadataService, Watch, WatchItem};
pub use state::{BLOCK_SIZE_MAX, State, block_size_is_valid};

// The names of earlier releases.
#[doc(hidden)]
pub use self::{HealthReports as Symptoms, LinkState as Passage};
