//! The system tests: built binaries on loopback, killed and restarted, under stock clients.
//!
//! Each module covers one topic, and the name of each test says what must hold. The tests link to
//! no crate of the project. `make test` builds the binaries first.
#![expect(clippy::print_stdout, reason = "tests print what they measured")]

mod access;
mod admission;
mod advice;
mod aging;
mod api;
mod backup;
mod bad_input;
mod classes;
mod client_crash;
mod clients;
mod clocks;
mod clones;
mod codes;
mod compression;
mod configuration;
mod console;
mod copies;
mod crash_points;
mod daemon_crash;
mod damage;
mod dev;
mod disks;
mod drives;
mod encryption;
mod everyday;
mod failed_store;
mod failover;
mod fill;
mod frozen;
mod garbage;
mod golden;
mod guests;
mod handover;
mod harness;
mod healing;
mod history;
mod homes;
mod hosts;
mod incremental;
mod joining;
mod kill_all;
mod leader_loss;
mod lifecycle;
mod limits;
mod load;
mod logs;
mod maintenance;
mod many_snapshots;
mod members;
mod metadata;
mod metadata_damage;
mod metadata_disk;
mod monitoring;
mod moving;
mod notify;
mod openers;
mod peers;
mod processors;
mod recover;
mod refused;
mod resize;
mod retired;
mod returning;
mod ring_change;
mod rolling;
mod scale;
mod scripts;
mod secrets;
mod snapshots;
mod space;
mod speed;
mod states;
mod strangers;
mod surroundings;
mod syncs;
mod terminal;
mod thin;
mod tidy;
mod transfer;
mod trash;
mod users;
mod walk_through;
mod watch;
mod workers;

/// The project's folder. It is not compiled in, because all checkouts share their compiled tests.
fn root() -> std::path::PathBuf {
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs the tests");
    std::path::Path::new(&manifest).parent().expect("tests/ has a parent").to_owned()
}
