//! The workers that keep the evidence in the metadata current. They write to it only when something has changed.

mod agenda;

use std::time::Duration;

use futures::FutureExt;
use futures::future::{LocalBoxFuture, join};
use tokio::time::{Instant, sleep, timeout};
use torus_base::{Backoff, Run, Setback, Worker, Workers, chain};
use torus_blockstore::{PeerId, VolumeId};
use torus_distributor::Keeper;
use torus_metadata_core::{Census, Command, Findings, Gap, Known, Margin, Queries, Volume};
use torus_volume::Services;

use self::agenda::{Agenda, Found, Round};
use crate::count::Count;
use crate::error::Error;
use crate::examiner::Examiner;
use crate::roll::Roll;
use crate::situation::Situation;

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
/// The most volumes in one command.
const BATCH: usize = 128;

/// Runs the workers `census` and `store-report` of a peer for ever. The cluster must have feature level 10.
pub fn tend_states<'a>(
    workers: &Workers,
    examiner: &'a Examiner,
    peer: PeerId,
    keeper: &'a Keeper,
) -> LocalBoxFuture<'a, ()> {
    let taker = CensusTaker { examiner, peer, agenda: Agenda::default(), left: None };
    let reporter = Reporter { services: &examiner.services, peer, keeper };
    join(workers.drive(taker), workers.drive(reporter)).map(drop).boxed_local()
}

/// Reports the state of the store. It is a separate worker, so that a full store is reported during a long census.
struct Reporter<'a> {
    services: &'a Services,
    peer: PeerId,
    keeper: &'a Keeper,
}

impl Worker for Reporter<'_> {
    fn name(&self) -> &'static str {
        "store-report"
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), Setback> {
        let known = self
            .services
            .view
            .read()
            .peers
            .as_ref()
            .and_then(|peers| Some(peers.get(&self.peer)?.store.unwrap_or_default()));
        let report = self.keeper.report();
        if known.is_some_and(|known| known != report) {
            self.services.meta.execute(Command::ReportStore(self.peer, report)).await?;
        }
        Ok(())
    }
}

struct CensusTaker<'a> {
    examiner: &'a Examiner,
    peer: PeerId,
    agenda: Agenda,
    /// The poll of the last run, if that run has left work. The next run reuses it.
    left: Option<(Round, Roll)>,
}

impl Worker for CensusTaker<'_> {
    fn name(&self) -> &'static str {
        "census"
    }

    async fn wait(&mut self) {
        sleep(if self.left.is_some() { INTERVAL / 10 } else { INTERVAL }).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), Setback> {
        let view = &self.examiner.services.view;
        if run.is_requested() {
            view.catch_up().await?;
            self.agenda = Agenda::default();
        }
        let left = self.left.take().filter(|_| !run.is_requested());
        let round = self.agenda.look(&view.read(), self.peer, Instant::now());
        let Some(round) = round? else { return Ok(()) };
        let roll = left.filter(|it| it.0 == round && !self.agenda.has_news()).map(|it| it.1);
        let mut found = Found::new();
        // Reads would wait for a failed peer, so the census is cancelled when the peers change.
        let has_changed = |known: &Known| (Round::of(known) != round).then_some(());
        tokio::select! {
            biased;
            () = view.wait_for(has_changed) => return Err(Setback::postponed("the peers have changed")),
            counted = self.count_due(run, roll, &mut found) => self.left = counted?.map(|roll| (round.clone(), roll)),
        }
        let recorded = self.record(found).await;
        if recorded.is_err() {
            self.agenda = Agenda::default();
        }
        recorded
    }
}

