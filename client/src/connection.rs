//! A client's connection to the metadata and the blocks of a cluster.

use std::sync::Arc;
use std::time::Duration;

use torus_distributor::{Distributor, PeerServer, Purpose, TcpPeers};
use torus_metadata::{
    AdminClient, AdminError, Client, Error as MetadataError, GlobalMetadata, Queries, Scope, View,
};
use torus_volume::{Groups, Services};

use crate::Failure;
use crate::credentials::check_plain;

/// Timeout of the first query.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The services of a cluster that are needed to open volumes.
pub struct Connection {
    pub services: Services,
    /// The global metadata that `torusctl init` wrote.
    pub global: GlobalMetadata,
}

impl Connection {
    /// Connects to the cluster of the daemons at `addresses`. One that answers is enough. Later, only daemons of
    /// the same cluster are accepted.
    pub async fn open(addresses: Vec<String>) -> Result<Self, Failure> {
        let admin = admin_client(addresses.clone());
        let client = Client::new(addresses.clone()).in_cluster_of(&admin);
        match find_member(&admin, &client).await?.and_then(|it| it.global) {
            Some(global) => Ok(Self::over(View::new(Arc::new(client), Scope::InUse), global, None)),
            None => Self::open_with(client, addresses).await,
        }
    }

    pub(crate) async fn open_with(client: Client, addresses: Vec<String>) -> Result<Self, Failure> {
        let global = match client.with_deadline(CONNECT_TIMEOUT).settings().await {
            Ok(Some((global, _))) => global,
            Ok(None) => {
                return Err(MetadataError::NotInitialised { address: addresses.join(",") }.into());
            }
            Err(error) => {
                check_plain(addresses.iter().map(String::as_str)).await?;
                return Err(error.into());
            }
        };
        Ok(Self::over(View::new(Arc::new(client), Scope::InUse), global, None))
    }

    /// Like [`open`](Self::open), but with the view of a daemon. `local` is the block server of
    /// this process, if it has one. Must be called on a tokio runtime.
    pub fn over(view: View, global: GlobalMetadata, local: Option<PeerServer>) -> Self {
        let peers = TcpPeers::start_for(
            Purpose::Volumes { helpers: torus_host::helpers::for_peers() },
            global.cluster,
            global.block_size,
            local,
            view.peers(),
        );
        let pool = Arc::new(Distributor::new(global.block_size, Arc::new(peers), view.clone()));
        let meta = Arc::clone(view.service());
        Self { services: Services { pool, meta, groups: Groups::default(), view }, global }
    }
}

/// A client that stays with the first cluster that it reaches.
pub(crate) fn admin_client(addresses: Vec<String>) -> AdminClient {
    AdminClient::new(addresses).for_one_cluster(torus_dial::has_several_clusters())
}

/// Settles which cluster the addresses of `admin` stand for, and has `client` begin with a member that answers. `None` if
/// none does.
pub(crate) async fn find_member(
    admin: &AdminClient,
    client: &Client,
) -> Result<Option<Reached>, Failure> {
    match client.survey(admin).await {
        Ok((status, warning)) => {
            warning.iter().for_each(|warning| tracing::warn!("{warning}"));
            let global = status.global.clone().filter(|_| status.leads());
            Ok(Some(Reached { warning, level: status.level.0, global }))
        }
        Err(error @ AdminError::SeveralClusters { .. }) => Err(Failure::usage(error)),
        Err(error @ AdminError::UnrelatedCluster { .. }) => Err(error.into()),
        Err(_) => Ok(None),
    }
}

/// A daemon has accepted a connection.
#[derive(Clone, Default)]
pub(crate) struct Reached {
    /// About addresses that seem to belong to another cluster.
    pub(crate) warning: Option<String>,
    /// The feature level that the daemon knew of, or 0.
    pub(crate) level: u32,
    /// Only from a leader, so that a cluster without one is still found out at once.
    global: Option<GlobalMetadata>,
}

/// Describes this process to other clients that find a volume in use.
pub fn owner(program: &str) -> String {
    format!("{program} on {}, process {}", torus_host::name(), std::process::id())
}

/// The part of an [`owner`] that stays when the program is restarted.
pub(crate) fn without_process(owner: &str) -> &str {
    owner.rsplit_once(", process ").map_or(owner, |(rest, _)| rest)
}
