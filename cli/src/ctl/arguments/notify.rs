//! The arguments about notifications.

use std::time::Duration;

use clap::Subcommand;
use torus_client::clock::duration;
use torus_client::notify::ChannelOptions;
use torus_client::peer_name::PeerName;

use crate::ctl::repeat::{IfExists, IfNotExists};

const EXAMPLES: &str = "\
Examples:
  torusctl notify add me --mail me@example.org --smtp mail.example.org:587 --smtp-user me --smtp-password-file FILE
  torusctl notify add chat --webhook https://chat.example.org/hooks/KEY
  torusctl notify add phone --webhook https://ntfy.example.org/TOPIC --format ntfy --severity critical
  torusctl notify test chat";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(crate) enum NotifyCommand {
    /// Add a receiver, if a test message reaches it.
    Add {
        /// Letters, digits, '.', '_' and '-'.
        name: String,
        #[command(flatten)]
        channel: Box<ChannelOptions>,
        /// How long a problem must last, or be over, before it is reported.
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "30s")]
        after: Duration,
        /// Send no test message.
        #[arg(long)]
        no_test: bool,
        #[command(flatten)]
        existing: IfNotExists,
    },
    /// List the receivers, and how their last messages went.
    #[command(alias = "ls")]
    List,
    /// Send a test message.
    Test {
        name: String,
        /// The ID or address of the daemon that sends it [default: the one that sends now]
        #[arg(long, value_name = "DAEMON")]
        from: Option<PeerName>,
    },
    /// Remove a receiver.
    #[command(alias = "rm")]
    Remove {
        name: String,
        #[command(flatten)]
        missing: IfExists,
    },
}
