//! Replaces the key that signs all certificates, while the cluster runs.
//!
//! Each peer has a list of keys. It accepts the certificates of all of them, and signs with the first. So a
//! new key is put before the old one, and the old one is removed when nobody needs it any more. Who has the
//! old key can get the new one in between. If that may happen, the old one must be replaced at once.

use std::time::Duration;

use torus_base::poll;
use torus_dial::Authority;
use torus_metadata::AuthorityId;

use crate::cluster::{Cluster, now};
use crate::credentials::request::{self, Answer as Granted, Request};
use crate::credentials::{QUIET, SecurityArguments};
use crate::metadata::Metadata;
use crate::observer::Observer;
use crate::users;
use crate::{Code, Failure};

/// The pause between two looks.
const PAUSE: Duration = Duration::from_secs(2);

/// Gives all peers a new key, and keeps the old one beside it. Returns their addresses.
pub async fn replace(
    cluster: &Cluster,
    security: &SecurityArguments,
) -> Result<Vec<String>, Failure> {
    let (peers, mut keys) = present_keys(cluster, security).await?;
    if Authority::from_key_pem(&keys)?.len() == 1 {
        keys = Authority::generate()?.key_pem() + &keys;
    }
    distribute(cluster, security, peers, &keys).await
}

/// Removes the old key when all users have new credentials. After `limit` it fails, unless `force` locks them out.
pub async fn finish(
    cluster: &Cluster,
    security: &SecurityArguments,
    force: bool,
    limit: Duration,
    observer: &dyn Observer,
) -> Result<Vec<String>, Failure> {
    let (peers, keys) = present_keys(cluster, security).await?;
    let [new, _, ..] = &Authority::from_key_pem(&keys)?[..] else {
        return Err(Failure::new(Code::NotFound, "there is no old key")
            .with_hint("'torusctl authority replace' creates a new one"));
    };
    security.renew(&cluster.addresses, Duration::ZERO).await;
    wait_for_renewals(cluster, &peers, AuthorityId(new.fingerprint()), force, limit, observer)
        .await?;
    // A peer that has joined in the meantime has the old key too.
    distribute(cluster, security, addresses(cluster).await?, &new.key_pem()).await
}

/// The addresses of the peers, and their keys.
async fn present_keys(
    cluster: &Cluster,
    security: &SecurityArguments,
) -> Result<(Vec<String>, String), Failure> {
    if security.insecure {
        return Err(Failure::usage("an insecure cluster has no authority"));
    }
    let (peers, mut lists) = (addresses(cluster).await?, Vec::new());
    for peer in &peers {
        lists.push(exchange_keys(peer, None).await?);
    }
    // After an interrupted replacement, only some peers have the new key.
    let keys = lists.into_iter().max_by_key(String::len);
    Ok((peers, keys.ok_or_else(|| Failure::failed("there are no disks"))?))
}

async fn distribute(
    cluster: &Cluster,
    security: &SecurityArguments,
    peers: Vec<String>,
    keys: &str,
) -> Result<Vec<String>, Failure> {
    for peer in &peers {
        exchange_keys(peer, Some(keys.to_owned())).await?;
    }
    security.renew(&cluster.addresses, Duration::ZERO).await;
    Ok(peers)
}

async fn addresses(cluster: &Cluster) -> Result<Vec<String>, Failure> {
    let daemons = Metadata::read(cluster).await?.daemons();
    Ok(daemons.into_iter().filter_map(|daemon| daemon.address).collect())
}

/// Replaces the key of all peers at once, by one that nobody can get with the old key.
pub async fn replace_now(
    cluster: &Cluster,
    security: &SecurityArguments,
) -> Result<Vec<String>, Failure> {
    let (peers, keys) = present_keys(cluster, security).await?;
    let new = Authority::generate()?;
    // This process still has the old ones in memory, for the peers that do not know the new key yet.
    for old in Authority::from_key_pem(&keys)? {
        security.move_to(old.fingerprint(), &new)?;
    }
    let mut missed = Vec::new();
    for peer in &peers {
        if let Err(failure) = exchange_keys(peer, Some(new.key_pem())).await {
            missed.push(format!("{peer} ({})", failure.line()));
        }
    }
    if !missed.is_empty() {
        return Err(Failure::failed(format!(
            "these disks have only the old key, and cannot connect to the others: {}; stop them, copy \
             authority.pem from another data directory, and start them",
            missed.join(", ")
        )));
    }
    security.apply();
    Ok(peers)
}

