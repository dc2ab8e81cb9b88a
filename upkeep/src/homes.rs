//! Moves the homes of following volumes. One peer does that for all, because each move costs a new version of the ring.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};
use torus_base::{Run, Worker, WorkerError};
use torus_blockstore::{PeerId, VolumeId};
use torus_distributor::{HomePlanner, Peers, Request, Response, Status, Usage};
use torus_metadata_core::{Answer, Command, Query, Ring, View, Volume};

const INTERVAL: Duration = Duration::from_secs(30);
/// How long a client must stay on a host before the home follows, so that a short migration or a restart on another
/// host moves no data. It is also the minimum time between two moves.
const SETTLING: Duration = Duration::from_secs(600);
/// After this time, blocks that are still moving to a new home no longer delay the next move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(3 * 3600);

pub(crate) struct Mover {
    this_peer: PeerId,
    peers: Arc<dyn Peers>,
    view: View,
    /// Since when each volume has been in use on a host that is not its home.
    wanted_since: BTreeMap<(VolumeId, String), Instant>,
    moved_at: Option<Instant>,
}

impl Mover {
    pub(crate) fn new(this_peer: PeerId, peers: Arc<dyn Peers>, view: View) -> Self {
        Self { this_peer, peers, view, wanted_since: BTreeMap::new(), moved_at: None }
    }

    /// The ring and the following volumes, if there are any and this peer is responsible for them.
    fn work(&self) -> Option<(Arc<Ring>, Vec<Volume>)> {
        let known = self.view.read();
        known.share(self.this_peer).filter(|share| share.is_first())?;
        let all = known.all.as_ref()?.volumes.values();
        let following: Vec<_> =
            all.filter(|it| it.follows_client() && it.trashed.is_none()).cloned().collect();
        known.ring.clone().zip((!following.is_empty()).then_some(following))
    }

    fn note_clients(&mut self, volumes: &[Volume]) {
        let since = |key| {
            let since = self.wanted_since.get(&key).copied();
            (key, since.unwrap_or_else(Instant::now))
        };
        self.wanted_since = volumes.iter().filter_map(wish).map(since).collect();
    }

    fn is_due(&self, volume: &Volume) -> bool {
        let since = wish(volume).and_then(|key| self.wanted_since.get(&key).copied());
        since.is_some() && since.max(self.moved_at).is_some_and(|it| it.elapsed() >= SETTLING)
    }

    /// The status of each member that answers.
    async fn statuses(&self, ring: &Ring) -> BTreeMap<PeerId, Status> {
        let status = async |peer| match self.peers.request(peer, Request::Status).await {
            Ok(Response::Status(status)) => Some((peer, status)),
            _ => None,
        };
        join_all(ring.present().into_iter().map(status)).await.into_iter().flatten().collect()
    }
}

fn wish(volume: &Volume) -> Option<(VolumeId, String)> {
    Some((volume.id, volume.wanted_home()?.to_owned()))
}

impl Worker for Mover {
    fn name(&self) -> &'static str {
        "homes"
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        if run.is_requested() {
            self.view.catch_up().await?;
        }
        let Some((ring, volumes)) = self.work() else {
            self.wanted_since.clear();
            return Ok(());
        };
        self.note_clients(&volumes);
        let Answer::Cluster { global: Some(global), healing, maintenance, .. } =
            self.view.service().query(Query::Cluster).await?
        else {
            return Ok(());
        };
        let statuses = self.statuses(&ring).await;
        let usages = statuses.iter().map(|(peer, it)| (*peer, Usage::of(it, global.block_size)));
        let planner = HomePlanner { ring: &ring, usages: usages.collect() };

        // Usage figures are wrong until the last move has ended. A full home takes no blocks, so only its own figures
        // matter.
        let is_recent = self.moved_at.is_some_and(|at| at.elapsed() < MOVE_TIMEOUT);
        let is_sending = |it: &Status| {
            is_recent && (it.ring < ring.version.0 || it.unchecked_blocks + it.blocks_to_move > 0)
        };
        let has_sent = |volume: &&Volume| {
            let home = ring.members.iter().filter(|it| Some(it.host()) == volume.home_host());
            !home.filter_map(|it| statuses.get(&it.peer)).any(is_sending)
        };
        let released = planner.release(volumes.iter().filter(has_sent));
        let mut moves: BTreeMap<_, _> = released.into_iter().map(|id| (id, None)).collect();
        let attracted =
            planner.attract(volumes.iter().filter(|it| run.is_requested() || self.is_due(it)));
        let obstacle = if healing.is_in_maintenance || maintenance.is_some() {
            Some("no home moves during maintenance")
        } else if statuses.len() < ring.present().len() {
            Some("no home moves while a peer is down")
        } else {
            let is_busy = |it: &Status| is_sending(it) || it.redundancy.missing_bytes > 0;
            let is_busy = !run.is_requested() && statuses.values().any(is_busy);
            is_busy.then_some(
                "no home moves while copies are missing, or until the last move has ended",
            )
        };
        let obstacle = obstacle.filter(|_| !attracted.is_empty());
        moves.extend(attracted.into_iter().filter(|_| obstacle.is_none()));
        if !moves.is_empty() {
            self.view.service().execute(Command::MoveHomes(ring.version, moves.clone())).await?;
            self.moved_at = Some(Instant::now());
            tracing::info!(?moves, "moved the homes of volumes");
        }
        obstacle.map_or(Ok(()), |why| Err(WorkerError::postponed(why)))
    }
}
