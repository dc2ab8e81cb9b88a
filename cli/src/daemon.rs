//! The storage daemon `torusd`. It uses one port and one data directory.

mod access;
mod advice;
mod authorities;
mod backups;
mod clocks;
mod config;
mod dev;
mod http;
mod listen;
mod login;
mod metadata_disk;
mod monitor;
mod mounted;
mod nbd;
mod outdated;
mod own_address;
mod packing;
mod port;
mod privacy;
mod registration;
mod site;
mod size;
mod storage;
mod threads;
mod tickets;
mod trash;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use futures::future::OptionFuture;
use sd_notify::NotifyState;
use tokio::net::TcpSocket;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use torus_blockstore::{OsDisk, PeerId, PeerIdentity};
use torus_client::Failure;
use torus_client::address::Address;
use torus_client::credentials::token::JoinToken;
use torus_client::size::StoreSize;
use torus_frontend::nbd_address::NbdAddress;
use torus_frontend::nbd_security::NbdSecurity;
use torus_host::threads::runtime;
use torus_host::{heap, interrupt, logging, open_files};
use torus_metadata::{AdminClient, AdminError, Member, MemberOptions, MemberState, StartError};
use uuid::Uuid;

use self::access::Access;
use self::dev::Dev;
use self::listen::Backends;
use self::monitor::Monitor;
use self::own_address::own_address;
use self::registration::{CopiedData, PeerOptions};
use self::storage::{Storage, StorageOptions};
use self::threads::DataThreads;

/// The part of the data directory that belongs to the member of the metadata group.
const METADATA_DIR: &str = "metadata";
/// Time for open connections to end at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the metadata member to shut down.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for another daemon to answer at the address of this one.
const OTHER_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between checks whether the data directory still exists.
const DELETED_INTERVAL: Duration = Duration::from_secs(1);
/// Time for the whole shutdown after a failure. The process aborts when it is over.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(15);

