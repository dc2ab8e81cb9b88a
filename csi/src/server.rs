//! Serves the controller or the node on a unix socket.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;
use torus_base::until_ok;
use torus_client::Failure;
use torus_client::cluster::Cluster;
use torus_metadata::FeatureLevel;

use crate::DRIVER;
use crate::controller::Controller;
use crate::identity::Plugin;
use crate::node::{self, Node};
use crate::registration::registration_server::RegistrationServer;
use crate::service::Service;
use crate::wire::controller_server::ControllerServer;
use crate::wire::group_controller_server::GroupControllerServer;
use crate::wire::identity_server::IdentityServer;
use crate::wire::node_server::NodeServer;

const RETRY: Duration = Duration::from_secs(2);

/// Which part of the driver a process is.
#[derive(Debug)]
pub enum Role {
    Controller,
    Node(node::Options),
}

/// The settings of both parts.
#[derive(Debug, Args)]
pub struct Settings {
    /// The unix socket to listen on.
    #[arg(long, value_name = "PATH")]
    socket: PathBuf,
    /// The name in storage classes. Each installation in a Kubernetes cluster needs its own.
    #[arg(long, value_name = "NAME", env = "TORUS_DRIVER", default_value = DRIVER)]
    driver: String,
    /// Create this file once the cluster has answered, and kubelet has registered a node.
    #[arg(long, value_name = "FILE")]
    ready_file: Option<PathBuf>,
}

/// Serves until `stop`. A node ends its calls first: one that unmounts needs its disk, which may end with this process.
pub async fn serve(
    role: Role,
    cluster: Cluster,
    settings: &Settings,
    stop: CancellationToken,
) -> Result<(), Failure> {
    let Settings { socket, driver, ready_file } = settings;
    let (plugin, probed) = (
        Plugin { name: driver.clone(), registered: CancellationToken::new() },
        cluster.at(&cluster.addresses),
    );
    let (routes, node) = routes(role, cluster, &plugin)?;
    let listener = listen(socket)?;
    tracing::info!(socket = %socket.display(), "listening");
    let serving = async {
        Ok(Server::builder()
            .add_routes(routes)
            .serve_with_incoming(UnixListenerStream::new(listener))
            .await?)
    };
    let running =
        async { tokio::try_join!(serving, announce(ready_file.as_deref(), &probed, &plugin)) };
    stop.run_until_cancelled(running).await.transpose()?;
    let removed = fs::remove_file(socket);
    // Kubernetes repeats the calls of a controller.
    if let Some(node) = node {
        node.settle().await;
        node.spawn_as_call(Node::leave);
        node.settle().await;
    }
    Ok(removed?)
}

fn routes(
    role: Role,
    cluster: Cluster,
    plugin: &Plugin,
) -> Result<(Routes, Option<Service<Node>>), Failure> {
    let routes = Routes::new(IdentityServer::new(plugin.clone()));
    Ok(match role {
        Role::Controller => {
            let (service, driver) = (Service::new(Controller::new(cluster)), plugin.name.clone());
            service.spawn(async move |it| it.look_after_pods(&driver).await);
            // kubelet does not know it.
            plugin.registered.cancel();
            (
                routes
                    .add_service(ControllerServer::new(service.clone()))
                    .add_service(GroupControllerServer::new(service)),
                None,
            )
        }
        Role::Node(options) => {
            let service = Service::new(Node::new(cluster, options)?);
            service.spawn(Node::look_after_disks);
            service.spawn(Node::prepare_shutdown);
            service.spawn_as_call(Node::remove_orphans);
            let routes = routes.add_service(RegistrationServer::new(plugin.clone()));
            (routes.add_service(NodeServer::new(service.clone())), Some(service))
        }
    })
}

/// The driver stays ready whatever happens to the cluster later: Kubernetes replaces all pods at once that are not ready.
async fn announce(file: Option<&Path>, cluster: &Cluster, plugin: &Plugin) -> Result<(), Failure> {
    let Some(file) = file else { return Ok(()) };
    if file.exists() {
        fs::remove_file(file)?;
    }
    let report = |failure: Failure| {
        tracing::error!(error = failure.line(), "not ready: check the peers and the credentials")
    };
    until_ok(RETRY, || cluster.require(FeatureLevel::CSI), report).await;
    plugin.registered.cancelled().await;
    Ok(fs::write(file, "")?)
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
