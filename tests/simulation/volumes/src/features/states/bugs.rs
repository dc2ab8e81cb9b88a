//! A bug for each source of evidence. They change only what the census sees, and what is reported to the metadata.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use tokio::sync::watch;
use torus_blockstore::{BlockState, PeerId, Seal};
use torus_distributor::{HealthMap, PeerFuture, Peers, Request, Response, Usage};
use torus_health::VolumeChecker;
use torus_metadata::{
    Answer, Applied, Command, Error, Event, Filter, MetadataService, Query, Report, Revision,
    Scope, SessionId, View, Volume, Watch, WatchItem,
};
use torus_simulation::PlantedBug;

use crate::cluster::Client;
use crate::peers::SimPeers;
use crate::{BLOCK_SIZE, Context};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateBug {
    /// S1: only the head needs blocks.
    SnapshotsIgnored,
    /// S2: a peer is taken to have what the ring places on it.
    PlacesTrusted,
    /// S3: damaged copies count.
    DamageIgnored,
    /// S4: nobody asks where the log ends.
    LogIgnored,
    /// S5: no peer says that it is full.
    FillIgnored,
    /// S6: no client says that it gets no answers.
    StallIgnored,
    /// S7: pieces do not count, which is a false alarm.
    PiecesIgnored,
    /// S8: a copy that was repaired is forgotten.
    RepairsForgotten,
    /// S9: nobody misses a client.
    SilenceIgnored,
    /// S10: the leader is taken to reach all voters that the observer does.
    ObserverCounted,
}

impl PlantedBug for StateBug {
    const ALL: &[Self] = &[
        Self::SnapshotsIgnored,
        Self::PlacesTrusted,
        Self::DamageIgnored,
        Self::LogIgnored,
        Self::FillIgnored,
        Self::StallIgnored,
        Self::PiecesIgnored,
        Self::RepairsForgotten,
        Self::SilenceIgnored,
        Self::ObserverCounted,
    ];

    fn name(self) -> &'static str {
        ["S1", "S2", "S3", "S4", "S5", "S6", "S7", "S8", "S9", "S10"][self as usize]
    }

    fn is_available(self) -> bool {
        true
    }
}

/// The peers and the metadata, as a program with the bug knows them.
pub(super) struct Senses {
    pub(super) context: Arc<Context>,
    pub(super) bug: Option<StateBug>,
    pub(super) may_lose: Arc<AtomicBool>,
    pub(super) peers: SimPeers,
    pub(super) meta: Arc<dyn MetadataService>,
}

impl Peers for Senses {
    fn request(&self, peer: PeerId, request: Request) -> PeerFuture {
        let (bug, answer) = (self.bug, self.peers.request(peer, request.clone()));
        let sealed = Some(BlockState::Sealed(Seal::of(&[])));
        let changed = answer.map_ok(move |answer| match (bug, request, answer) {
            (Some(StateBug::PlacesTrusted), Request::Parts(blocks), _) => {
                Response::Parts(blocks.into_iter().map(|it| (it, sealed)).collect())
            }
            (Some(StateBug::DamageIgnored), Request::Damaged { .. }, _) => {
                Response::Blocks(Vec::new())
            }
            (Some(StateBug::PiecesIgnored), _, Response::Parts(all)) => {
                Response::Parts(all.into_iter().filter(|it| it.0.piece().is_none()).collect())
            }
            (.., answer) => answer,
        });
        changed.boxed()
    }

    fn local(&self) -> Option<PeerId> {
        None
    }

    fn health(&self) -> watch::Receiver<HealthMap> {
        self.peers.health()
    }

    fn usage(&self, peer: PeerId) -> Option<Usage> {
        self.peers.usage(peer)
    }
}

impl Senses {
    pub(super) fn checker(self, program: &Client) -> VolumeChecker {
        let senses = Arc::new(self);
        let view = View::new(Arc::clone(&senses) as _, Scope::All);
        view.start();
        VolumeChecker::new(
            Arc::clone(&senses) as _,
            senses,
            view,
            BLOCK_SIZE,
            program.options.clone(),
        )
    }

    fn change(&self, mut command: Command) -> Command {
        match (&mut command, self.bug) {
            (Command::ReportStore(_, report), Some(StateBug::FillIgnored)) => {
                report.is_full = false
            }
            (Command::ReportStall(.., is_stalled), Some(StateBug::StallIgnored)) => {
                *is_stalled = false
            }
            (Command::RecordFaults(_, faults, _), Some(StateBug::RepairsForgotten)) => {
                faults.damaged_copies = 0
            }
            (Command::OpenSession { origin: Some(it), .. }, Some(StateBug::SilenceIgnored)) => {
                it.is_job = true
            }
            // No trial would see a false alarm that lasts only a moment.
            (Command::RecordFindings(all), _) if !self.may_lose.load(Ordering::Relaxed) => {
                if let Some(lost) = all.iter().find(|(_, it)| it.loss.is_some()) {
                    self.context.trace.violation(format!("nothing can be lost yet: {lost:?}"));
                }
            }
            _ => {}
        }
        command
    }
}

impl MetadataService for Senses {
    fn execute(&self, command: Command) -> BoxFuture<'_, Result<Applied, Error>> {
        self.meta.execute(self.change(command))
    }

    fn execute_until_answered(&self, command: Command) -> BoxFuture<'_, Result<Applied, Error>> {
        self.meta.execute_until_answered(self.change(command))
    }

    fn query(&self, query: Query) -> BoxFuture<'_, Result<Answer, Error>> {
        self.meta.query(query).map_ok(|answer| shown(self.bug, answer)).boxed()
    }

    fn watch(&self, from: Option<Revision>, filter: Filter) -> Watch {
        let bug = self.bug;
        let items = self.meta.watch(from, filter).map_ok(move |mut item| {
            match item {
                WatchItem::Listed(answer) => return WatchItem::Listed(shown(bug, answer)),
                WatchItem::Events { ref mut events, .. } => events.iter_mut().for_each(|event| {
                    if let Event::VolumeChanged(volume) = event {
                        hide(bug, volume);
                    }
                }),
                WatchItem::Progress(_) => {}
            }
            item
        });
        items.boxed()
    }

    fn renew(
        &self,
        session: Option<SessionId>,
        report: Option<Report>,
    ) -> BoxFuture<'_, Result<(), Error>> {
        self.meta.renew(session, report)
    }
}

fn shown(bug: Option<StateBug>, mut answer: Answer) -> Answer {
    match &mut answer {
        Answer::Volume { volume: Some(volume), .. } => hide(bug, volume),
        Answer::Volumes { volumes, .. } => volumes.iter_mut().for_each(|it| hide(bug, it)),
        _ => {}
    }
    answer
}

fn hide(bug: Option<StateBug>, volume: &mut Volume) {
    match bug {
        Some(StateBug::SnapshotsIgnored) => volume.snapshots.clear(),
        Some(StateBug::LogIgnored) => volume.windows.clear(),
        _ => {}
    }
}
