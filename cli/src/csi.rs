//! The command line of `torus-csi`, the driver by which Kubernetes creates volumes and mounts them for pods.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use torus_client::Failure;
use torus_client::address::Address;
use torus_client::cluster::Cluster;
use torus_client::credentials::SecurityArguments;
use torus_csi::{NodeOptions, Role, Settings};
use torus_host::{hangup, interrupt, logging, open_files, threads};

use crate::blk;

/// Create and mount Torus volumes for Kubernetes, by the Container Storage Interface.
#[derive(Debug, Parser)]
#[command(name = "torus-csi", version = crate::VERSION, disable_help_subcommand = true)]
pub struct Arguments {
    #[command(subcommand)]
    mode: Mode,
}

#[derive(Debug, Subcommand)]
enum Mode {
    /// Create, grow, snapshot and delete volumes. One runs in each Kubernetes cluster.
    Controller(Common),
    /// Attach, format and mount volumes. One runs on each node, as root.
    Node {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        options: NodeOptions,
    },
    /// Serve one disk, with the arguments of torusblk. The node starts this.
    #[command(hide = true)]
    Disk {
        folder: PathBuf,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
}

#[derive(Debug, Args)]
struct Common {
    #[command(flatten)]
    settings: Settings,
    /// Addresses of one or more torusd daemons; one that answers is enough.
    #[arg(
        short = 'C',
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        env = "TORUS_CLUSTER",
        default_value = "127.0.0.1:40000"
    )]
    cluster: Vec<Address>,
    #[command(flatten)]
    security: SecurityArguments,
    /// What to log: a level, or a list like info,torus_csi=debug.
    #[arg(
        long,
        value_name = "FILTER",
        env = "TORUS_LOG",
        default_value = "info,torus_distributor::peers=warn"
    )]
    log: String,
    /// The format of log lines.
    #[arg(long, value_name = "FORMAT", env = "TORUS_LOG_FORMAT", default_value = "text")]
    log_format: logging::LogFormat,
}

/// Serves until the process is stopped.
pub fn run(arguments: Arguments) -> Result<ExitCode, Failure> {
    match arguments.mode {
        Mode::Controller(common) => serve(&common, Role::Controller),
        Mode::Node { common, options } => serve(&common, Role::Node(options)),
        Mode::Disk { folder, arguments } => {
            let words = std::iter::once(OsString::from("torusblk")).chain(arguments);
            let arguments = blk::Arguments::try_parse_from(words).map_err(Failure::usage)?;
            torus_csi::serve_disk(&folder, || blk::run(arguments))
        }
    }
}

fn serve(common: &Common, role: Role) -> Result<ExitCode, Failure> {
    crate::logging::start(&common.log, common.log_format)?;
    open_files::raise_limit();
    common.security.apply();
    common.security.clone().keep_renewing(common.cluster.clone())?;
    let runtime = threads::runtime("torus-csi", 1)?;
    let result = runtime.block_on(async {
        logging::follow_signals()?;
        hangup::survive()?;
        torus_csi::serve(role, Cluster::new(&common.cluster), &common.settings, interrupt::token()?)
            .await
    });
    runtime.shutdown_background();
    logging::finish();
    result.map(|()| ExitCode::SUCCESS)
}
