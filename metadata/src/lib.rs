//! The services that run the metadata of a cluster, and their clients. The state machine is in `torus_metadata_core`.
//!
//! The modules are layers. Each imports only from those listed before it.
//!
//! | module           | contains                                                             |
//! |------------------|----------------------------------------------------------------------|
//! | `codec`, `rpc`   | the gRPC services, their messages and channels                       |
//! | `client`         | the clients, which find the leader and retry                         |
//! | `server`         | what both services share: access control, watches, session deadlines |
//! | `member`, `temp` | the two services: a member of the Raft group, and one in memory      |

#![cfg_attr(
    not(feature = "member"),
    expect(
        dead_code,
        reason = "only the raft service uses the log, its snapshots and the members"
    )
)]

#[expect(hidden_glob_reexports, reason = "it adds gRPC to the codec of the core")]
mod codec;
mod rpc;

mod client;

mod server;

#[cfg(feature = "member")]
mod member;
mod temp;

pub use client::Client;
pub use client::admin::AdminClient;
#[cfg(feature = "member")]
pub use member::{
    Change, DiskLatency, Diverged, Entries, FormerGeneration, Member, MemberOptions, MemberState,
    Observer, PeekedStream, Readmitted, Records, StartError, Storage, Timing, Tuning,
};
#[cfg(feature = "raft")]
pub use member::{OfflineMember, RecoverError};
pub use rpc::admin::{AdminError, GroupStatus, InitOptions, Initialised, Membership, Restored};
pub use rpc::channel::is_loopback;
pub use rpc::files::{FileReport, UnwrittenFile};
pub use rpc::orders::{ReceivedOrder, receive_orders, send_order, send_order_over};
pub use rpc::workers::{TroubledWorkers, WorkerAction, WorkersReply};
pub use server::admission::Application;
pub use temp::TempService;
#[cfg(feature = "planted")]
pub use torus_metadata_core::planted::{InjectedBug, unplant};
pub use torus_metadata_core::*;

/// Activates a bug in all members of this process.
#[cfg(feature = "planted")]
pub fn plant(bug: InjectedBug) {
    planted::plant(bug);
    #[cfg(feature = "member")]
    torus_raft::IGNORES_FORKS
        .store(bug == InjectedBug::ForksIgnored, std::sync::atomic::Ordering::Relaxed);
}
