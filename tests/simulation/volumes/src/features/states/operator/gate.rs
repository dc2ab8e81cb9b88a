//! The leader's admission check on a simulated cluster, and a bug for each of its rules.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use torus_client::assessment::{Evidence, assess_on};
use torus_client::fixtures;
use torus_client::metadata::Metadata;
use torus_client::peers::probe::Statuses;
use torus_client::status;
use torus_client::status::group::Group;
use torus_client::status::overview::{Overview, Store};
use torus_client::status::problems::{Problem, ProblemCode, problems};
use torus_distributor::{PeerError, Peers, Request, Response, Status};
use torus_metadata::{
    Answer, Command, Force, HealthReports, MetadataService, Objection, Peer, Presence, Queries,
    Query, SessionId,
};
use torus_simulation::PlantedBug;

use crate::cluster::Client;
use crate::features::states::bugs::Senses;
use crate::features::states::{Court, StateBug};
use crate::features::{Checked, line};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdmissionBug {
    /// A1: the ring counts as it is configured, with the peers that are down.
    DownIgnored,
    /// A2: hosts in maintenance count as up.
    MaintenanceIgnored,
    /// A3: nobody looks for last copies.
    LastCopiesIgnored,
    /// A4: a verdict is used although the state has changed since.
    StaleVerdict,
    /// A5: only the volumes count that the caller sees.
    VolumesHidden,
    /// A6: a running peer counts as down, which makes refusals needless.
    RunningIgnored,
}

impl PlantedBug for AdmissionBug {
    const ALL: &[Self] = &[
        Self::DownIgnored,
        Self::MaintenanceIgnored,
        Self::LastCopiesIgnored,
        Self::StaleVerdict,
        Self::VolumesHidden,
        Self::RunningIgnored,
    ];

    fn name(self) -> &'static str {
        ["A1", "A2", "A3", "A4", "A5", "A6"][self as usize]
    }

    fn is_available(self) -> bool {
        true
    }
}

pub(super) enum Verdict {
    /// The change was made in spite of these objections.
    Admitted(Vec<Objection>),
    Refused(Vec<Objection>),
    /// It changes nothing, or the state machine refuses it.
    Void,
}

pub(in crate::features::states) struct Gate<'a> {
    pub(in crate::features::states) court: &'a Court,
    pub(in crate::features::states) bug: Option<AdmissionBug>,
}

