//! The arguments of the commands for the metadata as a whole.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use torus_client::address::Address;

#[derive(Debug, Subcommand)]
pub(crate) enum MetadataCommand {
    /// Write the metadata to a file while the cluster is running
    Backup {
        /// The file, or - for standard output
        #[arg(value_name = "FILE|-")]
        file: PathBuf,
        /// Replace the file if it exists
        #[arg(long)]
        force: bool,
    },
    /// Restore the metadata from a backup, on a daemon that waits for a cluster
    Restore {
        /// The file, or - for standard input
        #[arg(value_name = "FILE|-")]
        file: PathBuf,
    },
    /// Print all metadata as JSON
    Dump {
        /// Read a backup instead of the cluster; - for standard input
        #[arg(long, value_name = "FILE|-")]
        from: Option<PathBuf>,
    },
    /// Delete the blocks of volumes that were created after the restored backup
    ForgetLost,
}

#[derive(Debug, Args)]
pub(crate) struct RecoverArguments {
    /// Data directory of a stopped daemon
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// New address of the daemon, if it has changed
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) peer_address: Option<Address>,
    /// Use what is left of damaged metadata, or go on although another member has later changes
    #[arg(long)]
    pub(crate) lose_data: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
}
