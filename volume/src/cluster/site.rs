//! Tells the metadata where the writer runs, so that the volume's home can follow it.

use std::time::Duration;

use tokio::sync::watch;
use torus_metadata_core::{Command, FeatureLevel, Queries, Revision, Volume, WriterSite};

use super::Cluster;
use crate::Error;

/// The retry interval. A host can get its first disk, and a cluster its next level, at any time.
const INTERVAL: Duration = Duration::from_secs(30);

impl Cluster {
    /// Reports this host, if it has disks.
    pub(crate) async fn report_host(&self) -> Result<(), Error> {
        match self.until_ok("cannot find the own host", || self.pool.own_host()).await {
            None => Ok(()),
            host => self.report(WriterSite { host }).await,
        }
    }

    /// Reports the writer's site whenever it is missing: the volume may start to follow its client while it is open, or
    /// may have been opened before the cluster supported homes.
    pub(crate) async fn keep_site_known(self, mut volume: watch::Receiver<(Revision, Volume)>) {
        let is_due = |(_, it): &(Revision, Volume)| {
            it.writer_site.as_ref().is_none_or(|site| it.follows_client() && site.host.is_none())
        };
        while let Ok(is_new) = volume.wait_for(is_due).await.map(|it| it.1.writer_site.is_none()) {
            let reported = if is_new { self.introduce().await } else { self.report_host().await };
            if let Err(error) = reported {
                tracing::info!(%error, "cannot report the host of the writer");
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn introduce(&self) -> Result<(), Error> {
        match self.until_answered(|| self.view.service().level()).await? >= FeatureLevel::ROOM {
            true => self.report(WriterSite::default()).await,
            false => Ok(()),
        }
    }

    async fn report(&self, site: WriterSite) -> Result<(), Error> {
        let command = Command::ReportSite(self.identity.volume, self.identity.epoch, site);
        self.execute(command).await.map(drop)
    }
}
