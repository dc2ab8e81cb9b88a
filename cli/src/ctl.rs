//! The administration tool `torusctl`. Each command returns a [`report::Report`]: text for people, or
//! JSON for programs.
//!
//! `arguments` says what can be asked, and `commands` calls the operations of `torus_client` and describes their
//! results. No command uses another one.

mod arguments;
mod batch;
mod commands;
mod confirm;
mod dry_run;
mod first_admin;
mod polling;
mod progress;
mod repeat;
mod tables;

pub use arguments::Arguments;
pub use commands::run;
