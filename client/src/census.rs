//! Takes the census of volumes in this process, for those who cannot rely on the last one.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use torus_blockstore::{PoolError, VolumeId};
use torus_health::{Count, Error, Family, PeerPoll, VolumeChecker};
use torus_metadata::{Command, FeatureLevel, Scope, View, Volume};

use crate::cluster::Cluster;
use crate::metadata::Metadata;
use crate::peers::probe::data_path;
use crate::volumes::opening::options;
use crate::{Code, Failure};

/// For the first answers of the metadata and of the peers.
const ROLL_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Inquiry {
    pub(crate) checker: VolumeChecker,
    pub(crate) poll: PeerPoll,
}

/// Counts the blocks on the peers of `metadata`.
pub(crate) fn checker(cluster: &Cluster, metadata: &Metadata) -> VolumeChecker {
    let Metadata { global, peers, .. } = metadata;
    let (path, view) = (Arc::new(data_path(global, peers)), View::new(cluster.meta(), Scope::All));
    VolumeChecker::new(path, cluster.meta(), view, global.block_size, options())
}

impl Inquiry {
    pub(crate) async fn begin(cluster: &Cluster) -> Result<Self, Failure> {
        Self::with(checker(cluster, &Metadata::without_volumes(cluster).await?)).await
    }

    pub(crate) async fn with(checker: VolumeChecker) -> Result<Self, Failure> {
        let silent = |_| Failure::new(Code::Unavailable, "the metadata does not answer");
        let poll = timeout(ROLL_TIMEOUT, checker.poll_peers()).await.map_err(silent)??;
        Ok(Self { checker, poll })
    }

    /// With those in the trash.
    pub(crate) fn families(&self) -> impl Iterator<Item = Family> {
        let ids: Vec<_> = self
            .checker
            .services
            .view
            .read()
            .all
            .iter()
            .flat_map(|all| all.volumes.keys().copied())
            .collect();
        ids.into_iter().filter_map(|id| self.checker.family(id))
    }

    /// `None` if the volume is gone.
    pub(crate) async fn count(&self, family: &mut Family) -> Result<Option<Count>, Failure> {
        self.checker
            .count(&self.poll, family)
            .await
            .map_err(|error| failure(family.volume(), &error))
    }

    /// Also records what is lost, if the user may and the cluster can.
    pub(crate) async fn examine(
        &self,
        cluster: &Cluster,
        id: VolumeId,
    ) -> Result<Option<Count>, Failure> {
        let Some(mut family) = self.checker.family(id) else { return Ok(None) };
        let Some(count) = self.count(&mut family).await? else { return Ok(None) };
        // A peer may only be out of this host's reach.
        if count.census.silent.is_empty()
            && cluster.check_level(FeatureLevel::STATES).await?.is_ok()
        {
            let (volume, findings) =
                (family.volume(), self.checker.findings(&self.poll, &family, &count).await);
            let findings = findings.map_err(|error| failure(volume, &error))?;
            let is_news = findings.loss.as_ref() != volume.loss()
                || findings.census.lost != volume.census().map_or(0, |it| it.lost);
            if is_news
                && let Err(failure) =
                    cluster.execute(Command::RecordFindings(vec![(id, findings)])).await
                && failure.code() != Code::Forbidden
            {
                return Err(failure);
            }
        }
        Ok(Some(count))
    }
}

fn failure(volume: &Volume, error: &Error) -> Failure {
    let message = format!(
        "cannot tell whether volume {} has all its blocks: {}",
        volume.name,
        torus_base::chain(error)
    );
    match error {
        Error::Pool(PoolError::Forbidden { .. }) => {
            Failure::new(Code::Forbidden, message).with_hint("ask an operator")
        }
        _ => Failure::new(Code::Unavailable, message).with_hint("try again"),
    }
}
