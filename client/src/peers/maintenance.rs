//! Begins and ends the maintenance of single hosts. It is the lock for reboots: the leader refuses it while the host is
//! needed, and counts a host that has it as down.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::sleep;
use torus_metadata::{Command, Effect, Force, Objection, Refusal};

use crate::admission::{admit, objections};
use crate::advice::refused;
use crate::clock::now_ms;
use crate::cluster::{Cluster, now, overrule};
use crate::metadata::{Daemon, Metadata};
use crate::observer::Observer;
use crate::peer_name::PeerName;
use crate::status::hosts::Hosts;
use crate::{Code, Failure};

/// How long it lasts unless the user says so.
pub const DEFAULT_TIME: Duration = Duration::from_secs(3600);
const TIMES: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(30 * 24 * 3600);
/// The pause between two attempts to take the lock.
const PAUSE: Duration = Duration::from_secs(2);

/// Puts a host in maintenance for `time` from now, also if it is already. Fails while the host is needed.
pub async fn begin(
    cluster: &Cluster,
    metadata: &Metadata,
    host: &PeerName,
    time: Duration,
) -> Result<(), Failure> {
    begin_with(cluster, metadata, host, time, Force::No).await.map(drop)
}

/// The same, also for a host that is needed if `force` says so. Returns warnings of what its stop would interrupt.
pub async fn begin_with(
    cluster: &Cluster,
    metadata: &Metadata,
    host: &PeerName,
    time: Duration,
    force: Force,
) -> Result<Vec<String>, Failure> {
    check_time(time)?;
    let hosts = machine(metadata, host)?;
    let effect = Effect { announced: hosts.iter().cloned().collect(), ..Effect::default() };
    let overruled = admit(cluster, effect, force).await?;
    let until_ms = Some(now_ms() + time.as_secs() * 1000);
    for host in hosts {
        let command = Command::SetMaintenance { host, until_ms };
        cluster.attempt_with(command, force).await?.map_err(|refusal| refused(&refusal))?;
    }
    let warning = |it: Objection| format!("stopping this host causes an outage: {}", it.reason);
    Ok(overruled.into_iter().map(warning).collect())
}

/// How [`begin_when_safe`] waits.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    pub limit: Duration,
    /// Whether to go on although the host can never stop without an outage, as the home of a single copy cannot.
    pub accepts_outage: bool,
}

/// Waits until the host may stop, and then puts it in maintenance. Returns the warnings of [`begin_with`].
pub async fn begin_when_safe(
    cluster: &Cluster,
    host: &PeerName,
    time: Duration,
    waiting: Waiting,
    observer: &dyn Observer,
) -> Result<Vec<String>, Failure> {
    check_time(time)?;
    let began = now();
    let mut last = String::new();
    loop {
        let attempt = async {
            let metadata = Metadata::without_volumes(cluster).await?;
            if !waiting.accepts_outage
                && let Some(failure) = permanent_obstacle(cluster, &metadata, host).await?
            {
                return Ok(Err(failure));
            }
            check_renewal(cluster, &metadata, host).await?;
            begin_with(cluster, &metadata, host, time, Force::No).await.map(Ok)
        };
        let failure: Failure = match attempt.await {
            Ok(result) => return result,
            Err(failure) => failure,
        };
        // The reboot of another host can also take the leader away.
        if !matches!(failure.code(), Code::Unsafe | Code::Unavailable | Code::Conflict) {
            return Err(failure);
        }
        if began.elapsed() >= waiting.limit {
            let why = format!("host {host} still must not stop: {}", failure.line());
            return Err(Failure::new(Code::TimedOut, why));
        }
        if last != failure.line() {
            last = failure.line();
            observer.warn(&format!("Waiting: {last}"));
        }
        sleep(PAUSE).await;
    }
}

/// A host can always renew its lock. But another one may have failed since it got it, so it may have to wait before it stops.
async fn check_renewal(
    cluster: &Cluster,
    metadata: &Metadata,
    host: &PeerName,
) -> Result<(), Failure> {
    let mut hosts = machine(metadata, host)?;
    hosts.retain(|host| metadata.maintenance.contains_key(host));
    if hosts.is_empty() {
        return Ok(());
    }
    let mut daemons = metadata.daemons();
    daemons.retain(|daemon| daemon.host().is_some_and(|host| hosts.contains(host)));
    let stopping = daemons.into_iter().filter_map(|daemon| daemon.address).collect();
    let found = objections(cluster, Effect { stopping, ..Effect::default() }, None).await?;
    overrule(found, Force::No).map(drop).map_err(|refusal| refused(&refusal))
}

/// Why waiting would not help.
async fn permanent_obstacle(
    cluster: &Cluster,
    metadata: &Metadata,
    host: &PeerName,
) -> Result<Option<Failure>, Failure> {
    let announced = machine(metadata, host)?.into_iter().collect();
    let effect = Effect { announced, ..Effect::default() };
    let found = objections(cluster, effect, Some(Force::No)).await?;
    Ok(found.into_iter().find(|objection| !objection.holds(Force::No)).map(|objection| {
        let advice = format!("{}, or add --force to accept the outage", objection.advice);
        refused(&Refusal::NotAdmitted(Box::new(Objection { advice, ..objection })))
            .context(format!("host {host} can never stop without an outage"))
    }))
}

fn check_time(time: Duration) -> Result<(), Failure> {
    match TIMES.contains(&time) {
        true => Ok(()),
        false => Err(Failure::usage("maintenance can last from 1 second to 30 days")),
    }
}

/// Ends the maintenance of a host, or of all.
pub async fn end(
    cluster: &Cluster,
    metadata: &Metadata,
    host: Option<&PeerName>,
) -> Result<(), Failure> {
    let hosts = match host.map(|name| (name.to_string(), machine(metadata, name))) {
        None => metadata.maintenance.keys().cloned().collect(),
        // Its peers were removed meanwhile.
        Some((name, Err(_))) if metadata.maintenance.contains_key(&name) => [name].into(),
        Some((_, hosts)) => hosts?,
    };
    for host in hosts {
        cluster.execute(Command::SetMaintenance { host, until_ms: None }).await?;
    }
    Ok(())
}

/// The host with this name or this peer, and the other addresses of its machine.
fn machine(metadata: &Metadata, name: &PeerName) -> Result<BTreeSet<String>, Failure> {
    let daemons = metadata.find_all(std::slice::from_ref(name))?;
    let hosts = Hosts::of(metadata);
    let named = daemons.iter().filter_map(Daemon::host);
    Ok(named.flat_map(|host| hosts.machine(host)).map(str::to_owned).collect())
}
