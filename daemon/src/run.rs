//! Starts the parts of a daemon, and shuts them down.

use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use sd_notify::NotifyState;
use tokio::net::TcpSocket;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use torus_blockstore::{Mfile, OsDisk, PeerId, PeerIdentity};
use torus_client::Failure;
use torus_client::address::Address;
use torus_distributor::{Identity, PathProber};
use torus_host::threads::runtime;
use torus_host::{hangup, heap, interrupt, logging, open_files};
use torus_metadata::{Member, MemberOptions, MemberState};
use uuid::Uuid;

use crate::access::Access;
use crate::advice::SharedError;
use crate::clocks::Clocks;
use crate::listen::Backends;
use crate::metadata_disk::METADATA_DIR;
use crate::monitor::Monitor;
use crate::options::Options;
use crate::other_hosts::OtherHosts;
use crate::own_address::own_address;
use crate::place::{Fit, Place};
use crate::registration::PeerOptions;
use crate::storage::{Storage, StorageOptions};
use crate::threads::DataThreads;
use crate::{
    access, advice, audit, backups, dev, files, http, listen, metadata_disk, nbd, panics, port,
    privacy, restart, site, size, threads,
};

/// Time for open connections to end at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the metadata member to shut down.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between checks whether the data directory still exists.
const DELETED_INTERVAL: Duration = Duration::from_secs(1);
/// Time for the whole shutdown after a failure. The process aborts when it is over.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs the daemon until a signal stops it. This takes over the process: it starts its threads, handles its signals, and
/// aborts it after most panics.
pub fn run(options: &Options) -> Result<(), Failure> {
    options.check()?;
    privacy::begin();
    panics::install_hook();
    open_files::raise_limit();
    heap::keep_buffers();
    // The metadata group has its own thread, so that busy disks do not delay its answers.
    let control = runtime("control", 1)?;
    let calls = runtime("calls", 2)?;
    threads::abort_on_hang(control.handle().clone(), calls.handle());
    let data = Arc::new(DataThreads::start()?);
    let result = control.block_on(async {
        logging::follow_signals()?;
        hangup::survive()?;
        match options.dev {
            true => dev::serve(options, calls.handle(), &data).await,
            false => serve(options, calls.handle(), &data).await,
        }
    });
    calls.shutdown_timeout(DRAIN_TIMEOUT / 3);
    control.shutdown_timeout(DRAIN_TIMEOUT / 3);
    if let Some(data) = Arc::into_inner(data) {
        data.shutdown(DRAIN_TIMEOUT / 3);
    }
    result.map_err(advice::with_advice).map_err(restart::unless_mended)
}

fn log_start(member: &Member, address: &Address, identity: &PeerIdentity) -> Result<(), Failure> {
    let dir = std::path::absolute(identity.dir())?;
    tracing::info!(peer = %identity.peer(), %address, ?dir, "torusd started");
    log_state(&member.state().borrow(), address, identity);
    Ok(())
}

