//! The storage daemon: a block store, a member of the metadata group, the jobs for backups, and the web page. It uses
//! one port and one data directory.

mod access;
mod admission;
mod advice;
mod audit;
mod authorities;
mod backups;
mod clocks;
mod dev;
mod files;
mod http;
mod limiter;
mod links;
mod listen;
mod login;
mod metadata_disk;
mod monitor;
mod mounted;
mod nbd;
mod oidc;
mod options;
mod other_hosts;
mod outdated;
mod own_address;
mod panics;
mod place;
mod port;
mod privacy;
mod registration;
mod reservation;
mod restart;
mod run;
mod site;
mod size;
mod storage;
mod threads;
mod tickets;

pub use options::{HttpOptions, OidcOptions, Options};
pub use run::run;
pub use size::new_store_size;
