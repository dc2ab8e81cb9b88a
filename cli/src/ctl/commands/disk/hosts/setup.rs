//! `torusctl host init` and `join`. All checks come first, and each later step finds out whether it is done already.

use std::path::Path;

use rustix::fs::statvfs;
use torus_client::clock::span;
use torus_client::cluster::Cluster;
use torus_client::credentials::secret_file;
use torus_client::credentials::token::HostTicket;
use torus_client::metadata::Metadata;
use torus_client::peer_name::PeerName;
use torus_client::peers::add;
use torus_client::peers::rings::USUAL_COPIES;
use torus_client::size::{Bytes, StoreSize};
use torus_client::text::count;
use torus_client::users::console;
use torus_client::{Code, Failure};
use torus_dial::Authority;
use torus_metadata::{Domains, InitOptions, RingKind};

use super::super::access::{self, Session};
use super::super::directory::{self, Content, KEY_FILE, Mount};
use super::super::host::Host;
use super::super::plan::{Draft, Plan, Target};
use super::super::records::{HostAdded, tasks};
use super::super::{enter, open};
use super::{address, checks, credentials, ticket};
use crate::ctl::arguments::{BLOCK_SIZE, BLOCK_SPEC, NewDisk, NewHost};
use crate::report::Report;
use crate::system::cannot;

pub(super) async fn init(arguments: &NewHost) -> Result<Report, Failure> {
    let (mut host, (target, new)) = (read_host().await?, first_disk(arguments)?);
    let mut to_do = Vec::new();
    if host.keys_in_use()?.is_none() {
        host.leave_out_unused()?;
        to_do.extend(address::assign(&mut host, arguments.address.as_ref(), &[]).await?);
        found(&host, target.clone(), &new).await?;
    }
    let (host, session) = open(&Cluster::new(&[]), None).await?;
    address::check_same(&host, arguments.address.as_ref())?;
    let plan = Draft::check(&host, Some(&session), target, &new, None).await?.confirm(&new)?;
    let (mut text, mut record) = finish(&plan, &session, to_do).await?;

    let ticket = ticket::create(&session.cluster, ticket::VALID).await?;
    text += &format!("\n{}", ticket::invitation(&ticket, &arguments.disk, ticket::VALID));
    record.ticket = Some(ticket.to_string());
    match console::link(&session.cluster).await {
        Ok(link) => {
            let valid = span(console::VALID_MS);
            text +=
                &format!("\nThis link opens the console once, within {valid}:\n\n  {}\n", link.url);
            text.extend(link.tunnel.map(|it| {
                format!(
                    "\nIf your browser is on another host, run this there first: {}\n",
                    it.command()
                )
            }));
            record.console = Some(link.url);
        }
        Err(failure) => text += &format!("\nThere is no link to the console: {}\n", failure.line()),
    }
    Ok(Report::new(text, record))
}

pub(super) async fn join(ticket: &HostTicket, arguments: &NewHost) -> Result<Report, Failure> {
    let (mut host, (target, new)) = (read_host().await?, first_disk(arguments)?);
    let (is_member, keys) = match host.keys_in_use()? {
        Some(keys) => (true, check_cluster(keys, ticket)?),
        None => (false, redeem(ticket).await?),
    };
    access::use_keys(&[keys])?;
    let session = enter(&Cluster::new(&ticket.addresses), &mut host).await?;
    let mut to_do = Vec::new();
    if !is_member {
        let given = arguments.address.as_ref();
        to_do.extend(address::assign(&mut host, given, &ticket.addresses).await?);
    }
    address::check_same(&host, arguments.address.as_ref())?;
    checks::clock(&session).await?;
    let draft = Draft::check(&host, Some(&session), target, &new, None).await?;
    checks::no_stray_daemon(&host, &draft.daemon().dir)?;
    if draft.daemon().is_new() {
        checks::port(&session, &draft.daemon().address).await?;
    }
    let (text, record) = finish(&draft.confirm(&new)?, &session, to_do).await?;
    Ok(Report::new(text, record).with_next_step("torusctl volume create NAME SIZE"))
}

async fn read_host() -> Result<Host, Failure> {
    let host = Host::read().await?;
    if host.config.is_insecure() {
        let why =
            "/etc/torus/torusd.toml makes this host insecure, and tickets need a secure cluster";
        return Err(Failure::new(Code::WrongState, why).with_hint("remove that setting"));
    }
    Ok(host)
}

