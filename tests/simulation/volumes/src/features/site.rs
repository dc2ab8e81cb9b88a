//! A cluster whose nodes run agents, and what an admin can do with it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use torus_backup::{Agent, Answer, BackupRequest, Host, Tables};
use torus_base::Workers;
use torus_blockstore::PeerId;
use torus_distributor::{StoreService, StoreWork};
use torus_metadata::{Command, Outcome, Queries, Scope, Task, View, Volume};
use torus_simulation::Chance;
use torus_upkeep::{tend_layouts, tend_store};
use torus_volume::Services;

use super::{Checked, line, persist, require};
use crate::Context;
use crate::cluster::{Client, Cluster};

const POLL: Duration = Duration::from_millis(200);
/// How long a writer may take for a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Site {
    pub(super) cluster: Arc<Cluster>,
    /// They are read without faults.
    pub(super) tables: Tables,
    /// By the index of their node.
    agents: RefCell<BTreeMap<usize, Rc<Agent>>>,
    chance: Chance,
}

impl Site {
    pub(super) async fn start(context: &Arc<Context>, number: u8) -> Checked<Rc<Self>> {
        let cluster = Cluster::start_as(context, uuid::Uuid::from_bytes([number + 1; 16]))
            .await
            .map_err(line)?;
        let tables = Tables(cluster.metadata.service.clone());
        let chance = Chance::new(context.seed, &format!("site {number}"));
        let site = Rc::new(Self { cluster, tables, agents: RefCell::default(), chance });
        for index in 0..site.cluster.nodes.len() {
            spawn_local(run_agents(Rc::downgrade(&site), Arc::clone(&site.cluster), index));
        }
        Ok(site)
    }

    /// Executes a command without faults.
    pub(super) async fn execute(&self, command: Command) -> Checked<Outcome> {
        self.tables.0.execute(command).await.map(|applied| applied.outcome).map_err(line)
    }

    pub(super) async fn volume(&self, name: &str) -> Checked<Volume> {
        self.cluster
            .volumes()
            .await
            .remove(name)
            .ok_or_else(|| format!("there is no volume {name}"))
    }

    /// Gives an order to any daemon. After an error, it may or may not have been carried out.
    pub(super) async fn order(&self, order: &BackupRequest) -> Checked<Answer> {
        let agents: Vec<_> = self.agents.borrow().values().cloned().collect();
        require(!agents.is_empty(), "no daemon runs")?;
        let answer =
            timeout(Duration::from_secs(30), self.chance.pick(&agents).execute(order)).await;
        answer.map_err(line)?.map_err(line)
    }

    /// Repeats an order until it has had its effect.
    pub(super) async fn order_until(
        &self,
        what: &str,
        order: &BackupRequest,
        is_done: impl AsyncFn() -> bool,
    ) -> Checked {
        persist(what, async || {
            if !is_done().await {
                self.order(order).await?;
            }
            require(is_done().await, "it has no effect")
        })
        .await
    }

    /// Deletes a volume with its snapshots for good, if it exists.
    pub(super) async fn delete(&self, name: &str) -> Checked {
        persist(&format!("deleting {name}"), async || {
            let Ok(Volume { id: volume, snapshots, .. }) = self.volume(name).await else {
                return Ok(());
            };
            // An interrupted removal of a mirror leaves them protected.
            for snapshot in snapshots.iter().filter(|it| it.is_protected).map(|it| it.id) {
                self.execute(Command::ProtectSnapshot { volume, snapshot, is_protected: false })
                    .await?;
            }
            self.execute(Command::DeleteVolume { volume, force: true }).await.map(drop)
        })
        .await
    }
}

