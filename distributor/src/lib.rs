//! Places, replicates, reads, repairs and rebalances the blocks of the cluster.
//!
//! Volumes use a [`Distributor`]. A daemon also runs a [`PeerServer`], which serves its store, and
//! a [`Rebalancer`], which repairs and moves its blocks. Guarantees, with the modules that provide
//! them:
//!
//! - The placement of a block depends only on the ring (`ring`).
//! - Data that was acknowledged as durable is on the disks of all requested peers (`write`,
//!   `server`).
//! - After a fence is acknowledged, the peer accepts no writes of older epochs (`service`).
//! - A store that has gone back in time past its last stamp is noticed before it serves writers or recoveries (`stamp`).
//! - A read fails only after all peers that may have the block were tried (`pool`).
//! - No copy is deleted because a peer did not answer (`rebalance`).
//! - The copies of a cold block are dropped only when all its pieces are verified (`rebalance::coding`).
//! - Writers stop while peers still have space for checkpoints and repair (`space`).

mod erasure;
mod ring;

#[cfg(feature = "bench")]
pub mod bench;
mod error;
mod protocol;

mod homes;
mod space;

mod condition;
mod counters;
mod delegation;
mod load;
mod outbox;
mod server;
mod service;

mod hedge;
mod intent_log;
mod outliers;
mod parts;
mod peers;
mod pool;
mod rings;
mod write;

mod disk;
mod paths;
mod rebalance;
mod session;
mod stamp;

#[cfg(test)]
mod testing;

pub use condition::{Attempt, Stall};
pub use counters::{Count, StoreCounters, Traffic};
pub use delegation::carry_out;
pub use error::{FrameError, PeerError, Refusal};
pub use homes::HomePlanner;
pub use parts::{Part, Parts};
pub use paths::PathProber;
pub use peers::tcp::{Purpose, TcpPeers};
pub use peers::{Health, HealthMap, OpenRequests, PeerFuture, Peers};
pub use pool::Distributor;
pub use protocol::hello::MAGIC;
pub use protocol::{
    Digest, DigestQuery, NameRange, Receipt, Redundancy, Relay, Request, Response, StateQuery,
    Status,
};
pub use rebalance::{REBALANCE_WORKER, Rebalancer, StoreWork};
pub use ring::Placer;
pub use ring::balance::Balancer;
pub use server::{Identity, PeerServer, ServeError, refuse};
pub use service::{Due, StoreService};
pub use session::PeerSession;
pub use space::{Usage, reserve_blocks};

// Its name in earlier releases.
#[doc(hidden)]
pub use self::StoreService as Keeper;