impl Gate<'_> {
    /// Executes a command if it is admitted. As `torusctl` does, it makes a new one if the state has changed meanwhile.
    pub(super) async fn submit(
        &self,
        command: impl Fn(&Metadata) -> Option<Command>,
        force: Force,
    ) -> Checked<Verdict> {
        let (cluster, program) = (&self.court.cluster, self.court.cluster.client(1));
        for _ in 0..8 {
            let state = cluster.metadata.service.state();
            let basis = state.basis();
            let metadata = self.metadata().await?;
            let Some(command) = command(&metadata) else { return Ok(Verdict::Void) };
            let Ok(effect) = state.rehearse(command.clone()) else { return Ok(Verdict::Void) };
            let evidence = self.evidence(metadata, &program).await;
            let bug = self.has(AdmissionBug::LastCopiesIgnored).then_some(StateBug::PlacesTrusted);
            let checker = || Senses { bug, ..self.court.senses(&program) }.checker(&program);
            // As in a dry run, the answer has all objections.
            let objections = assess_on(&evidence, &checker, &effect, Force::No).await;
            if cluster.metadata.service.state().basis() != basis
                && !self.has(AdmissionBug::StaleVerdict)
            {
                self.court.sometimes("a change was judged again");
                continue;
            }
            program.kill();
            if objections.iter().any(|objection| objection.holds(force)) {
                return Ok(Verdict::Refused(objections));
            }
            let made = cluster.execute(command).await;
            return Ok(made.map_or(Verdict::Void, |_| Verdict::Admitted(objections)));
        }
        Err("the state never rests long enough for a verdict".to_owned())
    }

    fn has(&self, bug: AdmissionBug) -> bool {
        self.bug == Some(bug)
    }

    /// This simulation has no Raft group, so a daemon without blocks has the only vote.
    pub(super) async fn metadata(&self) -> Checked<Metadata> {
        let meta = &*self.court.cluster.metadata.service;
        let Ok(Answer::Cluster { global: Some(global), healing, maintenance, sacrifices, .. }) =
            meta.query(Query::Cluster).await
        else {
            return Err("there is no cluster".to_owned());
        };
        let peers = meta.peers().await.map_err(line)?;
        let mut ring = self.court.cluster.present_ring().await.ok_or("there is no ring")?;
        ring.take_classes(|id| peers.iter().find(|peer| peer.id == id));
        let volumes: Vec<_> = meta.volumes().await.map_err(line)?.volumes.into_values().collect();
        let mut former_rings = Vec::new();
        for version in ring.former_versions(&volumes) {
            former_rings.extend(meta.ring(Some(version)).await.map_err(line)?);
        }
        let mut rest = fixtures::metadata(&[]);
        rest.group.members.truncate(1);
        rest.sacrifices = sacrifices.unwrap_or_default();
        let maintenance = maintenance.unwrap_or_default();
        Ok(Metadata { global, healing, maintenance, ring, former_rings, peers, volumes, ..rest })
    }

    /// What `torusctl status` would read, with this Raft group.
    pub(in crate::features::states) async fn overview(&self, group: Group) -> Checked<Overview> {
        let (metadata, program) = (self.metadata().await?, self.court.cluster.client(1));
        let statuses = statuses(&metadata, &program).await;
        program.kill();
        let peers = status::peers::Peers::new(&metadata, &group, &statuses);
        let store = Some(Store { metadata, peers, ..fixtures::store(&[], &[]) });
        Ok(Overview { group, store, is_old: false, is_silent: false })
    }

    /// What it would report.
    pub(in crate::features::states) async fn problems(&self) -> Checked<Vec<Problem>> {
        let mut found = problems(&self.overview(only_voter()).await?);
        found.retain(|it| {
            it.code != ProblemCode::NoSpareVoter
                && !it.message.contains("no longer follows the metadata")
        });
        Ok(found)
    }

    async fn evidence(&self, mut metadata: Metadata, program: &Client) -> Evidence {
        let mut statuses = statuses(&metadata, program).await;
        match self.bug {
            Some(AdmissionBug::DownIgnored) => {
                let usual: Option<Status> = statuses.values().flatten().next().copied();
                statuses.values_mut().for_each(|it| *it = usual.ok_or(PeerError::NoReply));
                metadata
                    .peers
                    .iter_mut()
                    .for_each(|it| it.presence = Presence::Present(SessionId(1)));
            }
            Some(AdmissionBug::RunningIgnored) => {
                if let Some(peer) = metadata.peers.first_mut() {
                    peer.presence = Presence::Absent { ms: 1 };
                    statuses.insert(peer.id, Err(PeerError::NoReply));
                }
            }
            Some(AdmissionBug::MaintenanceIgnored) => metadata.maintenance.clear(),
            Some(AdmissionBug::VolumesHidden) => metadata.volumes.clear(),
            _ => {}
        }
        Evidence::new(only_voter(), metadata, statuses, HealthReports::default())
    }
}

fn only_voter() -> Group {
    fixtures::group(&[true])
}

async fn statuses(metadata: &Metadata, program: &Client) -> Statuses {
    let ask = async |peer: &Peer| {
        let answer = program.peers.request(peer.id, Request::FullStatus);
        match timeout(Duration::from_secs(2), answer).await {
            Ok(Ok(Response::FullStatus(status))) => (peer.id, Ok(status)),
            _ => (peer.id, Err(PeerError::NoReply)),
        }
    };
    join_all(metadata.peers.iter().map(ask)).await.into_iter().collect()
}
