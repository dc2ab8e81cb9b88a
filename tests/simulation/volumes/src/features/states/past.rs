//! Faults whose evidence is in the past, or is the absence of a report.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use torus_blockstore::{BlockRef, BlockStore};
use torus_client::fixtures;
use torus_client::status::problems::ProblemCode;
use torus_distributor::Request;
use torus_metadata::{Command, VolumeState};

use super::faults::DATA_FILE;
use super::operator::gate::Gate;
use super::trial::in_time;
use super::{Court, StateBug};
use crate::features::{Checked, require};
use crate::network::META;

impl Court {
    /// How many problems with this code `torusctl status` would report.
    async fn reported(&self, code: ProblemCode) -> Checked<usize> {
        let problems = Gate { court: self, bug: None }.problems().await?;
        Ok(problems.iter().filter(|problem| problem.code == code).count())
    }

    async fn expect_lost_clients(&self, count: usize, when: &str) -> Checked {
        sleep(Duration::from_secs(10)).await;
        let found = self.reported(ProblemCode::ClientLost).await?;
        require(found == count, format!("{found} lost clients are reported {when}"))
    }

    /// A client that serves a volume is killed or frozen. Jobs open the volume meanwhile.
    pub(super) async fn lose_client(&self) -> Checked<&'static str> {
        self.settle().await;
        let subject = Rc::clone(&self.subjects()[2]);
        if self.claim(&subject).await?.1.state() != VolumeState::Healthy {
            return Ok("nothing");
        }
        let mut client = self.cluster.client(2);
        client.options.journal = Some(self.cluster.journal(2, &client.process));
        if self.bug == Some(StateBug::SilenceIgnored) {
            client.services.meta = Arc::new(self.senses(&client));
        }
        let open = in_time(client.open(&subject.name)).await?;
        in_time(subject.rewrite(&open, 0..1)).await?;
        self.expect_lost_clients(0, "while the client works").await?;
        if self.chance.percent(50) {
            self.cluster.network.pause(client.process.host, Duration::from_secs(20));
            self.expect_lost_clients(1, "while the client is frozen").await?;
            sleep(Duration::from_secs(10)).await;
            self.expect_lost_clients(0, "after the client has gone on").await?;
            in_time(open.close()).await?;
            self.sometimes("a client was frozen");
        } else {
            client.kill();
            sleep(Duration::from_secs(5)).await;
            let job = self.cluster.maintainer(1);
            in_time(in_time(job.open(&subject.name)).await?.close()).await?;
            self.expect_lost_clients(1, "after the client was killed").await?;
            self.site.execute(Command::ForgetClient(subject.id)).await?;
            self.sometimes("a client was killed");
        }
        self.expect_lost_clients(0, "in the end").await.map(|()| "a client was lost")
    }

    /// One disk damages copies in three rounds, and each is repaired from the others.
    pub(super) async fn wear_disk(&self, node: usize) -> Checked<&'static str> {
        self.settle().await;
        let (subject, disk) = (Rc::clone(&self.subjects()[2]), &self.cluster.nodes[node]);
        let is_sound = self.claim(&subject).await?.1.state() == VolumeState::Healthy;
        let Some(running) = disk.incarnation().filter(|_| is_sound) else { return Ok("nothing") };
        let sealed = || {
            let all = running.store().list(None, usize::MAX).into_iter();
            all.filter(|(_, state)| state.seal().is_some_and(|it| it.length > 0)).map(|it| it.0)
        };
        let (before, mut damaged) = (self.reported(ProblemCode::DiskFailing).await?, 0);
        for round in 0..3 {
            let own = sealed().filter(|block| block.volume == subject.id);
            for block in own.take(if round == 0 { 1 } else { 6 }) {
                let start = running.store().place_of(block).ok_or("a block has no place")?;
                disk.disk().corrupt(Path::new(DATA_FILE), start);
                drop(running.service().execute(Request::Suspect { block }));
                damaged += 1;
            }
            sleep(Duration::from_secs(15)).await;
            if round == 0 && self.rotten.borrow().is_empty() && !self.has_worn.replace(true) {
                let found = self.reported(ProblemCode::DiskFailing).await?;
                require(found == before, "one bad sector raises an alarm")?;
            }
        }
        if damaged < 8 {
            return Ok("a disk has damaged a few copies");
        }
        let ring = self.cluster.present_ring().await.ok_or("there is no ring")?;
        let is_marked =
            ring.members.iter().any(|it| it.peer == disk.peer() && it.is_failing.is_some());
        let is_reported = self.reported(ProblemCode::DiskFailing).await? > 0;
        require(is_marked && is_reported, format!("{damaged} damaged copies raise no alarm"))?;
        self.sometimes("a disk was failing");

        // The first volume has one copy.
        let single = Rc::clone(&self.subjects()[0]);
        let (volume, verdict) = self.claim(&single).await?;
        let may_move =
            self.are_all_up() && self.full.borrow().is_empty() && self.rotten.borrow().is_empty();
        let has_other = ring.members.iter().any(|it| it.is_failing.is_none());
        if verdict.state() == VolumeState::Healthy && may_move && has_other {
            let client = self.cluster.client(0);
            let open = in_time(client.open(&volume.name)).await?;
            in_time(single.rewrite(&open, 0..8)).await?;
            in_time(open.close()).await?;
            sleep(Duration::from_secs(60)).await;
            let left: Vec<BlockRef> = sealed().filter(|block| block.volume == single.id).collect();
            require(left.is_empty(), format!("a failing disk has the only copy of {left:?}"))?;
            self.sometimes("single copies left a failing disk");
        }
        Ok("a disk has worn out")
    }

    /// The switch dies, and the observer still reaches each host. This simulation has no Raft group, so its members answer as real
    /// ones do then: the leader goes on calling itself that, or there is none.
    pub(super) async fn cut_all_hosts(&self) -> Checked<&'static str> {
        self.settle().await;
        let (network, mut cuts) = (&self.cluster.network, Vec::new());
        let all = self.cluster.nodes.iter().fold(META.set(), |all, node| all | node.host().set());
        let mut group = fixtures::group(&[true; 3]);
        for host in self.cluster.nodes.iter().map(|node| node.host().set()) {
            cuts.extend([network.cut(host, all & !host), network.cut(all & !host, host)]);
        }
        // Without a majority no session expires, so the observer has to look before one does here.
        match self.chance.percent(50) {
            _ if self.bug == Some(StateBug::ObserverCounted) => {}
            true => group.quorum_acked_ms = Some(40_000),
            false => (group.leader, group.quorum_acked_ms) = (None, None),
        }
        let overview = Gate { court: self, bug: None }.overview(group).await?;
        sleep(Duration::from_secs(8)).await;
        cuts.into_iter().for_each(|cut| network.heal(cut));
        let store = overview.store.ok_or("there is no metadata")?;
        let calm = store.verdicts().into_iter().find(|(_, it)| !it.state().is_critical());
        require(
            calm.is_none(),
            format!("without a majority, a volume is {:?}", calm.map(|it| it.1)),
        )?;
        let counted = store.peers.safety.redundancy.blocks;
        require(counted == [0; 4], format!("each side counts its own copies: {counted:?}"))?;
        self.sometimes("all hosts were cut apart");
        Ok("all hosts were cut apart")
    }
}