/// The Torus storage daemon. Run one for each disk of the cluster.
#[derive(Debug, Parser)]
#[command(name = "torusd", version)]
pub struct Arguments {
    /// Directory for blocks and metadata. It is created if it does not exist. The systemd service uses
    /// /var/lib/torus.
    #[arg(long, value_name = "DIR", env = "TORUS_DATA_DIR", default_value = "torus-data")]
    data_dir: PathBuf,
    /// Space for blocks: a size, or a share of the file system such as 80%. It is reserved at once.
    #[arg(
        long,
        value_name = "SIZE",
        env = "TORUS_SIZE",
        default_value = "20GiB",
        default_value_if("dev", "true", "2GiB")
    )]
    size: StoreSize,
    /// The address of this host that other daemons and clients connect to. To change it in a cluster, add
    /// --moved-from [default: 127.0.0.1:40000; with --join, this host's address in the network of that daemon]
    #[arg(long, value_name = "HOST:PORT", env = "TORUS_PEER_ADDRESS")]
    peer_address: Option<Address>,
    /// The former --peer-address of this daemon. The cluster replaces it by the new one. If other hosts have moved
    /// too, name them with --join.
    #[arg(long, value_name = "HOST:PORT", env = "TORUS_MOVED_FROM")]
    moved_from: Option<Address>,
    /// The address to listen on, if it differs from --peer-address.
    #[arg(long, value_name = "HOST:PORT", env = "TORUS_LISTEN_ADDRESS")]
    listen_address: Option<Address>,
    /// Daemons of the cluster to join. Without it, the daemon waits for 'torusctl init'.
    #[arg(long, value_name = "HOST:PORT", env = "TORUS_JOIN", value_delimiter = ',')]
    join: Vec<Address>,
    /// The token to join with: 'torusctl token create' prints one.
    #[arg(long, value_name = "TOKEN", env = "TORUS_TOKEN", hide_env_values = true)]
    token: Option<JoinToken>,
    /// The configuration file, if the token is in it.
    #[arg(skip)]
    token_origin: Option<PathBuf>,
    /// File with the token to join with.
    #[arg(long, value_name = "FILE", env = "TORUS_TOKEN_FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Neither encrypt nor authenticate connections, to try Torus on one host. All daemons and clients of
    /// the cluster need this option.
    #[arg(long, env = "TORUS_INSECURE", value_parser = clap::builder::BoolishValueParser::new())]
    insecure: bool,
    /// Like --insecure, and let other hosts connect. Everyone who can reach them owns all data.
    #[arg(long, env = "TORUS_INSECURE_NETWORK", value_parser = clap::builder::BoolishValueParser::new())]
    insecure_network: bool,
    #[command(flatten)]
    http: http::HttpArguments,
    /// Serve all volumes to NBD clients on this address [default: off; with --dev, 127.0.0.1:10809]
    #[arg(long, value_name = "HOST:PORT", env = "TORUS_NBD_ADDRESS")]
    nbd_address: Option<NbdAddress>,
    #[command(flatten)]
    nbd_security: NbdSecurity,
    /// Store no blocks, and only vote on the metadata: a third vote for a cluster of two hosts.
    #[arg(long, env = "TORUS_NO_STORAGE", conflicts_with_all = ["size", "auto_join", "zone", "dev"], value_parser = clap::builder::BoolishValueParser::new())]
    no_storage: bool,
    /// Store blocks as soon as the daemon has joined, without 'torusctl peer add'.
    #[arg(long, env = "TORUS_AUTO_JOIN", value_parser = clap::builder::BoolishValueParser::new())]
    auto_join: bool,
    /// What fails together with this host, such as rack-7 or room-1/rack-7. Copies of a block are stored in
    /// different zones. Blocks move when it is changed.
    #[arg(long, value_name = "ZONE", env = "TORUS_ZONE")]
    zone: Option<String>,
    /// The physical machine, such as the hypervisor of this host. Votes are spread over machines, and 'torusctl status'
    /// warns if copies share one [default: the running kernel]
    #[arg(long, value_name = "NAME", env = "TORUS_MACHINE", value_parser = site::machine)]
    machine: Option<String>,
    /// Log level, or a filter such as info,torus_raft=debug.
    #[arg(
        long,
        value_name = "FILTER",
        env = "TORUS_LOG",
        default_value = "info,openraft=error",
        default_value_if("dev", "true", "warn")
    )]
    log: String,
    /// The form of the lines of the log.
    #[arg(long, value_name = "FORMAT", env = "TORUS_LOG_FORMAT", default_value = "text")]
    log_format: logging::LogFormat,
    /// Configuration file [default: /etc/torus/torusd.toml, if it exists]
    #[arg(long, value_name = "FILE", env = "TORUS_CONFIG")]
    config: Option<PathBuf>,
    #[command(flatten)]
    dev: Dev,
    /// Only for an error message: CoreOS Torus needed etcd.
    #[arg(long, hide = true, value_name = "URL")]
    etcd: Option<String>,
}

impl Arguments {
    /// Whether connections are in plain text.
    fn is_insecure(&self) -> bool {
        self.insecure || self.insecure_network || self.dev.is_on
    }
}

/// Runs the daemon until a signal stops it.
pub fn run(arguments: Arguments) -> Result<(), Failure> {
    let arguments = config::apply(arguments)?;
    if arguments.etcd.is_some() {
        let help = "no etcd is needed: remove --etcd, and use --join HOST:PORT to join a cluster";
        return Err(Failure::usage(help));
    }
    if let Some(address) = arguments.peer_address.as_ref().filter(|it| it.is_unspecified()) {
        return Err(Failure::usage(format!(
            "other daemons cannot connect to {address}; set --peer-address to an address of this host, \
             and --listen-address to {address} to listen on all of its addresses"
        )));
    }
    if arguments.moved_from.is_some() && arguments.peer_address.is_none() {
        return Err(Failure::usage(
            "--moved-from needs the new address: add --peer-address HOST:PORT",
        ));
    }
    crate::logging::start(&arguments.log, arguments.log_format)?;
    privacy::begin();
    abort_on_panic();
    open_files::raise_limit();
    heap::keep_buffers();
    // The metadata group has its own thread, so that busy disks do not delay its answers.
    let control = runtime("control", 1)?;
    let calls = runtime("calls", 2)?;
    threads::abort_on_hang(control.handle().clone(), calls.handle());
    let data = Arc::new(DataThreads::start()?);
    let result = control.block_on(async {
        logging::follow_signals()?;
        match arguments.dev.is_on {
            true => dev::serve(&arguments, calls.handle(), &data).await,
            false => serve(&arguments, calls.handle(), &data).await,
        }
    });
    calls.shutdown_timeout(DRAIN_TIMEOUT / 3);
    control.shutdown_timeout(DRAIN_TIMEOUT / 3);
    if let Some(data) = Arc::into_inner(data) {
        data.shutdown(DRAIN_TIMEOUT / 3);
    }
    result.map_err(advice::with_advice)
}