/// Runs an agent and the upkeep for each process of a node.
async fn run_agents(site: Weak<Site>, cluster: Arc<Cluster>, index: usize) {
    let node = &cluster.nodes[index];
    let Ok(Some((global, _))) = cluster.metadata.service.settings().await else { return };
    loop {
        sleep(POLL).await;
        let Some(incarnation) = node.incarnation() else { continue };
        let mut client = cluster.program_on(node.host());
        client.options.keeps_writer = true;
        let (metadata, options) = (Arc::clone(&client.services.meta), client.options.clone());
        let process = Arc::clone(&client.process);
        let view = View::new(Arc::clone(&metadata), Scope::All);
        view.start();
        let store = tend_store(
            &Workers::default(),
            incarnation.service(),
            StoreWork::InPlace,
            &view,
            cluster.peer(index).address,
            options.wall_clock,
        );
        let store_service = Arc::clone(incarnation.service());
        let peers = Arc::new(client.peers.clone());
        let layouts = tend_layouts(&Workers::default(), node.peer(), &store_service, peers, &view);
        let daemon = Daemon { client, view, peer: node.peer(), store_service };
        let agent = Agent::new(Box::new(daemon), Arc::clone(&metadata), global.clone(), options);
        site.upgrade().map(|site| site.agents.borrow_mut().insert(index, Rc::clone(&agent)));
        let ended = async {
            while incarnation.is_alive() {
                sleep(POLL).await;
            }
        };
        tokio::select! {
            biased;
            () = ended => process.kill(),
            () = agent.work(Tables(metadata)) => {}
            () = store => {}
            () = layouts => {}
        }
        site.upgrade().map(|site| site.agents.borrow_mut().remove(&index));
    }
}

struct Daemon {
    client: Client,
    view: View,
    peer: PeerId,
    store_service: Arc<StoreService>,
}

#[async_trait(?Send)]
impl Host for Daemon {
    fn view(&self) -> &View {
        &self.view
    }

    fn peer(&self) -> Option<(PeerId, u64)> {
        Some((self.peer, self.store_service.counters().syncs.count()))
    }

    fn changed(&self) -> LocalBoxFuture<'_, ()> {
        sleep(Duration::from_secs(1)).boxed_local()
    }

    fn connect(&self) -> Services {
        self.client.services.clone()
    }

    async fn snapshot(
        &self,
        volumes: &[Volume],
        name: &str,
        created_ms: u64,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let [volume] = volumes else { unreachable!("the tenants form no groups") };
        Ok(timeout(2 * SNAPSHOT_TIMEOUT, take_snapshot(&self.client, volume, name, created_ms))
            .await??)
    }
}

/// What `torus_client` does for a snapshot, which needs a real network.
pub(super) async fn take_snapshot(
    client: &Client,
    volume: &Volume,
    name: &str,
    created_ms: u64,
) -> Checked {
    let name = name.to_owned();
    if let Some(head) = volume.closed_head().cloned() {
        let command = Command::SnapshotClosed { volume: volume.id, head, name, created_ms };
        return client.execute(command).await.map(drop).map_err(line);
    }
    if volume.lock.is_none() {
        let opened = client.open(&volume.name).await.map_err(line)?;
        let taken = opened.snapshot(&name, created_ms).await;
        return opened.close().await.and(taken).map(drop).map_err(line);
    }
    let task = Task::Snapshot { name: name.clone(), created_ms };
    let asked = client.execute(Command::AskWriters { volumes: vec![volume.id], task }).await;
    let Outcome::Requested(request) = asked.map_err(line)? else { unreachable!("it is a request") };
    let answered = timeout(SNAPSHOT_TIMEOUT, async {
        loop {
            sleep(POLL).await;
            if let Ok(Some((_, now))) = client.services.meta.volume_by_id(volume.id).await
                && now.requests.iter().all(|it| it.id != request)
            {
                return require(
                    now.snapshots.iter().any(|it| it.name == name),
                    "the writer has taken no snapshot",
                );
            }
        }
    });
    match answered.await {
        Ok(taken) => taken,
        Err(late) => client
            .execute(Command::WithdrawRequest { request })
            .await
            .map_err(line)
            .and(Err(line(late))),
    }
}
