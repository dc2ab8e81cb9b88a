//! The driver for the Container Storage Interface (CSI), by which Kubernetes creates volumes and mounts them for pods.
//!
//! The driver keeps nothing that a restart would lose. The controller finds what a request has made by its name in the
//! metadata. A node has its notes in `/run`, which lasts as long as its disks and mounts.
//!
//! Errors are the statuses that the specification (version 1.12, `spec.md` in the repository
//! container-storage-interface/spec) asks for, in the section of each call.

// What the messages mean for Torus. These modules are pure.
pub mod features;
mod handle;
pub mod names;
mod size;
mod usage;

// The services.
mod claim_name;
pub mod claims;
mod condition;
mod controller;
mod identity;
mod keyed_lock;
mod node;
mod server;
mod service;

pub use handle::Handles;
pub use node::{Options as NodeOptions, serve_disk};
pub use server::{Role, Settings, serve};
pub use size::{SIZE_MAX, Sizes, signed};
use tonic::Status;
pub use usage::{FileSystem, Sharing, Usage};

/// The name of the driver in storage classes, unless it is installed twice.
pub const DRIVER: &str = "csi.torus";
/// The key of a volume's ticket in its context.
pub const TICKET: &str = "ticket";
/// The key of a secret that has the key of an encrypted volume.
const KEY: &str = "key";

/// The messages and services of `proto/csi.proto`.
#[expect(
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    reason = "generated"
)]
pub mod wire {
    tonic::include_proto!("csi.v1");
}

/// Those of `proto/registration.proto`.
#[expect(
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    clippy::too_many_lines,
    reason = "generated"
)]
pub mod registration {
    tonic::include_proto!("pluginregistration");
}

/// Fails if a field of a request is empty.
pub fn required<'a>(what: &str, text: &'a str) -> Result<&'a str, Status> {
    if text.is_empty() { Err(missing(what)) } else { Ok(text) }
}

/// A request lacks a field.
pub fn missing(what: &str) -> Status {
    Status::invalid_argument(format!("the request has no {what}"))
}
