//! Serves the controller or the node on a unix socket.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;
use torus_client::Failure;
use torus_client::cluster::Cluster;

use crate::controller::Controller;
use crate::identity::Plugin;
use crate::node::{self, Node};
use crate::registration::registration_server::RegistrationServer;
use crate::service::Service;
use crate::wire::controller_server::ControllerServer;
use crate::wire::group_controller_server::GroupControllerServer;
use crate::wire::identity_server::IdentityServer;
use crate::wire::node_server::NodeServer;

/// Which part of the driver a process is.
#[derive(Debug)]
pub enum Role {
    Controller,
    Node(node::Options),
}

/// Serves until `stop`.
pub async fn serve(
    role: Role,
    cluster: Cluster,
    socket: &Path,
    stop: CancellationToken,
) -> Result<(), Failure> {
    let listener = listen(socket)?;
    let routes = routes(role, cluster)?.add_service(IdentityServer::new(Plugin));
    tracing::info!(socket = %socket.display(), "listening");
    let serving =
        Server::builder().add_routes(routes).serve_with_incoming(UnixListenerStream::new(listener));
    // Calls in progress are repeated by Kubernetes.
    stop.run_until_cancelled(serving).await.transpose()?;
    Ok(fs::remove_file(socket)?)
}

fn routes(role: Role, cluster: Cluster) -> Result<Routes, Failure> {
    Ok(match role {
        Role::Controller => {
            let service = Service::new(Controller::new(cluster));
            Routes::new(ControllerServer::new(service.clone()))
                .add_service(GroupControllerServer::new(service))
        }
        Role::Node(options) => {
            let service = Service::new(Node::new(cluster, options)?);
            service.spawn(Node::look_after_disks);
            service.spawn(Node::remove_orphans);
            Routes::new(NodeServer::new(service)).add_service(RegistrationServer::new(Plugin))
        }
    })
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
