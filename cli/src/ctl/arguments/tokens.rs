//! The arguments about tokens.

use std::time::Duration;

use clap::Subcommand;
use torus_client::clock::duration;
use torus_client::credentials::token::{JoinToken, id_of};
use uuid::Uuid;

use crate::ctl::repeat::IfExists;

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Print a new token, for 'torusd --join HOST:PORT --token TOKEN'
    Create {
        /// How long it is valid, like 30m or 2days
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h")]
        ttl: Duration,
        /// How many daemons may join with it
        #[arg(long, value_name = "COUNT", default_value_t = 1)]
        uses: u32,
    },
    /// List the tokens that are valid
    #[command(alias = "ls")]
    List,
    /// Make a token invalid
    Revoke {
        /// The token, or its ID as 'torusctl token list' shows it
        #[arg(value_name = "TOKEN|ID", value_parser = token_id)]
        id: Uuid,
        #[command(flatten)]
        missing: IfExists,
    },
}

fn token_id(text: &str) -> Result<Uuid, &'static str> {
    let id = text.parse::<JoinToken>().map(|token| id_of(token.secret).0).or_else(|_| text.parse());
    id.map_err(|_| "copy the whole token, or an ID that 'torusctl token list' shows")
}