async fn serve(options: &Options, calls: &Handle, data: &Arc<DataThreads>) -> Result<(), Failure> {
    let stop = interrupt::token()?;
    let identity = open_data_dir(options).await?;
    let given = own_address(options, metadata_disk::is_member(&identity)?)?;
    let place = Place::find(options, given).await;
    let address = &place.address;
    let size = store_size(options, &identity, &place)?;
    let http = options.http.listen(place.listen.as_ref().unwrap_or(address).port()).await?;
    let own = tokio::select! {
        own = access::establish(options, &identity) => own?,
        () = stop.cancelled() => return Ok(()),
    };
    // It is kept until the daemon ends.
    let _reserved = tokio::select! {
        reserved = OptionFuture::from(size.map(|size| size::reserve(&identity, size))) => reserved.transpose()?,
        () = stop.cancelled() => return Ok(()),
    };
    let thread = data.next();
    let nbd = match &options.nbd_address {
        Some(address) => Some(nbd::listen(address, &options.nbd_security, &thread).await?),
        None => None,
    };
    let started = start_member(options, &identity, &place, &stop).await?;
    let Some((member, port)) = started else { return Ok(()) };
    let access = own.map(|own| Access::new(own, identity.dir(), &member, &stop)).transpose()?;
    log_start(&member, address, &identity)?;
    let listeners = port::add_loopback(port::listen(port)?).await?;

    panics::inject(member.workers());
    audit::start(&member, options, &stop);
    let storage = Arc::new(Storage::new(size.is_some(), member.service(), member.workers()));
    let monitor = Monitor::start(address, &storage, Some(&member), options, &stop)?;
    let (routes, applications) = (member.routes(), member.applications());
    let routes = backups::start(routes, address, &storage, Some(&member), applications, &stop)?;
    if let Some(http) = http {
        access.iter().for_each(|it| it.links.lead_to(http.console(address)));
        let secure = access.as_ref().map(|access| (&member, access));
        let api = http::api(address, member.service(), secure, &routes, calls, &stop)?;
        calls.spawn(http::serve(http, monitor, api, access.clone(), stop.clone()));
    }
    let (data_threads, calls) = (Arc::clone(data), calls.clone());
    let backends = Backends { storage: Arc::clone(&storage), data: data_threads, calls, access };
    let close = CancellationToken::new();
    let demux = |connections| member.demux(connections);
    let accepting = listen::start(listeners, routes, demux, backends, close.clone());
    access::announce(identity.dir(), address);
    sd_notify::notify(&[NotifyState::Ready])?;

    let serve_nbd = |it| nbd::serve_member(it, member.state(), Arc::clone(&storage), stop.clone());
    let nbd = nbd.map(|listener| thread.spawn(serve_nbd(listener)));
    let custodian = files::start(&identity, &storage, &member, &stop);
    let peer_options = peer_options(options, &place);
    let reads_directly = !options.buffered_reads;
    let storage_options = StorageOptions { custodian, size, peer_options, reads_directly };
    let result = tokio::select! {
        result = run_member(&member, &storage, storage_options, data, &stop, &place) => result,
        failure = deleted(&identity, &member) => Err(failure),
    };

    tracing::info!("shutting down");
    if let Err(failure) = &result {
        abort_after_timeout(failure.line());
    }
    stop.cancel();
    // Volumes are closed while this daemon still answers.
    nbd::closed(nbd, DRAIN_TIMEOUT).await;
    member.hand_over().await;
    close.cancel();
    storage.close(result.is_err());
    if timeout(DRAIN_TIMEOUT, accepting).await.is_err() {
        tracing::info!("closing the connections that did not end in time");
    }
    shut_down(member, result.is_ok()).await;
    result
}

async fn open_data_dir(options: &Options) -> Result<Arc<PeerIdentity>, Failure> {
    let (disk, dir) = (OsDisk::shared(), &options.data_dir);
    Ok(Arc::new(match metadata_disk::peer_without_file(options).await {
        Some(known) => PeerIdentity::restore(disk, dir, known)?,
        None => PeerIdentity::open(disk, dir, PeerId(Uuid::new_v4()))?,
    }))
}

fn peer_options(options: &Options, place: &Place) -> PeerOptions {
    PeerOptions {
        address: place.address.to_string(),
        zone: options.zone.clone().unwrap_or_default(),
        auto_join: options.auto_join && !place.is_swapped(),
        moved_from: options.moved_from.as_ref().map(Address::to_string),
        data_dir: options.data_dir.clone(),
        class: options.class.clone().filter(|_| !place.is_swapped()),
        site: Some(site::find(&place.address, options.machine.as_deref(), &options.data_dir)),
    }
}

/// The size of the block store in bytes; `None` without one.
fn store_size(
    options: &Options,
    identity: &PeerIdentity,
    place: &Place,
) -> Result<Option<u64>, Failure> {
    if place.is_swapped() {
        // A store cannot shrink again, so it must not grow to the size of another.
        match Mfile::size_of(identity) {
            Ok(Some(present)) => return Ok(Some(present)),
            Ok(None) if identity.cluster()?.is_none() => return Ok(None),
            // The store is missing or damaged, which opening it will say.
            _ => {}
        }
    }
    if options.no_storage {
        size::check_unused(identity)?;
        return Ok(None);
    }
    size::checked(identity, options.size).map(Some)
}

async fn shut_down(member: Member, is_ok: bool) {
    // If the disk hangs, the Raft log cannot be closed. The shorter timeout after a failure lets the
    // process print its error before `FAILURE_TIMEOUT`.
    let member_timeout = if is_ok { MEMBER_TIMEOUT } else { DRAIN_TIMEOUT };
    if timeout(member_timeout, member.shutdown()).await.is_err() {
        tracing::error!("the metadata member did not shut down in time");
    }
}

/// Starts the daemon's member of the metadata group. Returns it with the bound socket. `None`: it was stopped while it
/// waited for the port.
async fn start_member(
    options: &Options,
    identity: &PeerIdentity,
    place: &Place,
    stop: &CancellationToken,
) -> Result<Option<(Member, TcpSocket)>, Failure> {
    place.check_identity().await?;
    access::check_exposure(options, place.listen.as_ref().unwrap_or(&place.address))?;
    let listen = port::for_peers(&place.address, place.listen.as_ref()).await;
    // The port is bound first, so that a port in use is noticed before anything is written. It
    // accepts connections only when the member can answer them.
    let binding = stop.run_until_cancelled(port::bind_when_free(&listen));
    let Some(port) = binding.await.transpose()? else { return Ok(None) };
    place.check_free().await?;
    let member = Member::start(MemberOptions {
        dir: options.data_dir.join(METADATA_DIR),
        address: place.address.to_string(),
        has_moved: place.fit == Fit::Moved,
        peer: identity.peer(),
        join: options.join.iter().map(Address::to_string).collect(),
        blocks_of: identity.cluster()?,
    });
    Ok(Some((member.await?, port)))
}