/// A first cluster often lives in a folder of the system's disk. There it leaves half of the free space to the system.
fn first_disk(arguments: &NewHost) -> Result<(Target, NewDisk), Failure> {
    let NewHost { size, class, wipe, yes, .. } = arguments;
    let (size, class, wipe, yes) = (*size, class.clone(), *wipe, *yes);
    let mut new = NewDisk { size, class, shared: false, wipe, yes, token_file: None };
    let target = Target::of(&arguments.disk, &new)?;
    let Target::Directory(dir) = &target else { return Ok((target, new)) };
    checks::mounted(dir)?;
    let root = Path::new("/");
    if directory::content(dir)? == Content::Unused
        && Mount::of(directory::nearest(dir))?.number == Mount::of(root)?.number
    {
        let space = statvfs(root).map_err(|error| cannot("measure", root)(error.into()))?;
        let half = (space.f_bavail * space.f_frsize / 2) >> 20 << 20;
        (new.shared, new.size) = (true, size.or(Some(StoreSize::Bytes(half))));
    }
    Ok((target, new))
}

/// Starts the first daemon, and makes it a cluster. It stores no blocks yet.
async fn found(host: &Host, target: Target, new: &NewDisk) -> Result<(), Failure> {
    let draft = Draft::check(host, None, target, new, None).await?;
    checks::no_stray_daemon(host, &draft.daemon().dir)?;
    let plan = draft.confirm(new)?;
    plan.start().await?;
    let file = plan.daemon.dir.join(KEY_FILE);
    access::use_keys(&[secret_file::read(&file).map_err(cannot("read", &file))?])?;
    let options = InitOptions {
        block_size: torus_client::checks::cluster(BLOCK_SIZE.parse()?, 1)?,
        block_spec: BLOCK_SPEC.parse()?,
        replication: 1,
        ring: RingKind::Ketama,
        voters_max: None,
    };
    let cluster = Cluster::new(std::slice::from_ref(&plan.daemon.address));
    cluster.administer(cluster.admin.init(options)).await.map(drop)
}

/// A member needs no valid ticket to repeat the command. Returns its keys.
fn check_cluster(keys: &str, ticket: &HostTicket) -> Result<String, Failure> {
    let authorities = Authority::from_key_pem(keys)?;
    if authorities.iter().any(|it| it.fingerprint() == ticket.token.authority) {
        return Ok(keys.to_owned());
    }
    Err(Failure::new(Code::WrongState, "this host is in a cluster, and the ticket is for another")
        .with_hint("to move it, run 'sudo torusctl host leave' first"))
}

async fn redeem(ticket: &HostTicket) -> Result<String, Failure> {
    let advice = "check that those hosts are up, that their firewalls allow that TCP port, and \
                  that 'date' shows the same time there and here";
    let keys = access::redeem(ticket.token, &ticket.addresses, advice).await;
    keys.map_err(|failure| match failure.code() {
        Code::Forbidden => {
            Failure::new(Code::Forbidden, "the ticket is wrong, used up, revoked or expired")
                .with_hint("run 'torusctl host ticket' on a host of the cluster")
        }
        _ => failure,
    })
}

/// Makes the daemon store blocks, and gives the host and the user their credentials.
async fn finish(
    plan: &Plan<'_>,
    session: &Session,
    mut to_do: Vec<String>,
) -> Result<(String, HostAdded), Failure> {
    let (cluster, daemon) = (&session.cluster, &plan.daemon);
    plan.start().await?;
    let added = add::host(cluster, &PeerName::Address(daemon.address.clone())).await?;
    let disk = daemon.report(session).await?;
    to_do.extend(disk.to_do.into_iter().chain(checks::nbd_driver()));

    let file = daemon.dir.join(KEY_FILE);
    let signer = secret_file::read_authorities(&file).map_err(cannot("read", &file))?.remove(0);
    to_do.extend(credentials::for_services(cluster).await?);
    let credentials = credentials::for_user(cluster, &signer).await?.display().to_string();

    let metadata = Metadata::without_volumes(cluster).await?;
    let (ring, replication) = (&added.ring, added.ring.replication);
    let hosts = Domains::of(ring).all_hosts();
    let peer = metadata.peers.iter().rfind(|peer| peer.address == daemon.address.as_str());
    let size = peer.map_or(0, |it| it.size_blocks * u64::from(metadata.global.block_size));
    let host = daemon.address.host().to_owned();
    let mut text = format!(
        "Host {host} is in the cluster, with {} in {}.\nThe cluster has {}, and keeps {} of each volume.\n",
        Bytes(size),
        daemon.dir.display(),
        count(hosts, "host"),
        count(replication, "copy"),
    );
    let possible = hosts.min(USUAL_COPIES as usize);
    to_do.extend(added.shortage.clone().or_else(|| {
        let task = format!("run 'torusctl cluster set copies {possible}' for {possible} copies");
        ((replication as usize) < possible).then_some(task)
    }));
    if metadata.group.members.len() == 2 {
        to_do.push("add a third host: with two, volumes stop while one of them is down".to_owned());
    }
    text += &tasks(&to_do);
    let (added, ticket, console) = (disk.added, None, None);
    Ok((text, HostAdded { host, added, hosts, replication, credentials, ticket, console, to_do }))
}
