//! The command line of the storage daemon `torusd`.

mod config;

use std::path::PathBuf;

use clap::Parser;
use torus_client::Failure;
use torus_daemon::Options;

use crate::logging;

/// The Torus storage daemon. Run one for each disk of the cluster.
#[derive(Debug, Parser)]
#[command(name = "torusd", version = crate::VERSION)]
pub struct Arguments {
    #[command(flatten)]
    options: Options,
    /// Log level, or a filter such as info,torus_raft=debug.
    #[arg(
        long,
        value_name = "FILTER",
        env = "TORUS_LOG",
        default_value = "info,openraft=error",
        default_value_if("dev", "true", "warn")
    )]
    log: String,
    /// The format of log lines.
    #[arg(long, value_name = "FORMAT", env = "TORUS_LOG_FORMAT", default_value = "text")]
    log_format: logging::LogFormat,
    /// Configuration file [default: /etc/torus/torusd.toml, if it exists]
    #[arg(long, value_name = "FILE", env = "TORUS_CONFIG")]
    config: Option<PathBuf>,
    /// Only for an error message: CoreOS Torus needed etcd.
    #[arg(long, hide = true, value_name = "URL")]
    etcd: Option<String>,
}

/// Runs the daemon until a signal stops it.
pub fn run(arguments: Arguments) -> Result<(), Failure> {
    let arguments = config::apply(arguments)?;
    if arguments.etcd.is_some() {
        let help = "no etcd is needed: remove --etcd, and use --join HOST:PORT to join a cluster";
        return Err(Failure::usage(help));
    }
    logging::start(&arguments.log, arguments.log_format)?;
    torus_daemon::run(&arguments.options)
}
