//! The metadata of a cluster: one pure state machine and the services that run it.

#![cfg_attr(
    not(feature = "member"),
    expect(
        dead_code,
        reason = "only the raft service uses the log, its snapshots and the members"
    )
)]
#![cfg_attr(
    not(any(feature = "member", test)),
    expect(unused_imports, reason = "as above; tests without the feature use them")
)]

mod activity;
mod command;
mod domains;
mod error;
mod healing;
mod level;
mod model;
mod query;
mod service;

mod state;

mod deadlines;
mod dedupe;
mod history;
mod machine;

mod planted;
mod replica;

mod codec;
mod image;
mod requests;
mod rpc;

mod access;
mod admin;
mod attempts;
mod backup;
mod board;
mod client;
mod clock;
mod dial;
mod follow;
mod orders;
mod relay;
mod serve;
mod temp;
mod view;

#[cfg(feature = "member")]
mod member;

#[cfg(test)]
mod fixtures;

pub use access::{ConnectedUser, Users};
pub use activity::{
    Activity, Counters, Latency, Meter, Minute, Operation, Reading, Report, Requests, Scrub,
    Stopwatch, VolumeActivity,
};
pub use admin::{
    AdminClient, AdminError, GroupStatus, InitOptions, Initialised, Membership, Restored,
};
pub use backup::{Backup, BackupError, BackupInfo};
pub use client::Client;
pub use clock::now_ms;
pub use command::{Applied, Command, Event, EventKind, Outcome, Response};
pub use dial::is_loopback;
pub use domains::{Domains, machines, majority, spare_domains};
pub use error::{Reason, Refusal};
pub use follow::follow;
pub use healing::{Healing, Obstacle, heal};
#[cfg(feature = "member")]
pub use member::{
    Change, DiskLatency, Entries, FormerGeneration, Member, MemberOptions, MemberState, Observer,
    PeekedStream, Records, StartError, Storage, Timing, Tuning,
};
#[cfg(feature = "raft")]
pub use member::{OfflineMember, RecoverError};
pub use model::{
    AuditEntry, AuthorityId, FeatureLevel, Feed, GlobalMetadata, Group, GroupMember, Head,
    Incident, IssuedCredentials, Limits, Lock, LogPosition, NodeId, Parent, Peer, Presence,
    ProtectedKey, Provision, Record, RecordEdit, Retired, Revision, Ring, RingKind, RingKindError,
    RingMember, RingVersion, Session, SessionId, Site, Snapshot, SnapshotId, Step, Table, Task,
    Tenancy, Token, TokenId, Transaction, Trashed, Volume, VolumeEdit, VolumeSetting, Window,
    WriterAnswer, WriterId, WriterRequest, WriterRequestId, host_of,
};
pub use orders::{ReceivedOrder, receive_orders, send_order};
#[cfg(feature = "planted")]
pub use planted::{InjectedBug, plant};
pub use query::{Answer, Query, VolumeList};
pub use service::error::Error;
pub use service::queries::Queries;
pub use service::{Filter, MetadataService, Watch, WatchItem};
pub use state::{BLOCK_SIZE_MAX, State, block_size_is_valid};
pub use temp::TempService;
pub use view::{Followed, Known, PeerMap, Scope, View};