impl CensusTaker<'_> {
    /// Stops after about a second, so that the results are recorded, and urgent volumes do not wait behind others.
    /// Returns the roll if work is left.
    async fn count_due(
        &mut self,
        run: &mut Run<'_>,
        roll: Option<Roll>,
        found: &mut Found,
    ) -> Result<Option<Roll>, Setback> {
        let roll = match roll {
            Some(roll) => roll,
            None if !self.agenda.needs_roll(Instant::now()) => return Ok(None),
            None => self.examiner.call_roll().await.map_err(setback)?,
        };
        let (began, due) = (Instant::now(), self.agenda.due(&roll, Instant::now()));
        if let Some(peer) = self.agenda.unheard(&roll, began) {
            let why = format!(
                "it is up, but does not answer this peer: check the network to {}",
                peer.host()
            );
            let failed = async { Err::<(), _>(Setback::Failed(why)) };
            run.attempt(format!("the peer at {}", peer.address), RETRY, failed).await;
        }
        for (id, name) in due {
            if began.elapsed() > INTERVAL && !run.is_requested() {
                // After a failure, some peer may no longer answer.
                return Ok(Some(roll).filter(|_| !found.is_empty()));
            }
            if !self.agenda.may_begin(id, Instant::now()) {
                continue;
            }
            let counted = async { self.count(&roll, id).await.map_err(setback) };
            found.extend(
                run.attempt(format!("volume {name} (ID {id})"), RETRY, counted).await.flatten(),
            );
        }
        Ok(None)
    }

    /// Takes a census, with one retry: a writer may free the map that is being searched for lost ranges.
    async fn count(
        &mut self,
        roll: &Roll,
        id: VolumeId,
    ) -> Result<Option<(VolumeId, Findings)>, Error> {
        match self.count_once(roll, id).await {
            Err(Error::Ranges(_)) => self.count_once(roll, id).await,
            counted => counted,
        }
    }

    async fn count_once(
        &mut self,
        roll: &Roll,
        id: VolumeId,
    ) -> Result<Option<(VolumeId, Findings)>, Error> {
        let (examiner, began) = (self.examiner, Instant::now());
        let Some(mut family) = examiner.family(id) else { return Ok(None) };
        let Some(count) = examiner.count(roll, &mut family).await? else { return Ok(None) };
        let (volume, mut search) = (family.volume(), examiner.findings(roll, &family, &count));
        let findings = match timeout(2 * INTERVAL, &mut search).await {
            Ok(Ok(findings)) => findings,
            late => {
                self.store_suspicion(volume, &count).await?;
                if let Ok(failed) = late { failed? } else { search.await? }
            }
        };
        // A cancelled restore or import has left blocks out, and none of them is needed any more.
        let is_whole = roll.is_complete() && count.waiting.is_empty() && findings.loss.is_none();
        if volume.is_incomplete && is_whole && volume.trashed.is_none() {
            examiner.services.meta.execute(Command::MarkComplete(id)).await?;
        }
        let waits_for = count.waiting.iter().next();
        tracing::debug!(volume = %id, elapsed = ?began.elapsed(), ?waits_for, "took a census");
        self.agenda.counted(id, &count, began..Instant::now());
        Ok(Some((id, findings)))
    }

    /// Until the lost ranges are known, a volume with newly lost blocks counts as unavailable.
    async fn store_suspicion(&self, volume: &Volume, count: &Count) -> Result<(), Error> {
        let former = volume.findings.as_deref().cloned().unwrap_or_default();
        if count.census.lost == former.census.lost {
            return Ok(());
        }
        let Census { lost, remains, .. } = former.census;
        let (gap, margin) = (Some(Gap::IntactCopy), Margin::default());
        let census = Census { gap, margin, lost, remains, ..count.census.clone() };
        self.store(vec![(volume.id, Findings { census, ..former })]).await
    }

    /// Records the findings that have changed, and the time of each new state.
    async fn record(&self, counted: Found) -> Result<(), Setback> {
        let (view, now_ms) = (&self.examiner.services.view, (self.examiner.options.wall_clock)());
        let Some(situation) = self.situation().await? else { return Ok(()) };
        let news = self.agenda.news(&view.read(), &situation, counted, now_ms);
        for batch in news.chunks(BATCH) {
            self.store(batch.to_vec()).await?;
        }
        Ok(())
    }

    /// Stores findings and waits until the view has them, because later findings are compared with the view.
    async fn store(&self, findings: Vec<(VolumeId, Findings)>) -> Result<(), Error> {
        let Services { meta, view, .. } = &self.examiner.services;
        let applied = meta.execute(Command::RecordFindings(findings)).await?;
        view.wait_for(|known| known.revision().filter(|it| *it >= applied.revision)).await;
        Ok(())
    }

    async fn situation(&self) -> Result<Option<Situation>, Setback> {
        let view = &self.examiner.services.view;
        let Some(mut situation) = Situation::of_view(&view.read()) else { return Ok(None) };
        let versions = situation.ring.former_versions(self.agenda.volumes(&view.read()));
        for version in versions {
            situation.former_rings.extend(self.examiner.services.meta.ring(Some(version)).await?);
        }
        Ok(Some(situation))
    }
}

fn setback(error: Error) -> Setback {
    match error {
        Error::Silence => Setback::Postponed(chain(&error)),
        error => error.into(),
    }
}
