//! The workers that keep the evidence in the metadata current. They write to it only when something has changed.

mod reporter;
mod scheduler;
mod shortcut;

use std::time::Duration;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, join};
use tokio::time::{Instant, sleep, timeout};
use torus_base::{Backoff, Run, Worker, WorkerError, Workers, chain};
use torus_blockstore::{PeerId, VolumeId};
use torus_distributor::StoreService;
use torus_metadata_core::{Census, Command, Findings, Gap, Known, Margin, Queries, Volume};
use torus_volume::Services;

use self::reporter::Reporter;
use self::scheduler::{Found, Round, Scheduler};
use self::shortcut::{Shortcut, is_flawless};
use crate::checker::{Family, VolumeChecker};
use crate::cluster_state::ClusterState;
use crate::count::Count;
use crate::error::Error;
use crate::poll::PeerPoll;

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
/// The most volumes in one command.
const BATCH: usize = 128;

/// Runs the workers `census` and `store-report` of a peer for ever. The cluster must have feature level 10.
pub fn tend_states<'a>(
    workers: &Workers,
    checker: &'a VolumeChecker,
    peer: PeerId,
    store_service: &'a StoreService,
) -> LocalBoxFuture<'a, ()> {
    let taker = CensusTaker { checker, peer, scheduler: Scheduler::default(), left: None };
    let reporter = Reporter::new(checker, peer, store_service);
    join(workers.drive(taker), workers.drive(reporter)).map(drop).boxed_local()
}

struct CensusTaker<'a> {
    checker: &'a VolumeChecker,
    peer: PeerId,
    scheduler: Scheduler,
    /// The poll of the last run, if that run has left work. The next run reuses it.
    left: Option<(Round, PeerPoll)>,
}

impl Worker for CensusTaker<'_> {
    fn name(&self) -> &'static str {
        "census"
    }

    async fn wait(&mut self) {
        sleep(if self.left.is_some() { INTERVAL / 10 } else { INTERVAL }).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        let view = &self.checker.services.view;
        if run.is_requested() {
            view.catch_up().await?;
            self.scheduler = Scheduler::default();
        }
        let left = self.left.take().filter(|_| !run.is_requested());
        let round = self.scheduler.look(&view.read(), self.peer, Instant::now());
        let Some(round) = round? else { return Ok(()) };
        let poll = left.filter(|it| it.0 == round && !self.scheduler.has_news()).map(|it| it.1);
        let mut found = Found::new();
        // Reads would wait for a failed peer, so the census is cancelled when the peers change.
        let has_changed = |known: &Known| (Round::of(known) != round).then_some(());
        tokio::select! {
            biased;
            () = view.wait_for(has_changed) => return Err(WorkerError::postponed("the disks have changed")),
            counted = self.count_due(run, poll, &mut found) => self.left = counted?.map(|poll| (round.clone(), poll)),
        }
        let recorded = self.record(found).await;
        if recorded.is_err() {
            self.scheduler = Scheduler::default();
        }
        recorded
    }
}

