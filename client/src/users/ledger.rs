//! Lists credentials and logins with their last use, ends logins, and settles who has access after a restore.

use std::collections::BTreeSet;

use torus_metadata::{AccessId, Command, CredentialsId, FeatureLevel, Ledger, LoginId, Queries};
use uuid::Uuid;

use crate::Failure;
use crate::clock::now_ms;
use crate::cluster::Cluster;
use crate::records::users::{
    CredentialsRecord, LoginRecord, TokenRecord, credentials, login, token,
};

/// With the generation. It is empty before level 11.
async fn read(cluster: &Cluster) -> Result<(Ledger, u64), Failure> {
    match cluster.check_level(FeatureLevel::ACCESS).await? {
        Ok(()) => cluster.query(Queries::ledger).await,
        Err(_) => Ok(Default::default()),
    }
}

/// The valid credentials: all, or those with this ID or user name.
pub async fn list_credentials(
    cluster: &Cluster,
    name: Option<&str>,
) -> Result<Vec<CredentialsRecord>, Failure> {
    let (mut found, volumes) =
        (cluster.query(Queries::credentials).await?, cluster.volumes().await?);
    let (ledger, generation) = read(cluster).await?;
    let term = |id| ledger.terms.get(&AccessId::credentials(id));
    let unconfirmed: BTreeSet<_> = ledger.unconfirmed(generation).collect();
    let is_unconfirmed = |id| unconfirmed.contains(&AccessId::credentials(id));
    // A restored record lacks the renewals since the backup.
    found.retain(|it| {
        !it.is_revoked
            && term(it.id).is_none_or(|term| term.end.is_none())
            && (it.expires_ms > now_ms() || is_unconfirmed(it.id))
            && name.is_none_or(|name| name.parse() == Ok(it.id) || super::is_called(&it.user, name))
    });
    let records = found.iter().map(|it| CredentialsRecord {
        used_ms: term(it.id).and_then(|term| term.used_ms),
        fixed_end: term(it.id).is_some_and(|term| term.is_fixed),
        has_password: ledger.passwords.contains_key(&CredentialsId(it.id)),
        unconfirmed: is_unconfirmed(it.id),
        ..credentials(it, &volumes)
    });
    Ok(records.collect())
}

/// The valid tokens that let peers join.
pub async fn list_join_tokens(cluster: &Cluster) -> Result<Vec<TokenRecord>, Failure> {
    let (found, (ledger, _)) = (super::tokens::list(cluster).await?, read(cluster).await?);
    let records = found
        .iter()
        .map(|it| TokenRecord { used_ms: ledger.used_ms(AccessId::JoinToken(it.id)), ..token(it) });
    Ok(records.collect())
}

/// The valid logins, oldest first: all, or those of the credentials with this ID or user name.
pub async fn list_logins(
    cluster: &Cluster,
    name: Option<&str>,
) -> Result<Vec<LoginRecord>, Failure> {
    cluster.require(FeatureLevel::ACCESS).await?;
    let (owners, (ledger, _)) = (super::list(cluster, name).await?, read(cluster).await?);
    let mut records = Vec::new();
    for (id, it) in &ledger.logins {
        let record = AccessId::Login(*id);
        if ledger.is_valid(record)
            && it.expires_ms > now_ms()
            && let Some(owner) = owners.iter().find(|owner| owner.id == it.credentials.0)
        {
            records.push(login(*id, it, &owner.user, ledger.used_ms(record)));
        }
    }
    records.sort_by_key(|it| it.created_ms);
    Ok(records)
}

pub async fn revoke_login(cluster: &Cluster, id: Uuid) -> Result<(), Failure> {
    cluster.require(FeatureLevel::ACCESS).await?;
    cluster.execute(Command::RevokeLogin(LoginId(id))).await.map(drop)
}

/// Confirms or revokes all that is unconfirmed, except the caller's own credentials. Then only what has a record is valid.
pub async fn review(cluster: &Cluster, revoke: bool) -> Result<(), Failure> {
    cluster.require(FeatureLevel::ACCESS).await?;
    cluster.execute(Command::ReviewAccess { revoke, kept: None }).await.map(drop)
}
