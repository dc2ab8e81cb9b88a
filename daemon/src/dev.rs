//! `torusd --dev`: a cluster in one process, to try Torus. The metadata ([`TempService`]) and the blocks
//! ([`Temp`]) are in memory. Everything else is the code that a cluster and its clients run.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::runtime::Handle;
use torus_blockstore::{BlockSpec, FenceTable, Geometry, PeerId, Temp};
use torus_client::Failure;
use torus_client::address::{Address, DEFAULT_PORT};
use torus_client::size::{Bytes, StoreSize};
use torus_distributor::Identity;
use torus_frontend::nbd_address::NbdAddress;
use torus_host::{interrupt, output};
use torus_metadata::{
    Command, GlobalMetadata, MetadataService, Ring, RingKind, RingVersion, TempService,
};
use uuid::Uuid;

use crate::listen::{self, Backends};
use crate::monitor::Monitor;
use crate::options::Options;
use crate::own_address::own_address;
use crate::registration::PeerOptions;
use crate::storage::{Blocks, Storage};
use crate::threads::DataThreads;
use crate::{access, backups, http, nbd, port, size};

const BLOCK_SIZE: u32 = 512 << 10;
/// The volume that exists from the start.
const VOLUME: &str = "dev";
const VOLUME_SIZE: u64 = 1 << 30;
/// Time for requests in progress to finish at shutdown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves volumes from memory until a signal stops the process.
pub(crate) async fn serve(
    options: &Options,
    calls: &Handle,
    data: &Arc<DataThreads>,
) -> Result<(), Failure> {
    let stop = interrupt::token()?;
    let memory = memory_size(options.size)?;
    let address = own_address(options, false)?;
    let thread = data.next();
    let listen = options.listen_address.as_ref().unwrap_or(&address);
    access::check_exposure(options, listen)?;
    let nbd_address = options.nbd_address.clone().unwrap_or_else(NbdAddress::local);
    let nbd = nbd::listen(&nbd_address, &options.nbd_security, &thread).await?;
    let listens_on = nbd.listener.tcp_address();
    let nbd_address = listens_on.map_or(nbd_address.to_string(), |address| address.to_string());
    let binding = port::bind_when_free(listen);
    let Some(port) = stop.run_until_cancelled(binding).await.transpose()? else { return Ok(()) };
    let http = options.http.listen(listen.port()).await?;
    let page = http
        .as_ref()
        .map(|port| format!("  {}    its page, for a browser\n", port.url))
        .unwrap_or_default();

    let service = TempService::with_clock();
    let routes = service.routes(address.as_str());
    let workers = service.workers().clone();
    let applications = service.applications();
    let metadata: Arc<dyn MetadataService> = Arc::new(service);
    let global = init_cluster(&*metadata).await?;
    let storage = Arc::new(Storage::new(true, Arc::clone(&metadata), &workers));
    let backends = Backends {
        storage: Arc::clone(&storage),
        data: Arc::clone(data),
        calls: calls.clone(),
        access: None,
    };
    let routes = backups::start(routes, &address, &storage, None, applications, &stop)?;
    let monitor = Monitor::start(&address, &storage, None, options, &stop)?;
    if let Some(http) = http {
        let api = http::api(&address, Arc::clone(&metadata), None, &routes, calls, &stop)?;
        calls.spawn(http::serve(http, monitor, api, None, stop.clone()));
    }
    // There is no Raft group, so connections of members are closed.
    let demux = |connections| torus_raft::demux(connections, || None);
    listen::start(vec![port::listen(port)?], routes, demux, backends, stop.clone());
    let peer_options = PeerOptions {
        moved_from: None,
        address: address.to_string(),
        zone: String::new(),
        auto_join: true,
        data_dir: PathBuf::new(),
        site: None,
        class: None,
    };
    storage.start(empty_store(&global, memory), peer_options, metadata, &thread).await?;

    let serving = thread.spawn(nbd::serve(nbd, global, storage, stop.clone()));
    print_banner(&nbd_address, &page, &address, Bytes(memory));
    sd_notify::notify(&[NotifyState::Ready])?;
    stop.cancelled().await;
    // Requests may be cut off: their data is lost anyway.
    drop(tokio::time::timeout(REQUEST_TIMEOUT, serving).await);
    Ok(())
}

/// Initialises the cluster like 'torusctl init', and creates a volume.
async fn init_cluster(metadata: &dyn MetadataService) -> Result<GlobalMetadata, Failure> {
    let (cluster, block_spec) = (Uuid::new_v4(), BlockSpec::default());
    let global = GlobalMetadata { cluster, block_size: BLOCK_SIZE, block_spec };
    let (version, kind) = (RingVersion(1), RingKind::Ketama);
    let ring = Ring { version, kind, replication: 1, members: Vec::new(), split: None };
    metadata.execute(Command::Init { global: global.clone(), ring }).await?;
    let volume =
        Command::CreateVolume { name: VOLUME.to_owned(), size: VOLUME_SIZE, spec: None, key: None };
    metadata.execute(volume).await?;
    Ok(global)
}

/// An empty store in memory.
fn empty_store(global: &GlobalMetadata, memory: u64) -> Blocks {
    let GlobalMetadata { cluster, block_size, .. } = *global;
    let capacity_blocks = memory / u64::from(block_size);
    Blocks {
        identity: Identity { cluster, peer: PeerId(Uuid::new_v4()) },
        store: Arc::new(Temp::new(Geometry { block_size, capacity_blocks })),
        fences: Arc::new(FenceTable::in_memory()),
        reads_directly: false,
    }
}

/// The memory for blocks, in bytes.
fn memory_size(size: StoreSize) -> Result<u64, Failure> {
    match size {
        StoreSize::Bytes(bytes) => size::check_least(bytes).map(|()| bytes),
        StoreSize::Percent(_) => Err(Failure::usage(
            "--size is an amount of memory with --dev; write a number with a unit, like 4GiB",
        )),
    }
}

fn print_banner(nbd: &str, page: &str, address: &Address, memory: Bytes) {
    let is_default = *address == Address::new(Ipv4Addr::LOCALHOST.into(), DEFAULT_PORT);
    let at = if is_default { String::new() } else { format!(" -C {address}") };
    let ctl = format!("torusctl --insecure{at}");
    let size = Bytes(VOLUME_SIZE);
    output::announce(&format!(
        "Torus in development mode: one process, everything in memory.
ALL DATA IS LOST when it stops (Ctrl-C).

  nbd://{nbd}/{VOLUME}    a volume of {size}; up to {memory} of memory for the blocks of all volumes
{page}
Try:
  nbdinfo nbd://{nbd}/{VOLUME}
  nbdcopy disk.img nbd://{nbd}/{VOLUME}
  {ctl} status
  {ctl} volume create more 10GiB    (then: nbd://{nbd}/more)
"
    ));
}
