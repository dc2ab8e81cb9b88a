//! The metadata of a cluster: one pure state machine and the services that run it.
//!
//! The modules are layers. Each imports only from those listed before it.
//!
//! | module           | contains                                                               |
//! |------------------|------------------------------------------------------------------------|
//! | `model`          | the stored objects, commands, queries and refusals                     |
//! | `state`          | the rules by which commands change the state                           |
//! | `machine`        | what the log replicates: the state, deduplication, snapshots, backups  |
//! | `service`        | the interface for other crates, and the live view that is built on it  |
//! | `rpc`            | the gRPC services, their messages and channels                         |
//! | `client`         | the clients, which find the leader and retry                           |
//! | `server`         | what both services share: access control, watches, session deadlines   |
//! | `member`, `temp` | the two services: a member of the Raft group, and one in memory        |
//!
//! `clock`, `codec` and `planted` are below all layers.

#![cfg_attr(
    not(feature = "member"),
    expect(
        dead_code,
        reason = "only the raft service uses the log, its snapshots and the members"
    )
)]

mod clock;
mod codec;
mod planted;

mod model;

mod state;

mod machine;

mod service;

mod rpc;

mod client;

mod server;

#[cfg(feature = "member")]
mod member;
mod temp;

#[cfg(test)]
mod fixtures;

pub use client::Client;
pub use client::admin::AdminClient;
pub use clock::now_ms;
pub use machine::backup::{Backup, BackupError, BackupInfo};
#[cfg(feature = "member")]
pub use member::{
    Change, DiskLatency, Diverged, Entries, FormerGeneration, Member, MemberOptions, MemberState,
    Observer, PeekedStream, Records, StartError, Storage, Timing, Tuning,
};
#[cfg(feature = "raft")]
pub use member::{OfflineMember, RecoverError};
pub use model::{
    Activity, Answer, Applied, AuditEntry, AuthorityId, BlockForm, Candidates, Classes, Coding,
    Command, Compaction, ContentVersion, Cooling, Counters, Domains, Event, EventKind,
    FeatureLevel, Feed, Forwarding, GlobalMetadata, Group, GroupMember, Head, Healing, Incident,
    IssuedCredentials, LastKnown, LastingComplaint, Latency, Limits, Lock, LogPosition,
    Maintenance, Mark, Meter, Minute, NodeId, Obstacle, Operation, Outcome, Parent, Passage, Path,
    Peer, Presence, ProtectedKey, Provision, Query, Reading, Reason, ReasonKind, Record,
    RecordEdit, Refusal, Report, Requests, Response, Retired, Revision, Ring, RingKind,
    RingKindError, RingMember, RingVersion, Scrub, Session, SessionId, Site, SlowPeers, Snapshot,
    SnapshotId, SnapshotOwner, Step, Stopwatch, Symptoms, Table, Task, Tenancy, Token, TokenId,
    Transaction, Trashed, Volume, VolumeActivity, VolumeDefaults, VolumeEdit, VolumeFormat,
    VolumeList, VolumeSetting, Window, WriterAnswer, WriterId, WriterRequest, WriterRequestId,
    deciding_layouts, drop_while_enough, final_name, heal, host_of, layouts, machines, majority,
    obstacle, spare_domains, temporary_name,
};
pub use model::{
    Census, Findings, Gap, Home, HomePolicy, Loss, LostLog, LostPart, LostRange, Margin,
    StoreReport, VolumeState, WriterSite,
};
pub use model::{Clock, History, Past, Point, Replay, Shortening, Span, SpanLog};
#[cfg(feature = "planted")]
pub use planted::{InjectedBug, plant, unplant};
pub use rpc::admin::{AdminError, GroupStatus, InitOptions, Initialised, Membership, Restored};
pub use rpc::channel::is_loopback;
pub use rpc::files::{FileReport, UnwrittenFile};
pub use rpc::orders::{ReceivedOrder, receive_orders, send_order, send_order_over};
pub use rpc::workers::{TroubledWorkers, WorkerAction, WorkersReply};
pub use server::access::{ConnectedUser, Forbidden, Privilege, Users};
pub use service::error::Error;
pub use service::follow::follow;
pub use service::queries::Queries;
pub use service::view::{Followed, Known, PeerMap, Scope, Share, View};
pub use service::{Filter, MetadataService, Watch, WatchItem};
pub use state::{BLOCK_SIZE_MAX, State, block_size_is_valid};
pub use temp::TempService;