/// Returns when files of the running daemon were deleted that contain its votes: it must not go on, as it
/// would not know them after a restart.
async fn deleted(identity: &PeerIdentity, member: &Member) -> Failure {
    let metadata = identity.dir().join(METADATA_DIR);
    loop {
        let is_member = matches!(*member.state().borrow(), MemberState::Running { .. });
        if is_member && !metadata.exists() {
            return Failure::failed(format!(
                "{} was deleted while the daemon was running; start it with --join: it becomes a new \
                 member and keeps its blocks",
                metadata.display()
            ));
        }
        tokio::time::sleep(DELETED_INTERVAL).await;
        if let Err(error) = identity.check_present() {
            return error.into();
        }
    }
}

/// Aborts the process if it is still running after [`FAILURE_TIMEOUT`]: threads that wait for a hanging
/// disk would keep it alive forever.
#[expect(clippy::disallowed_methods, reason = "this thread implements a timeout")]
fn abort_after_timeout(failure: String) {
    std::thread::spawn(move || {
        std::thread::sleep(FAILURE_TIMEOUT);
        tracing::error!(failure, "the shutdown timed out; aborting the process");
        std::process::abort();
    });
}

/// Waits until the daemon is in a cluster, opens its store, and runs until `stop` or a failure.
async fn run_member(
    member: &Member,
    storage: &Arc<Storage>,
    options: StorageOptions,
    data: &DataThreads,
    stop: &CancellationToken,
    place: &Place,
) -> Result<(), Failure> {
    let address = &place.address;
    let comparing = member.workers().drive(Clocks::new(member.service(), address.to_string()));
    tokio::spawn(stop.clone().run_until_cancelled_owned(comparing));
    let mut state = member.state();
    let data_dir = Arc::clone(options.custodian.identity());
    let mut options = Some(options);
    loop {
        let now = state.borrow_and_update().clone();
        match now {
            MemberState::WaitingForInit | MemberState::Joining { .. } => {}
            MemberState::Running { cluster, .. } => {
                if let Some(options) = options.take() {
                    let identity = Identity { cluster, peer: options.custodian.identity().peer() };
                    let prober = PathProber::new(identity, address.as_str(), storage.view.clone());
                    let probing = member.workers().drive(prober);
                    tokio::spawn(stop.clone().run_until_cancelled_owned(probing));
                    if let Some(others) = OtherHosts::new(address, &storage.view) {
                        let noting = member.workers().drive(others);
                        tokio::spawn(stop.clone().run_until_cancelled_owned(noting));
                    }
                    let open = async {
                        place.settle().await?;
                        storage.open(options, cluster, member.own_service(), &data.next()).await
                    };
                    tokio::select! {
                        opened = open => opened?,
                        // Without the metadata, the store cannot be opened.
                        _ = state.wait_for(|now| matches!(now, MemberState::Failed(_))) => continue,
                        () = stop.cancelled() => return Ok(()),
                    }
                }
            }
            MemberState::Failed(error) => return Err(Failure::failed(SharedError(error))),
        }
        tokio::select! {
            changed = state.changed() => changed?,
            () = stop.cancelled() => return Ok(()),
        }
        log_state(&state.borrow(), address, &data_dir);
    }
}

/// Logs the state of the member, and what to do if it waits for an operator.
fn log_state(state: &MemberState, address: &Address, data_dir: &PeerIdentity) {
    match state {
        MemberState::WaitingForInit if matches!(data_dir.cluster(), Ok(Some(_))) => tracing::warn!(
            "this daemon has blocks of a cluster, but no metadata: restart it with --join and the address of \
             another peer; if none has the metadata, run 'torusctl metadata restore FILE -C {address}'"
        ),
        MemberState::WaitingForInit => {
            tracing::info!(
                "not initialised yet: run 'torusctl init -C {address}', or start with --join and --token"
            );
            if address.is_loopback() {
                tracing::info!(
                    "only this host can connect to {address}; for a cluster of several hosts, start with \
                     --peer-address HOST:PORT"
                );
            }
        }
        MemberState::Joining { members } => {
            tracing::info!(members = members.join(","), "joining the cluster");
        }
        MemberState::Running { cluster, node } => {
            tracing::info!(%cluster, %node, "running as a member of the cluster");
        }
        // The process exits and prints the error.
        MemberState::Failed(_) => {}
    }
}
