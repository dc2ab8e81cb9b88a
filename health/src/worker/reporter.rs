//! Reports the state of a store and the faults of its disk. It is a separate worker, so that a full store is reported
//! during a long census.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use torus_base::{Run, Worker, WorkerError};
use torus_blockstore::PeerId;
use torus_distributor::StoreService;
use torus_metadata_core::{Command, FaultLog, Faults, FeatureLevel, Queries};

use super::INTERVAL;
use crate::checker::VolumeChecker;

/// Each report wakes all clients, and a dying disk has new faults all the time.
const FAULTS_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Reporter<'a> {
    checker: &'a VolumeChecker,
    peer: PeerId,
    store_service: &'a StoreService,
    /// The faults of this process that were reported.
    reported: Faults,
    next_faults: Instant,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(
        checker: &'a VolumeChecker,
        peer: PeerId,
        store_service: &'a StoreService,
    ) -> Self {
        let (reported, next_faults) = (Faults::default(), Instant::now());
        Self { checker, peer, store_service, reported, next_faults }
    }

    /// Reports new faults, and that old ones are to be forgotten.
    async fn report_faults(&mut self, log: &FaultLog) -> Result<(), WorkerError> {
        let counters = *self.store_service.counters();
        let new = Faults::of_data(
            counters.damaged - self.reported.damaged_copies,
            counters.failed_reads - self.reported.failed_reads,
        );
        let (meta, now_ms) = (&self.checker.services.meta, (self.checker.options.wall_clock)());
        if Instant::now() < self.next_faults || log.with(new, now_ms) == *log {
            return Ok(());
        }
        self.next_faults = Instant::now() + FAULTS_INTERVAL;
        if meta.level().await? >= FeatureLevel::FAULTS {
            // After an error, nobody would know whether they were counted.
            meta.execute_until_answered(Command::RecordFaults(self.peer, new, now_ms)).await?;
            self.reported = Faults::of_data(counters.damaged, counters.failed_reads);
        }
        Ok(())
    }
}

impl Worker for Reporter<'_> {
    fn name(&self) -> &'static str {
        "store-report"
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        let services = &self.checker.services;
        let known = services.view.read().peers.as_ref().and_then(|it| it.get(&self.peer).cloned());
        let Some(known) = known else { return Ok(()) };
        let report = self.store_service.report();
        if known.store.unwrap_or_default() != report {
            services.meta.execute(Command::ReportStore(self.peer, report)).await?;
        }
        self.report_faults(&known.faults.unwrap_or_default()).await
    }
}
