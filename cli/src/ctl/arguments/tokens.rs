//! The arguments about tokens.

use std::time::Duration;

use clap::Subcommand;

use crate::clock::duration;

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Print a new token, for 'torusd --join HOST:PORT --token TOKEN'
    Create {
        /// How long it is valid, like 30m or 2days
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h")]
        ttl: Duration,
        /// How many peers may join with it
        #[arg(long, value_name = "COUNT", default_value_t = 1)]
        uses: u32,
    },
    /// List the tokens that are valid
    List,
    /// Make a token invalid
    Revoke {
        /// As 'torusctl token list' shows it
        #[arg(value_name = "ID")]
        id: uuid::Uuid,
    },
}