/// Waits until nobody has credentials of another authority.
async fn wait_for_renewals(
    cluster: &Cluster,
    peers: &[String],
    authority: AuthorityId,
    force: bool,
    limit: Duration,
    observer: &dyn Observer,
) -> Result<(), Failure> {
    let (stop, began) = (observer.stop()?, now());
    observer.step("waiting for new credentials".to_owned());
    let waiting = async {
        poll(PAUSE, async || {
            let mut obstacle = if force { None } else { unrenewed(cluster, authority).await? };
            if obstacle.is_none() {
                // A file that was copied has to be renewed in each place.
                obstacle = outdated(peers, began.elapsed() >= QUIET).await?;
            }
            match obstacle {
                None => return Ok(Some(())),
                Some(why) if began.elapsed() < limit => observer.step(format!("waiting: {why}")),
                Some(_) if force => return Ok(Some(())),
                Some(why) => {
                    return Err(Failure::new(
                        Code::TimedOut,
                        format!("the old key is still accepted, because {why}"),
                    )
                    .with_hint(
                        "a running program renews its file within a minute if it may write it: \
             wait longer with --timeout, replace the other files, or lock their users \
             out with --force",
                    ));
                }
            }
            Ok(None)
        })
        .await
    };
    let interrupted =
        || Failure::new(Code::Interrupted, "interrupted; the old key is still accepted");
    stop.run_until_cancelled(waiting).await.ok_or_else(interrupted)?
}

/// Says who has a certificate, but none of `authority`.
async fn unrenewed(cluster: &Cluster, authority: AuthorityId) -> Result<Option<String>, Failure> {
    let credentials = users::valid(cluster).await?;
    let old = credentials.iter().filter(|it| it.authority.is_some_and(|it| it != authority));
    let old: Vec<_> = old.map(|it| format!("{} ({})", it.user, it.id)).collect();
    Ok((!old.is_empty()).then(|| format!("these have no new credentials yet: {}", old.join(", "))))
}

/// Says who has used old credentials in the last minute. `None`: nobody. Old daemons do not know it: then programs get
/// the same time, which `is_over` says.
async fn outdated(peers: &[String], is_over: bool) -> Result<Option<String>, Failure> {
    for peer in peers {
        match request::ask_as_user(peer, &Request::Outdated).await {
            Ok(Granted::Granted(who)) if who.is_empty() => {}
            Ok(Granted::Granted(who)) => {
                return Ok(Some(format!("these still use old credentials: {who}")));
            }
            Ok(Granted::Later(why)) => return Ok(Some(why)),
            Ok(Granted::Refused(why)) => return Err(Failure::new(Code::Forbidden, why)),
            Err(_) if is_over => {}
            Err(error) => {
                return Ok(Some(format!("{peer} does not say who uses old credentials ({error})")));
            }
        }
    }
    Ok(None)
}

/// The keys of a peer, after they were replaced by others.
async fn exchange_keys(peer: &str, replacement: Option<String>) -> Result<String, Failure> {
    let advice = "start it, or remove it with 'torusctl peer remove', and try again";
    match request::ask_as_user(peer, &Request::Authorities { replacement }).await {
        Ok(Granted::Granted(keys)) => Ok(keys),
        Ok(Granted::Refused(why)) => Err(Failure::new(Code::Forbidden, why)),
        Ok(Granted::Later(why)) => Err(Failure::new(Code::Unavailable, why)),
        Err(error) => {
            Err(Failure::new(Code::Unavailable, format!("cannot reach disk {peer}: {error}"))
                .with_hint(advice))
        }
    }
}
