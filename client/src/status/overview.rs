//! The whole cluster, as `status`, `health` and `peer list` show it.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use torus_backup::Row;
use torus_metadata::{FeatureLevel, HealthReports, IssuedCredentials, Queries};

use super::backups::BackupStatus;
use super::group::Group;
use super::peers::Peers;
use crate::cluster::{Cluster, STATUS_TIMEOUT};
use crate::metadata::Metadata;
use crate::notify::{self, Receiver};
use crate::peers::probe::{Statuses, statuses};
use crate::peers::reach::ask_voters;
use crate::peers::space::usable;
use crate::{Code, Failure};

/// How long to wait for a group without a leader: long enough for an election.
const ELECTION: Duration = Duration::from_secs(4);

pub struct Overview {
    pub group: Group,
    /// `None`: not even one member could say it.
    pub store: Option<Store>,
    /// One member knew `store` last, and no majority confirms it.
    pub is_old: bool,
    /// A majority was asked, and did not answer in time.
    pub is_silent: bool,
}

/// The metadata, and the peers that store blocks.
pub struct Store {
    pub metadata: Metadata,
    pub peers: Peers,
    pub backups: BackupStatus,
    pub receivers: Vec<Row<Receiver>>,
    /// Those that are not revoked, if the user may list them.
    pub credentials: Vec<IssuedCredentials>,
    /// How many of them may have been revoked before the metadata was restored.
    pub unconfirmed: usize,
    /// Empty without a leader, and until all peers are upgraded.
    pub symptoms: HealthReports,
}

impl Overview {
    /// The store, for those who cannot do without it.
    pub fn known(&self) -> Result<&Store, Failure> {
        let silent = || {
            Failure::new(Code::Unavailable, "the metadata does not answer")
                .with_hint("see 'torusctl status'")
        };
        self.store.as_ref().ok_or_else(silent)
    }

    pub async fn read(cluster: &Cluster) -> Result<Self, Failure> {
        cluster.reach().await?;
        let disk = cluster.with_deadline(ELECTION);
        // Both wait for daemons that do not answer, so they do it at the same time.
        let (mut group, mut read) =
            match select(pin!(Group::read(cluster)), pin!(read(&disk))).await {
                Either::Right((read, group)) => (group.await?, read.ok()),
                Either::Left((group, read)) => {
                    let group = group?;
                    let (_, running, needed) = group.votes();
                    // Without a majority nobody would answer.
                    let read = if running < needed { None } else { read.await.ok() };
                    (group, read)
                }
            };
        // The majority has come or gone meanwhile.
        if !cluster.is_stale && read.is_some() != group.has_quorum() {
            group = Group::read(cluster).await?;
        }
        // The daemon that was asked may have been removed from the group, and lead nowhere.
        let leader = group.leader.as_ref().filter(|_| read.is_none() && group.has_quorum());
        if let Some(leader) = leader.and_then(|leader| leader.parse().ok()) {
            read = self::read(&cluster.at(&[leader]).with_deadline(STATUS_TIMEOUT)).await.ok();
        }
        let is_silent = read.is_none();
        if is_silent && !cluster.is_stale {
            read = self::read(&cluster.stale()).await.ok();
        }
        if let Some((metadata, .., symptoms)) = read.as_mut().filter(|_| group.is_split()) {
            *symptoms = ask_voters(&metadata.peers, &group, |it| it.state.is_running()).await;
        }
        let is_old = cluster.is_stale || is_silent;
        let store = read.map(
            |(metadata, statuses, backups, receivers, (credentials, unconfirmed), symptoms)| {
                let peers = Peers::with_symptoms(&metadata, &group, &statuses, &symptoms);
                Store { metadata, peers, backups, receivers, credentials, unconfirmed, symptoms }
            },
        );
        Ok(Self { group, store, is_old, is_silent })
    }
}

/// What a [`Store`] is made of.
type Parts = (
    Metadata,
    Statuses,
    BackupStatus,
    Vec<Row<Receiver>>,
    (Vec<IssuedCredentials>, usize),
    HealthReports,
);

async fn read(cluster: &Cluster) -> Result<Parts, Failure> {
    let metadata = Metadata::read(cluster).await?;
    let symptoms = async {
        match metadata.level >= FeatureLevel::SYMPTOMS && !cluster.is_stale {
            true => cluster.symptoms().await,
            false => Ok(HealthReports::default()),
        }
    };
    let (statuses, backups, receivers, credentials, symptoms) = tokio::join!(
        statuses(&metadata),
        BackupStatus::read(cluster, &metadata.volumes),
        notify::visible(cluster),
        cluster.query(Queries::credentials_to_confirm),
        symptoms
    );
    let mut credentials = match credentials {
        Err(failure) if failure.code() == Code::Forbidden => Default::default(),
        listed => listed?,
    };
    credentials.0.retain(|it| !it.is_revoked);
    Ok((metadata, statuses, backups?, receivers?, credentials, symptoms?))
}

impl Store {
    /// Bytes that the volumes can grow to.
    pub fn provisioned(&self) -> u64 {
        self.metadata.volumes.iter().fold(0, |sum, volume| sum.saturating_add(volume.size))
    }

    /// Bytes that volumes can store on the peers of the ring, including those that are down.
    pub fn usable(&self) -> u64 {
        usable(&self.metadata, &self.metadata.ring)
    }

    /// About what the histories of all volumes take, in bytes of one copy.
    pub fn history_bytes(&self) -> u64 {
        let Metadata { volumes, global, .. } = &self.metadata;
        let bytes = volumes
            .iter()
            .flat_map(|it| [it.history_bytes(global.block_size), it.held_bytes(global.block_size)]);
        bytes.fold(0, u64::saturating_add)
    }

    /// The number of volumes that are open.
    pub fn in_use(&self) -> usize {
        self.metadata.volumes.iter().filter(|volume| volume.user().is_some()).count()
    }
}
