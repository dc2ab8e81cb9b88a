//! `torusctl token`: tokens that let new peers join.

use torus_client::Failure;
use torus_client::clock::{now_ms, span, utc};
use torus_client::cluster::Cluster;
use torus_client::records::users::UserResult;
use torus_client::users::{ledger, tokens};
use torus_metadata::{Command, Token, TokenId};

use crate::ctl::arguments::TokenCommand;
use crate::report::{Report, cell, table};

pub(super) async fn run(cluster: &Cluster, command: &TokenCommand) -> Result<Report, Failure> {
    match command {
        TokenCommand::Create { ttl, uses } => {
            let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
            create(cluster, ttl_ms, *uses).await
        }
        TokenCommand::List => list(cluster).await,
        TokenCommand::Revoke { id, missing } => {
            let report = Report::new(
                "The token is no longer valid.\n",
                UserResult::TokenRevoked { id: *id },
            );
            missing
                .accept(cluster.execute(Command::RevokeToken(TokenId(*id))).await.map(|_| report))
        }
    }
}

async fn create(cluster: &Cluster, ttl_ms: u64, uses: u32) -> Result<Report, Failure> {
    let (token, Token { id, expires_ms, .. }) = tokens::create(cluster, ttl_ms, uses).await?;
    let json = UserResult::TokenCreated { token: token.to_string(), id: id.0, expires_ms, uses };
    // Only the token, so that scripts can pass it on.
    Ok(Report::new(format!("{token}\n"), json))
}

async fn list(cluster: &Cluster) -> Result<Report, Failure> {
    let (now, tokens) = (now_ms(), ledger::list_join_tokens(cluster).await?);
    let rows = tokens.iter().map(|token| {
        let expiry = format!(
            "{} (in {})",
            utc(token.expires_ms),
            span(token.expires_ms.saturating_sub(now))
        );
        vec![
            token.id.to_string(),
            token.uses.to_string(),
            expiry,
            cell(token.used_ms.map(utc), "-"),
        ]
    });
    let text = match tokens.is_empty() {
        true => "There are no tokens. Create one with 'torusctl token create'.\n".to_owned(),
        false => table(&["ID", ">USES LEFT", "EXPIRES", "?LAST USED"], rows),
    };
    Ok(Report::new(text, UserResult::Tokens { tokens }))
}
