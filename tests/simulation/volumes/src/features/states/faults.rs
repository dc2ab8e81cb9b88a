//! Faults that volumes need not survive, and hosts that stop because the states allow it.

use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use torus_blockstore::{BlockIndex, BlockKind, BlockRef, BlockStore, INodeIndex, VolumeId};
use torus_distributor::{Request, reserve_blocks};
use torus_health::Cause;
use torus_metadata::{Command, Meter, Operation, RingKind, VolumeState};

use super::Court;
use super::trial::in_time;
use crate::BLOCK_SIZE;
use crate::features::{Checked, line, require};
use crate::node::End;

pub(super) const DATA_FILE: &str = "/data/block/data-current.blk";
/// The open blocks that fill stores belong to this volume, which never exists. So no peer moves or deletes them.
const FILLER: u64 = 1000;

impl Court {
    pub(super) async fn inject_fault(&self) -> Checked<String> {
        let up = self.up();
        let node = *self.chance.pick(&up);
        let fault = match self.chance.within(0..16) {
            0..3 if self.hosts().len() > 1 => {
                self.stop(&self.host_of(node));
                "a host has stopped"
            }
            3..5 if self.cluster.left().len() > 5 && up.len() > 1 => self.lose_disk(node).await?,
            5..8 => self.rot(node).await,
            8 => self.fill(node).await?,
            9 => self.cut_off_client().await?,
            10 => self.lose_client().await?,
            11..13 => self.wear_disk(node).await?,
            13 => self.cut_all_hosts().await?,
            _ => {
                self.heal().await;
                "all has returned"
            }
        };
        self.cluster.context.trace.note(fault, &[node as u64]);
        Ok(format!("{fault} (node {node})"))
    }

    pub(super) async fn heal(&self) {
        self.start(&self.cluster.left());
        for node in
            self.full.take().into_iter().filter_map(|it| self.cluster.nodes[it].incarnation())
        {
            let blocks = node.store().list(None, usize::MAX).into_iter().map(|(block, _)| block);
            blocks
                .filter(|it| it.volume.get() == FILLER)
                .for_each(|it| drop(node.store().delete(it)));
            drop(node.service().sync());
        }
        self.settle().await;
    }

    pub(super) fn are_all_up(&self) -> bool {
        self.up() == self.cluster.left()
    }

    /// Stops as many hosts as some volume can spare, and tries those that can.
    pub(super) async fn stop_spare_hosts(&self) -> Checked {
        let mut claims = Vec::new();
        for subject in self.subjects() {
            let (volume, verdict) = self.claim(&subject).await?;
            claims.push((subject, volume, verdict));
        }
        let count = claims
            .iter()
            .filter_map(|it| it.2.may_fail())
            .filter(|_| self.chance.percent(70))
            .max()
            .unwrap_or(0);
        claims.retain(|(.., verdict)| verdict.may_fail() >= Some(count));
        let before = self.up();
        (0..count).for_each(|_| self.stop(&self.host_of(*self.chance.pick(&self.up()))));
        if count > 1 {
            self.sometimes("two hosts could be spared");
        }
        self.try_claims(claims).await.map_err(|why| format!("without {count} hosts, {why}"))?;
        self.start(&before);
        Ok(())
    }

    /// Asks how the volumes would be without a host, as `peer ok-to-stop` does. Then stops it, whatever the answer is.
    pub(super) async fn stop_what_is_allowed(&self) -> Checked {
        let (nodes, program) =
            (self.host_of(*self.chance.pick(&self.up())), self.cluster.client(1));
        let peers: Vec<_> = nodes.iter().map(|node| self.cluster.nodes[*node].peer()).collect();
        let (checker, mut claims) = (self.checker(&program), Vec::new());
        let poll = checker.poll_peers().await.map_err(line)?.without(&peers);
        for subject in self.subjects() {
            let mut family = checker.family(subject.id).ok_or("it is gone")?;
            let count =
                checker.count(&poll, &mut family).await.map_err(line)?.ok_or("it is gone")?;
            let (volume, _) = self.claim(&subject).await?;
            claims.push((subject, volume, count.verdict(&poll, family.volume())));
        }
        self.stop(&nodes);
        self.try_claims(claims)
            .await
            .map_err(|why| format!("without the nodes {nodes:?}, {why}"))?;
        self.start(&nodes);
        Ok(())
    }

    pub(super) fn up(&self) -> Vec<usize> {
        self.cluster
            .left()
            .into_iter()
            .filter(|it| self.cluster.nodes[*it].incarnation().is_some())
            .collect()
    }

    pub(super) fn hosts(&self) -> BTreeSet<Vec<usize>> {
        self.up().into_iter().map(|node| self.host_of(node)).collect()
    }

    pub(super) fn host_of(&self, node: usize) -> Vec<usize> {
        self.cluster.context.swarm.layout.together(node, &self.up(), false)
    }

