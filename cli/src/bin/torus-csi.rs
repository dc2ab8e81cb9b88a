//! The driver by which Kubernetes creates and mounts volumes.

use std::process::ExitCode;

fn main() -> ExitCode {
    torus_cli::failure::main(torus_cli::csi::run)
}
