//! Builds the volumes of this peer's share that are being cloned from a history, or rewound.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::sleep;
use torus_base::{Backoff, Run, Worker, WorkerError};
use torus_metadata_core::{Command, Incident, Known, Volume};
use torus_volume::{REPLAY_WORKER, Services, replay};

use crate::volumes::{VolumeHost, subject};

/// How often a peer checks whether a pending replay is in its share.
const INTERVAL: Duration = Duration::from_millis(50);
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));

pub(crate) struct Replayer(pub(crate) Rc<dyn VolumeHost>);

fn replayed(known: &Known) -> impl Iterator<Item = &Volume> {
    let all = known.all.iter().flat_map(|all| all.volumes.values());
    all.filter(|it| it.replay().is_some() && it.trashed.is_none())
}

impl Worker for Replayer {
    fn name(&self) -> &'static str {
        REPLAY_WORKER
    }

    async fn wait(&mut self) {
        self.0.view().wait_for(|known| replayed(known).next().map(drop)).await;
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, run: &mut Run<'_>) -> Result<(), WorkerError> {
        let host = &self.0;
        let view = self.0.view();
        if run.is_requested() {
            view.catch_up().await?;
        }
        let share = host.share();
        let share =
            share.ok_or_else(|| WorkerError::postponed("this peer does not count as present"))?;
        let own: Vec<_> = replayed(&view.read()).filter(|it| share.has(it.id)).cloned().collect();
        for volume in own {
            let work = async { self.make(&host.services(), &volume).await };
            run.attempt(subject(&volume.name, volume.id), RETRY, work).await;
        }
        Ok(())
    }
}

impl Replayer {
    async fn make(&self, services: &Services, volume: &Volume) -> Result<(), WorkerError> {
        let name = &volume.name;
        let options = self.0.options();
        services.pool.space_reported().await?;
        // A failure is recorded as an incident, because the requester may no longer be waiting.
        if let Some(why) = replay(services, volume, options).await? {
            let message = format!("volume {name} could not be made from the history: {why}");
            tracing::warn!("{message}");
            let at_ms = (options.wall_clock)();
            let kind = "replay-failed".to_owned();
            let incident = Incident { at_ms, kind, subject: name.clone(), message };
            services.meta.execute(Command::RecordIncident(incident)).await?;
        }
        // Updates the view, so that the next run does not repeat this replay.
        Ok(self.0.view().catch_up().await?)
    }
}
