//! `torusctl authority`: replaces the key that signs all certificates, while the cluster runs.
//!
//! Each peer has a list of keys. It accepts the certificates of all of them, and signs with the first. So a
//! new key is put before the old one, and the old one is removed when nobody needs it any more. Who has the
//! old key can get the new one in between. If that may happen, the old one must be replaced at once.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use torus_client::cluster::Cluster;
use torus_client::credentials::request::{self, Answer as Granted, Request};
use torus_client::credentials::{QUIET, SecurityArguments};
use torus_client::metadata::Metadata;
use torus_client::observer::Observer;
use torus_client::{Code, Failure};
use torus_dial::Authority;
use torus_host::interrupt;
use torus_metadata::AuthorityId;

use super::users;
use crate::ctl::arguments::AuthorityCommand;
use crate::ctl::progress::Progress;
use crate::report::Report;

/// The pause between two looks.
const PAUSE: Duration = Duration::from_secs(2);

pub(super) async fn run(
    cluster: &Cluster,
    command: &AuthorityCommand,
    security: &SecurityArguments,
) -> Result<Report, Failure> {
    if security.insecure {
        return Err(Failure::usage("an insecure cluster has no authority"));
    }
    let mut peers = addresses(cluster).await?;
    let mut lists = Vec::new();
    for peer in &peers {
        lists.push(exchange_keys(peer, None).await?);
    }
    // If the command was interrupted, only some peers have the new key.
    let Some(known) = lists.into_iter().max_by_key(String::len) else {
        return Err(Failure::failed("there are no peers"));
    };
    let all = Authority::from_key_pem(&known)?;
    if let AuthorityCommand::Replace { now: true } = command {
        return replace_now(&peers, security, &all).await;
    }
    let (keys, text) = match (command, &all[..]) {
        (AuthorityCommand::Replace { .. }, [_]) => {
            (Authority::generate()?.key_pem() + &known, REPLACED)
        }
        (AuthorityCommand::Replace { .. }, _) => (known, REPLACED),
        (AuthorityCommand::Finish { .. }, [_]) => {
            return Err(Failure::new(Code::NotFound, "there is no old key")
                .with_hint("'torusctl authority replace' creates a new one"));
        }
        (AuthorityCommand::Finish { force, timeout }, [new, ..]) => {
            security.renew(&cluster.addresses, Duration::ZERO).await;
            let authority = AuthorityId(new.fingerprint());
            wait_for_renewals(cluster, &peers, authority, *force, *timeout).await?;
            // A peer that has joined in the meantime has the old key too.
            peers = addresses(cluster).await?;
            (new.key_pem(), FINISHED)
        }
        (_, []) => unreachable!("a list of keys is never empty"),
    };
    for peer in &peers {
        exchange_keys(peer, Some(keys.clone())).await?;
    }
    security.renew(&cluster.addresses, Duration::ZERO).await;
    Ok(Report::new(text, json!({ "peers": peers })))
}

async fn addresses(cluster: &Cluster) -> Result<Vec<String>, Failure> {
    let daemons = Metadata::read(cluster).await?.daemons();
    Ok(daemons.into_iter().filter_map(|daemon| daemon.address).collect())
}

/// Gives all peers a key that only this process knows before.
async fn replace_now(
    peers: &[String],
    security: &SecurityArguments,
    old: &[Arc<Authority>],
) -> Result<Report, Failure> {
    let new = Authority::generate()?;
    // This process still has the old ones in memory, for the peers that do not know the new key yet.
    for old in old {
        security.move_to(old.fingerprint(), &new)?;
    }
    let mut missed = Vec::new();
    for peer in peers {
        if let Err(failure) = exchange_keys(peer, Some(new.key_pem())).await {
            missed.push(format!("{peer} ({})", failure.line()));
        }
    }
    if !missed.is_empty() {
        return Err(Failure::failed(format!(
            "these peers have only the old key, and cannot connect to the others: {}; stop them, copy \
             authority.pem from the data directory of another peer, and start them",
            missed.join(", ")
        )));
    }
    security.apply();
    Ok(Report::new(REPLACED_NOW, json!({ "peers": peers })))
}

const REPLACED_NOW: &str = "\
All peers have a new key, and your credentials are renewed. Those of all others are worthless.
To do: restart the peers one after another, which ends open connections, and create new credentials with
'torusctl client create'.
";

const REPLACED: &str = "\
All peers have a new key, and your credentials are renewed. Running programs renew theirs within a minute.
To do: 'torusctl authority finish' refuses everything that the old key has signed.
";

const FINISHED: &str = "\
The old key is not accepted any more. Connections that are open stay until the peers are restarted.
";

/// Waits until nobody has credentials of another authority. After `limit` it fails, unless `force` locks them out.
async fn wait_for_renewals(
    cluster: &Cluster,
    peers: &[String],
    authority: AuthorityId,
    force: bool,
    limit: Duration,
) -> Result<(), Failure> {
    let stop = interrupt::token()?;
    let progress = Progress::begin("waiting for new credentials".to_owned());
    let waiting = async {
        loop {
            let mut obstacle = if force { None } else { unrenewed(cluster, authority).await? };
            if obstacle.is_none() {
                // A file that was copied has to be renewed in each place.
                obstacle = outdated(peers, progress.elapsed() >= QUIET).await?;
            }
            match obstacle {
                None => return Ok(()),
                Some(why) if progress.elapsed() < limit => progress.step(format!("waiting: {why}")),
                Some(_) if force => return Ok(()),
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
            tokio::time::sleep(PAUSE).await;
        }
    };
    let interrupted =
        || Failure::new(Code::Interrupted, "interrupted; the old key is still accepted");
    stop.run_until_cancelled(waiting).await.ok_or_else(interrupted)?
}

/// Says whose credentials `authority` has never signed. `None`: it has signed all.
async fn unrenewed(cluster: &Cluster, authority: AuthorityId) -> Result<Option<String>, Failure> {
    let credentials = users::valid(cluster).await?;
    let old = credentials.iter().filter(|it| it.authority != Some(authority));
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
            Err(Failure::new(Code::Unavailable, format!("cannot reach peer {peer}: {error}"))
                .with_hint(advice))
        }
    }
}
