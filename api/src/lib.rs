//! The HTTP API of a daemon. Its [operations] call those of `torus_client` with the rights of the caller, so roles, the audit
//! trail and the error codes are those of `torusctl`. The daemon says who the caller is.

mod backend;
mod call;
mod input;
mod jobs;
mod limits;
mod openapi;
mod operation;
mod operations;
mod paging;
mod precondition;
mod reply;
mod server;
mod takeover;
mod task;
mod wording;

pub use backend::{Backend, Secure};
pub use call::Credentials;
pub use openapi::description;
pub use reply::refusal;
pub use server::routes;

/// How all paths begin.
pub const PREFIX: &str = "/api/v1";