impl CensusTaker<'_> {
    /// Stops after about a second, so that the results are recorded, and urgent volumes do not wait behind others.
    /// Returns the poll if work is left.
    async fn count_due(
        &mut self,
        run: &mut Run<'_>,
        poll: Option<PeerPoll>,
        found: &mut Found,
    ) -> Result<Option<PeerPoll>, WorkerError> {
        let poll = match poll {
            Some(poll) => poll,
            None if !self.scheduler.needs_roll(Instant::now()) => return Ok(None),
            None => self.checker.poll_peers().await.map_err(setback)?,
        };
        let began = Instant::now();
        let due = self.scheduler.due(&poll, Instant::now());
        if let Some(peer) = self.scheduler.unheard(&poll, began) {
            let why = format!(
                "it is up, but does not answer this daemon: check the network to {}",
                peer.host()
            );
            let failed = async { Err::<(), _>(WorkerError::Failed(why)) };
            run.attempt(format!("the daemon at {}", peer.address), RETRY, failed).await;
        }
        for (id, name) in due {
            if began.elapsed() > INTERVAL && !run.is_requested() {
                // After a failure, some peer may no longer answer.
                return Ok((!found.is_empty()).then_some(poll));
            }
            if !self.scheduler.may_begin(id, Instant::now()) {
                continue;
            }
            let large = self
                .checker
                .family(id)
                .filter(|it| !run.is_requested() && self.checker.is_large(it));
            let shortcut = large
                .as_ref()
                .and_then(|it| Some((self.scheduler.shortcut(&poll, it, Instant::now())?, it)));
            let counted = async {
                let renewed = match shortcut {
                    Some((Shortcut::Keep | Shortcut::Wait, _)) => return Ok(None),
                    Some((Shortcut::Renew, family)) => {
                        self.renew(&poll, family).await.map_err(setback)?
                    }
                    None => None,
                };
                match renewed {
                    Some(findings) => Ok(Some((id, findings))),
                    None => self.count(&poll, id).await.map_err(setback),
                }
            };
            found.extend(
                run.attempt(format!("volume {name} (ID {id})"), RETRY, counted).await.flatten(),
            );
        }
        Ok(None)
    }

    /// Renews the recorded census. `None` if the end of the log has a flaw.
    async fn renew(&mut self, poll: &PeerPoll, family: &Family) -> Result<Option<Findings>, Error> {
        let id = family.volume().id;
        let Some(former) = family.volume().findings.as_deref() else { return Ok(None) };
        let mut count = self.checker.count_log(poll, family).await?;
        if !is_flawless(&count.census) || !count.lost.is_empty() || count.is_log_broken {
            return Ok(None);
        }
        count.census.margin = count.census.margin.weakest(former.census.margin);
        count.census.strays.extend(&former.census.strays);
        tracing::debug!(volume = %id, "renewed a census");
        self.scheduler.renewed(id);
        Ok(Some(Findings { census: count.census, since: None, ..former.clone() }))
    }

    /// Takes a census, with one retry: a writer may free the map that is being searched for lost ranges.
    async fn count(
        &mut self,
        poll: &PeerPoll,
        id: VolumeId,
    ) -> Result<Option<(VolumeId, Findings)>, Error> {
        match self.count_once(poll, id).await {
            Err(Error::Ranges(_)) => self.count_once(poll, id).await,
            counted => counted,
        }
    }

    async fn count_once(
        &mut self,
        poll: &PeerPoll,
        id: VolumeId,
    ) -> Result<Option<(VolumeId, Findings)>, Error> {
        let checker = self.checker;
        let began = Instant::now();
        let Some(mut family) = checker.family(id) else { return Ok(None) };
        let Some(count) = checker.count(poll, &mut family).await? else { return Ok(None) };
        let volume = family.volume();
        let mut search = checker.findings(poll, &family, &count);
        let findings = match timeout(2 * INTERVAL, &mut search).await {
            Ok(Ok(findings)) => findings,
            late => {
                self.store_suspicion(volume, &count).await?;
                if let Ok(failed) = late { failed? } else { search.await? }
            }
        };
        // A cancelled restore or import has left blocks out, and none of them is needed any more.
        let is_whole = poll.is_complete() && count.waiting.is_empty() && findings.loss.is_none();
        if volume.is_incomplete && is_whole && volume.trashed.is_none() {
            checker.services.meta.execute(Command::MarkComplete(id)).await?;
        }
        let waits_for = count.waiting.iter().next();
        tracing::debug!(volume = %id, elapsed = ?began.elapsed(), ?waits_for, "took a census");
        self.scheduler.counted(id, &count, began..Instant::now());
        Ok(Some((id, findings)))
    }

    /// Until the lost ranges are known, a volume with newly lost blocks counts as unavailable.
    async fn store_suspicion(&self, volume: &Volume, count: &Count) -> Result<(), Error> {
        let former = volume.findings.as_deref().cloned().unwrap_or_default();
        if count.census.lost == former.census.lost {
            return Ok(());
        }
        let Census { lost, remains, .. } = former.census;
        let gap = Some(Gap::IntactCopy);
        let margin = Margin::default();
        let census = Census { gap, margin, lost, remains, ..count.census.clone() };
        self.store(vec![(volume.id, Findings { census, ..former })]).await
    }

    /// Records the findings that have changed, and the time of each new state.
    async fn record(&self, counted: Found) -> Result<(), WorkerError> {
        let view = &self.checker.services.view;
        let now_ms = (self.checker.options.wall_clock)();
        let Some(situation) = self.situation().await? else { return Ok(()) };
        let news = self.scheduler.news(&view.read(), &situation, counted, now_ms);
        for batch in news.chunks(BATCH) {
            self.store(batch.to_vec()).await?;
        }
        Ok(())
    }

    /// Stores findings and waits until the view has them, because later findings are compared with the view.
    async fn store(&self, findings: Vec<(VolumeId, Findings)>) -> Result<(), Error> {
        let Services { meta, view, .. } = &self.checker.services;
        let applied = meta.execute(Command::RecordFindings(findings)).await?;
        view.wait_for(|known| known.revision().filter(|it| *it >= applied.revision)).await;
        Ok(())
    }

    async fn situation(&self) -> Result<Option<ClusterState>, WorkerError> {
        let view = &self.checker.services.view;
        let Some(mut situation) = ClusterState::of_view(&view.read()) else { return Ok(None) };
        let versions = situation.ring.former_versions(self.scheduler.volumes(&view.read()));
        for version in versions {
            situation.former_rings.extend(self.checker.services.meta.ring(Some(version)).await?);
        }
        Ok(Some(situation))
    }
}

fn setback(error: Error) -> WorkerError {
    match error {
        Error::Silence => WorkerError::Postponed(chain(&error)),
        error => error.into(),
    }
}
