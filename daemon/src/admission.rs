//! Judges the changes that this daemon's member has to admit while it leads.

use std::slice;

use tokio::sync::mpsc::Receiver;
use tokio::task::spawn_local;
use torus_client::address::Address;
use torus_client::assessment::assess;
use torus_client::cluster::Cluster;
use torus_metadata::Application;

/// Runs until the member stops. `address` is that of this daemon.
pub(crate) async fn serve(mut applications: Receiver<Application>, address: Address) {
    while let Some(Application { effect, force, mut answer }) = applications.recv().await {
        let cluster = Cluster::new(slice::from_ref(&address));
        spawn_local(async move {
            tokio::select! {
                objections = assess(&cluster, &effect, force) => drop(answer.send(objections)),
                () = answer.closed() => {}
            }
        });
    }
}