    pub(super) fn stop(&self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.cluster.nodes[*node].stop(End::Kill));
    }

    pub(super) fn start(&self, nodes: &[usize]) {
        nodes.iter().for_each(|node| _ = self.cluster.nodes[*node].start(&self.cluster.nodes));
    }

    /// As `peer remove --force --lose-data` does.
    async fn lose_disk(&self, node: usize) -> Checked<&'static str> {
        self.may_lose.store(true, Ordering::Relaxed);
        self.cluster.nodes[node].remove();
        self.cluster.change_ring(RingKind::Ketama, &self.cluster.left()).await;
        self.site.execute(Command::GiveUpPeer(self.cluster.nodes[node].peer())).await?;
        Ok("a disk was lost")
    }

    /// Damages most parts of some blocks that this node has. A scrub finds that at once.
    async fn rot(&self, node: usize) -> &'static str {
        self.may_lose.store(true, Ordering::Relaxed);
        let listed =
            self.cluster.nodes[node].incarnation().map(|it| it.store().list(None, usize::MAX));
        let is_hit = |block: &BlockRef| {
            self.chance.percent(if block.kind == BlockKind::INode { 3 } else { 20 })
        };
        let mut is_repeated = false;
        for block in listed.into_iter().flatten().map(|(name, _)| name.whole()).filter(is_hit) {
            is_repeated |= !self.rotten.borrow_mut().insert(block);
            let at = self.chance.draw();
            for node in self.cluster.nodes.iter().filter(|_| self.chance.percent(90)) {
                let Some(running) = node.incarnation() else { continue };
                for name in block.parts() {
                    let seal = running.store().state(name).and_then(|state| state.seal());
                    let Some((start, seal)) = running.store().place_of(name).zip(seal) else {
                        continue;
                    };
                    let length =
                        name.piece().map_or(seal.length, |it| it.code().piece_size(BLOCK_SIZE));
                    node.disk()
                        .corrupt(Path::new(DATA_FILE), start + at % u64::from(length.max(1)));
                }
                drop(running.service().execute(Request::Suspect { block }));
            }
        }
        if is_repeated {
            // No peer notices that a damaged block has become worse. The next periodic census does.
            sleep(Duration::from_secs(60)).await;
        }
        "blocks have rotted"
    }

    /// Fills the disks of a host or of all, so far into their reserves that no garbage collection makes room.
    async fn fill(&self, node: usize) -> Checked<&'static str> {
        let nodes = if self.chance.percent(40) { self.up() } else { self.host_of(node) };
        let (volume, inode) = (
            VolumeId::new(FILLER).ok_or("an ID")?,
            INodeIndex(self.cluster.context.trace.now_ms()),
        );
        for running in nodes.iter().filter_map(|node| self.cluster.nodes[*node].incarnation()) {
            let usage = running.usage();
            for index in reserve_blocks(usage.geometry) * 3 / 5..usage.free_blocks() {
                let block =
                    BlockRef { volume, kind: BlockKind::Data, inode, index: BlockIndex(index) };
                running.store().append(block, 0, &[1; 512]).map_err(line)?;
            }
            running.service().sync().map_err(line)?;
        }
        self.full.borrow_mut().extend(nodes);
        // The peers purge the trash.
        sleep(Duration::from_secs(30)).await;
        Ok("disks have filled up")
    }

    /// A client reaches the metadata, but no peer. Only it knows that.
    async fn cut_off_client(&self) -> Checked<&'static str> {
        self.settle().await;
        let (subject, mut client) = (Rc::clone(&self.subjects()[2]), self.cluster.client(2));
        if self.claim(&subject).await?.1.state() != VolumeState::Healthy {
            return Ok("nothing");
        }
        let meter = Arc::new(Meter::start().ok_or("no meter")?);
        client.options.meter = Some(Arc::clone(&meter));
        if self.bug == Some(super::StateBug::StallIgnored) {
            client.services.meta = Arc::new(self.senses(&client));
        }
        let open = in_time(client.open(&subject.name)).await?;
        let nodes = self.cluster.nodes.iter().fold(0, |all, node| all | node.host().set());
        let cut = self.cluster.network.cut(client.process.host.set(), nodes);
        let (end, mut write) =
            (meter.begin(Operation::Write, 1), Box::pin(subject.rewrite(&open, 0..1)));
        require(
            timeout(Duration::from_secs(45), &mut write).await.is_err(),
            "a write has passed the cut",
        )?;
        let is_stalled =
            async || self.claim(&subject).await.map(|it| it.1.causes.contains(&Cause::Stalled));
        require(
            is_stalled().await?,
            "a client has waited for 45 s, and its volume is said to work",
        )?;
        self.cluster.network.heal(cut);
        end(write.await.is_ok());
        self.settle().await;
        require(!is_stalled().await?, "a client works again, and is said to be stalled")?;
        self.sometimes("a client was stalled");
        in_time(open.close()).await.map(|()| "a client was cut off")
    }
}
