//! `torus-csi`: the driver by which Kubernetes creates volumes, and mounts them for pods.
//!
//! The driver keeps nothing that a restart would lose. The controller finds what a request has made by its name in the
//! metadata. A node has its notes in `/run`, which lasts as long as its disks and mounts.

mod controller;
mod identity;
mod node;
mod turns;

use std::ffi::OsString;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::service::Routes;
use tonic::transport::Server;
use torus_client::Failure;
use torus_client::address::Address;
use torus_client::cluster::Cluster;
use torus_client::credentials::SecurityArguments;
use torus_csi::registration::registration_server::RegistrationServer;
use torus_csi::wire::controller_server::ControllerServer;
use torus_csi::wire::group_controller_server::GroupControllerServer;
use torus_csi::wire::identity_server::IdentityServer;
use torus_csi::wire::node_server::NodeServer;
use torus_host::threads;
use torus_host::{interrupt, logging, open_files};

use self::controller::Controller;
use self::identity::Plugin;
use self::node::Node;
use self::turns::Service;

/// Create and mount Torus volumes for Kubernetes, by the Container Storage Interface.
#[derive(Debug, Parser)]
#[command(name = "torus-csi", version, disable_help_subcommand = true)]
pub struct Arguments {
    #[command(subcommand)]
    mode: Mode,
}

#[derive(Debug, Subcommand)]
enum Mode {
    /// Create, grow, snapshot and delete volumes. One runs in each Kubernetes cluster.
    Controller(Common),
    /// Attach, format and mount volumes. One runs on each node, as root.
    Node {
        #[command(flatten)]
        common: Common,
        #[command(flatten)]
        options: node::Options,
    },
    /// Serve one disk, with the arguments of torusblk. The node starts this.
    #[command(hide = true)]
    Disk {
        folder: PathBuf,
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
}

#[derive(Debug, Args)]
struct Common {
    /// The unix socket to listen on.
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    /// Addresses of one or more torusd daemons; one that answers is enough.
    #[arg(
        short = 'C',
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        env = "TORUS_CLUSTER",
        default_value = "127.0.0.1:40000"
    )]
    cluster: Vec<Address>,
    #[command(flatten)]
    security: SecurityArguments,
    /// What to log: a level, or a list like info,torus_cli=debug.
    #[arg(
        long,
        value_name = "FILTER",
        env = "TORUS_LOG",
        default_value = "info,torus_distributor::peers=warn"
    )]
    log: String,
    /// The form of the lines of the log.
    #[arg(long, value_name = "FORMAT", env = "TORUS_LOG_FORMAT", default_value = "text")]
    log_format: logging::LogFormat,
}

/// Serves until the process is stopped.
pub fn run(arguments: Arguments) -> Result<ExitCode, Failure> {
    match arguments.mode {
        Mode::Disk { folder, arguments } => node::serve_disk(&folder, arguments),
        Mode::Controller(common) => serve(&common, |cluster| {
            let service = Service::new(Controller::new(cluster));
            let routes = Routes::new(ControllerServer::new(service.clone()));
            Ok(routes.add_service(GroupControllerServer::new(service)))
        }),
        Mode::Node { common, options } => serve(&common, |cluster| {
            let service = Service::new(Node::new(cluster, options)?);
            service.spawn(Node::look_after_disks);
            service.spawn(Node::remove_orphans);
            Ok(Routes::new(NodeServer::new(service)).add_service(RegistrationServer::new(Plugin)))
        }),
    }
}

fn serve(
    common: &Common,
    routes: impl FnOnce(Cluster) -> Result<Routes, Failure>,
) -> Result<ExitCode, Failure> {
    crate::logging::start(&common.log, common.log_format)?;
    open_files::raise_limit();
    common.security.apply();
    common.security.clone().keep_renewing(common.cluster.clone())?;
    let runtime = threads::runtime("torus-csi", 1)?;
    let result = runtime.block_on(async {
        logging::follow_signals()?;
        let (stop, listener) = (interrupt::token()?, listen(&common.socket)?);
        let routes =
            routes(Cluster::new(&common.cluster))?.add_service(IdentityServer::new(Plugin));
        tracing::info!(socket = %common.socket.display(), "listening");
        let serving = Server::builder()
            .add_routes(routes)
            .serve_with_incoming(UnixListenerStream::new(listener));
        // Calls in progress are repeated by Kubernetes.
        stop.run_until_cancelled(serving).await.transpose()?;
        Ok(fs::remove_file(&common.socket)?)
    });
    runtime.shutdown_background();
    logging::finish();
    result.map(|()| ExitCode::SUCCESS)
}

/// Replaces the socket of a process that was killed.
fn listen(path: &Path) -> Result<UnixListener, Failure> {
    let is_socket = fs::metadata(path).is_ok_and(|it| it.file_type().is_socket());
    let is_dead = || {
        std::os::unix::net::UnixStream::connect(path)
            .is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
    };
    if is_socket && is_dead() {
        fs::remove_file(path)?;
    }
    UnixListener::bind(path)
        .map_err(|error| Failure::failed(format!("cannot listen on {}: {error}", path.display())))
}
