//! Copies outside of the cluster: schedules, backups, restores, mirrors and live imports.
//!
//! Everything runs in the daemons, each of which has one [`Agent`]. `torusctl` sends [`BackupRequest`]s to any of them. What
//! takes long becomes a [`Job`] in the metadata, which any peer can take, and continue after another one. Only an
//! [`OfflineStore`] needs no cluster.

mod day_start;
mod defaults;
mod directory;
mod error;
mod ids;
mod job;
mod records;
mod runner;
mod schedule;
mod tables;
mod world;

mod catalog;
mod manifest;
mod names;
mod segment;
mod series;
mod store;

mod cache;
mod offline;
mod send;
mod source;

mod agent;
mod jobs;
mod mirror;
mod orders;
mod task;

pub use agent::{Agent, Host};
pub use day_start::DayStart;
pub use error::Error;
pub use job::{Job, Origin, Part, Work};
pub use jobs::JOBS_WORKER;
pub use manifest::{Description, Manifest};
pub use mirror::{Mirror, Role};
pub use offline::{BackupReader, OfflineStore};
pub use orders::{Answer, BackupRequest, Choice, Intent, Proposal};
pub use records::{LastBackup, Lock, Plan, PlanKind, Point, Secret, Series, StoreSettings};
pub use runner::JobRunner;
pub use schedule::{Schedule, ScheduleError};
pub use store::Backend;
pub use tables::{Row, Tables, Value, insert};
pub use world::{World, simulate};

// Its name in earlier releases.
#[doc(hidden)]
pub use self::BackupRequest as Order;
