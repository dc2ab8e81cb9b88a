//! The tokens that let new peers join.

use torus_metadata::{Command, Queries, Token};

use crate::Failure;
use crate::clock::now_ms;
use crate::cluster::Cluster;
use crate::credentials::token::{JoinToken, id_of};

/// Returns the secret, and what the cluster knows of it.
pub async fn create(
    cluster: &Cluster,
    ttl_ms: u64,
    uses: u32,
) -> Result<(JoinToken, Token), Failure> {
    let (secret, created_ms) = (JoinToken::generate(cluster.authority().await?), now_ms());
    let expires_ms = created_ms.saturating_add(ttl_ms);
    let token = || Token { id: id_of(secret.secret), created_ms, expires_ms, uses };
    cluster.execute(Command::CreateToken(token())).await?;
    Ok((secret, token()))
}

/// Those that have not expired.
pub async fn list(cluster: &Cluster) -> Result<Vec<Token>, Failure> {
    let mut tokens = cluster.query(Queries::tokens).await?;
    tokens.retain(|token| token.expires_ms > now_ms());
    Ok(tokens)
}
