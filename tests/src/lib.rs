//! The harness of the system tests: it runs clusters of built binaries and their clients on
//! loopback.
//!
//! The harness uses no crate of the project. It knows Torus only by its command lines, its JSON
//! output and the NBD protocol, like an operator's script. A failure is a panic that names the
//! awaited state and the last one seen, followed by the logs of all processes. No process outlives
//! its test: a [`Cluster`] kills its processes when it is dropped, and the kernel kills them if the
//! test itself is killed.
#![expect(clippy::print_stdout, reason = "a failed test must show its seed")]
#![expect(clippy::print_stderr, reason = "a failed test must show its logs")]

mod clocks;
mod cluster;
mod folder;
mod history;
mod image;
mod inject;
pub mod lab;
pub mod linear;
mod meter;
mod nbd;
mod placement;
mod ports;
mod process;
mod server;
mod tools;
mod volumes;
mod wait;
mod workers;

pub use cluster::{Cluster, ClusterOptions};
pub use folder::{Folder, copy_dir};
pub use history::{History, PAGE, Prefix, Random};
pub use image::Image;
pub use inject::inject_into;
pub use meter::{Cost, Meter, memory_mib};
pub use nbd::NbdClient;
pub use ports::free as free_port;
pub use process::{Outcome, Process, config_home, run};
pub use server::NbdServer;
pub use tools::{binary, tool};
pub use wait::{Stopwatch, slack, wait_until};