async fn serve(
    arguments: &Arguments,
    calls: &Handle,
    data: &Arc<DataThreads>,
) -> Result<(), Failure> {
    let stop = interrupt::token()?;
    let identity =
        PeerIdentity::open(OsDisk::shared(), &arguments.data_dir, PeerId(Uuid::new_v4()))?;
    let identity = Arc::new(identity);
    let size = store_size(arguments, &identity)?;
    let http = arguments.http.listen().await?;
    let address = own_address(arguments, metadata_disk::is_member(&identity)?)?;
    let own = tokio::select! {
        own = access::establish(arguments, &identity) => own?,
        () = stop.cancelled() => return Ok(()),
    };
    // It is kept until the daemon ends.
    let _reserved = tokio::select! {
        reserved = OptionFuture::from(size.map(|size| size::reserve(&identity, size))) => reserved.transpose()?,
        () = stop.cancelled() => return Ok(()),
    };
    let thread = data.next();
    let nbd = match &arguments.nbd_address {
        Some(address) => Some(nbd::listen(address, &arguments.nbd_security, &thread).await?),
        None => None,
    };
    let started = start_member(arguments, &identity, address, &stop).await?;
    let Some((member, address, port)) = started else { return Ok(()) };
    let access = own.map(|own| Access::new(own, identity.dir(), &member)).transpose()?;
    tracing::info!(peer = %identity.peer(), %address, dir = ?std::path::absolute(identity.dir())?, "torusd started");
    log_state(&member.state().borrow(), &address);
    let listeners = port::add_loopback(port::listen(port)?).await?;

    let storage = Arc::new(Storage::new(size.is_some(), member.service()));
    let monitor = Monitor::start(&address, Arc::clone(&storage), Some(&member), stop.clone())?;
    calls.spawn(http::serve(http, monitor, access.clone(), stop.clone()));
    let routes = backups::start(member.routes(), &address, &storage, Some(&member), &stop)?;
    let (data_threads, calls) = (Arc::clone(data), calls.clone());
    let backends = Backends { storage: Arc::clone(&storage), data: data_threads, calls, access };
    let close = CancellationToken::new();
    let accepting = listen::start(
        listeners,
        routes,
        |connections| member.demux(connections),
        backends,
        close.clone(),
    );
    access::announce(identity.dir(), &address);
    sd_notify::notify(&[NotifyState::Ready])?;

    let nbd = nbd.map(|listener| {
        let storage = Arc::clone(&storage);
        thread.spawn(nbd::serve_member(listener, member.state(), storage, stop.clone()))
    });
    let peer_options = peer_options(arguments, &address);
    let options = StorageOptions { identity: Arc::clone(&identity), size, peer_options };
    let result = tokio::select! {
        result = run_member(&member, &storage, options, data, &stop, &address) => result,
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

fn peer_options(arguments: &Arguments, address: &Address) -> PeerOptions {
    PeerOptions {
        address: address.to_string(),
        zone: arguments.zone.clone().unwrap_or_default(),
        auto_join: arguments.auto_join,
        moved_from: arguments.moved_from.as_ref().map(Address::to_string),
        data_dir: arguments.data_dir.clone(),
        site: Some(site::find(arguments.machine.as_deref(), &arguments.data_dir)),
    }
}

/// The size of the block store in bytes; `None` without one.
fn store_size(arguments: &Arguments, identity: &PeerIdentity) -> Result<Option<u64>, Failure> {
    if arguments.no_storage {
        size::check_unused(identity)?;
        return Ok(None);
    }
    size::checked(identity, arguments.size).map(Some)
}

async fn shut_down(member: Member, is_ok: bool) {
    // If the disk hangs, the Raft log cannot be closed. The shorter timeout after a failure lets the
    // process print its error before `FAILURE_TIMEOUT`.
    let member_timeout = if is_ok { MEMBER_TIMEOUT } else { DRAIN_TIMEOUT };
    if timeout(member_timeout, member.shutdown()).await.is_err() {
        tracing::error!("the metadata member did not shut down in time");
    }
}

/// Starts the daemon's member of the metadata group at `address`. Returns it with its address, which may be
/// another one, and the bound socket. `None`: it was stopped while it waited for the port.
async fn start_member(
    arguments: &Arguments,
    identity: &PeerIdentity,
    mut address: Address,
    stop: &CancellationToken,
) -> Result<Option<(Member, Address, TcpSocket)>, Failure> {
    let blocks_of = identity.cluster()?;
    let mut has_moved = false;
    loop {
        // The port is bound first, so that a port in use is noticed before anything is written. It
        // accepts connections only when the member can answer them.
        let listen = arguments.listen_address.as_ref().unwrap_or(&address);
        access::check_exposure(arguments, listen)?;
        let port = tokio::select! {
            port = port::bind_when_free(listen) => port?,
            () = stop.cancelled() => return Ok(None),
        };
        check_alone(&address, identity).await?;
        let started = Member::start(MemberOptions {
            dir: arguments.data_dir.join(METADATA_DIR),
            address: address.to_string(),
            has_moved,
            peer: identity.peer(),
            join: arguments.join.iter().map(Address::to_string).collect(),
            blocks_of,
        });
        match started.await {
            Ok(member) => return Ok(Some((member, address, port))),
            Err(StartError::Address { known, given }) => {
                let own = known.parse()?;
                check_alone(&own, identity).await?;
                if arguments.moved_from.as_ref() == Some(&own) {
                    has_moved = true;
                    continue;
                }
                if arguments.peer_address.is_some() {
                    return Err(StartError::Address { known, given }.into());
                }
                // Without --peer-address, a member keeps the address that it joined with.
                address = own;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Fails if a daemon answers at `address`. This one accepts no connections yet, so it is another one with
/// the same address, probably the original of a cloned host.
async fn check_alone(address: &Address, identity: &PeerIdentity) -> Result<(), Failure> {
    let asked = timeout(OTHER_TIMEOUT, AdminClient::own_status(address.as_str())).await;
    match asked {
        Ok(Ok(_) | Err(AdminError::NotInitialised { .. })) => {
            Err(CopiedData { address: address.to_string(), dir: identity.dir().to_owned() }.into())
        }
        _ => Ok(()),
    }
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
    address: &Address,
) -> Result<(), Failure> {
    let comparing = clocks::compare(member.service(), address.to_string());
    tokio::spawn(stop.clone().run_until_cancelled_owned(comparing));
    let mut state = member.state();
    let mut options = Some(options);
    loop {
        let now = state.borrow_and_update().clone();
        match now {
            MemberState::WaitingForInit | MemberState::Joining { .. } => {}
            MemberState::Running { cluster, .. } => {
                if let Some(options) = options.take() {
                    let thread = data.next();
                    tokio::select! {
                        opened = storage.open(options, cluster, member.own_service(), &thread) => opened?,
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
        log_state(&state.borrow(), address);
    }
}

/// Logs the state of the member, and what to do if it waits for an operator.
fn log_state(state: &MemberState, address: &Address) {
    match state {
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

/// An error that is shared with the member's state.
#[derive(Debug, thiserror::Error)]
#[error("the metadata member failed")]
struct SharedError(#[source] Arc<dyn std::error::Error + Send + Sync>);

/// Aborts the process if a thread panics. Otherwise the daemon would run on without the panicked task.
fn abort_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        // Such a job fails, and says so. Otherwise it would move from peer to peer, and stop them all.
        if std::thread::current().name() != Some(backups::THREAD) {
            std::process::abort();
        }
    }));
}
