//! What the API needs of its daemon.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use torus_backup::Tables;
use torus_base::Workers;
use torus_client::address::Address;
use torus_client::cluster::Cluster;
use torus_dial::{Caller, Dial};
use torus_metadata::MetadataService;
use uuid::Uuid;

use crate::call::{Call, Credentials};
use crate::jobs::{Jobs, Progress};

pub struct Backend {
    pub address: Address,
    /// With the rights of the daemon.
    pub metadata: Arc<dyn MetadataService>,
    /// Connects to the daemon as this caller.
    pub dial: Box<dyn Fn(Caller) -> Dial + Send + Sync>,
    /// `None` in an insecure cluster, whose API changes nothing.
    pub secure: Option<Secure>,
    pub stop: CancellationToken,
}

/// What changes need.
pub struct Secure {
    pub credentials: Arc<dyn Credentials>,
    /// Answers with what this daemon knows, so that looking for abandoned jobs costs the leader nothing.
    pub local: Arc<dyn MetadataService>,
    pub workers: Workers,
}

/// The ID of the credentials. An insecure cluster has none.
pub(crate) fn user_of(caller: &Caller) -> Uuid {
    caller.user.as_ref().map_or(Uuid::nil(), |user| user.0)
}

impl Backend {
    pub(crate) fn jobs(&self, user: Uuid) -> Jobs {
        Jobs { tables: Tables(Arc::clone(&self.metadata)), user }
    }

    pub(crate) fn call(&self, caller: Caller) -> Call {
        Call {
            cluster: Cluster::on_behalf(&self.address, (self.dial)(caller.clone())),
            jobs: self.jobs(user_of(&caller)),
            caller,
            credentials: self.secure.as_ref().map(|it| Arc::clone(&it.credentials)),
            progress: Progress::default(),
            stop: self.stop.clone(),
            is_merge_patch: false,
        }
    }
}
