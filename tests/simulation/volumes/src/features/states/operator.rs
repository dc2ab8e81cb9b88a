//! A careless operator. While hosts are down, it gives random commands: for any peer, with any force, twice, and two at
//! once. Each passes the real admission check ([`gate`]), and trials show whether that has kept its promises:
//!
//! - A volume that worked before a change works after it, also while the hosts stop that were let into maintenance.
//! - A change that was refused because it would stop volumes does stop one, if it is made anyway.
//! - The disks that were given up with force are destroyed, and those that needed `--lose-data` are kept. Then a
//!   [`successor`] follows the advice of `status`, and no page may be lost.

pub(super) mod gate;
mod successor;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use futures::future::try_join_all;
use torus_blockstore::{DiskClass, VolumeId};
use torus_client::metadata::Metadata;
use torus_client::peers::rings::{change, with_replication};
use torus_metadata::{Command, Force, Objection, Peer, Volume, VolumeSetting};
use torus_simulation::{Isolation, Report, Simulation};

pub use self::gate::AdmissionBug;
use self::gate::{Gate, Verdict};
use super::{Court, hold_court};
use crate::features::{Checked, line, require};

/// This simulation, for batches and the command line.
pub const OPERATOR: Simulation<AdmissionBug> = Simulation {
    program: "simulate-operator",
    simulate,
    isolation: Isolation::Thread,
    expected_events: |_| {
        vec![
            "a change was judged again",
            "a disk was destroyed",
            "a disk was readmitted",
            "a host in maintenance has stopped",
            "a refusal was needed",
            "data was given up",
        ]
    },
    complete_seeds: 200,
};

const ROUNDS: usize = 6;

#[derive(Clone, Debug)]
enum Order {
    /// Takes nodes out of the ring. Those that are down are also forgotten.
    Remove(Vec<usize>, Force),
    Add(usize),
    Copies(u32),
    Set(VolumeId, VolumeSetting),
    /// Asks for the maintenance of this node's host, which then stops.
    Reboot(usize),
}

struct Operator<'a> {
    court: &'a Court,
    gate: Gate<'a>,
    /// The nodes that were given up with their data, and have kept their disks.
    exiled: RefCell<Vec<Peer>>,
}

fn simulate(seed: u64, bug: Option<AdmissionBug>, is_verbose: bool) -> Report {
    hold_court(seed, None, is_verbose, async |court| {
        let operator = Operator { court, gate: Gate { court, bug }, exiled: RefCell::default() };
        for _ in 0..ROUNDS {
            court.use_a_volume().await?;
            operator.inject_fault();
            court.settle().await;
            let orders = operator.draw_orders();
            operator.try_orders(&orders).await.map_err(|why| format!("after {orders:?}: {why}"))?;
        }
        operator.follow_advice().await
    })
}

impl Operator<'_> {
    fn peer(&self, node: usize) -> Peer {
        self.court.cluster.peer(node)
    }

    fn nodes(&self) -> Vec<usize> {
        let is_exiled =
            |node: &usize| self.exiled.borrow().iter().any(|it| it.id == self.peer(*node).id);
        self.court.cluster.left().into_iter().filter(|node| !is_exiled(node)).collect()
    }

    fn inject_fault(&self) {
        let Self { court, .. } = self;
        let node = *court.chance.pick(&court.up());
        match court.chance.within(0..6) {
            0..2 if court.hosts().len() > 1 => court.stop(&court.host_of(node)),
            2 if court.up().len() > 1 => court.stop(&[node]),
            3 => {}
            _ => court.start(&self.nodes()),
        }
    }

    fn draw_orders(&self) -> Vec<Order> {
        let first = self.draw_order();
        match self.court.chance.within(0..8) {
            0 => vec![first.clone(), first],
            1..3 => vec![first, self.draw_order()],
            3..5 => vec![first, Order::Reboot(*self.court.chance.pick(&self.nodes()))],
            _ => vec![first],
        }
    }

    fn draw_order(&self) -> Order {
        let Court { chance, cluster, .. } = self.court;
        let (all, up) = (self.nodes(), self.court.up());
        let down: Vec<_> = all.iter().copied().filter(|node| !up.contains(node)).collect();
        let node = *chance.pick(if !down.is_empty() && chance.percent(40) { &down } else { &all });
        let host = cluster.context.swarm.layout.together(node, &all, false);
        let force =
            *chance.pick(&[Force::No, Force::LoseCopies, Force::LoseCopies, Force::LoseData]);
        let volume = chance.pick(&self.court.subjects()).id;
        let copies = *chance.pick(&[1, 2, 3, 3, 4]);
        let class = chance.percent(70).then(|| DiskClass::of_disk(chance.percent(50)));
        match chance.within(0..10) {
            0..2 => Order::Remove(vec![node], force),
            2..4 => Order::Remove(host, force),
            4 => Order::Add(node),
            5 => Order::Copies(copies),
            6 => Order::Set(volume, VolumeSetting::Copies(Some(copies))),
            7 => Order::Set(volume, VolumeSetting::Class(class)),
            _ => Order::Reboot(node),
        }
    }

    fn command(&self, order: &Order, metadata: &Metadata) -> Option<Command> {
        let Metadata { ring, peers, .. } = metadata;
        match order {
            Order::Remove(nodes, _) => {
                let leaving: Vec<_> = nodes.iter().map(|node| self.peer(*node).id).collect();
                change(ring, &[], &leaving).map(Command::SetRing)
            }
            Order::Add(node) => {
                let peer = peers.iter().find(|peer| peer.id == self.peer(*node).id)?;
                change(ring, std::slice::from_ref(peer), &[]).map(Command::SetRing)
            }
            Order::Copies(copies) => with_replication(ring, *copies).map(Command::SetRing),
            Order::Set(volume, setting) => {
                Some(Command::ChangeVolume { volume: *volume, settings: vec![setting.clone()] })
            }
            Order::Reboot(node) => {
                let host = self.peer(*node).host().to_owned();
                Some(Command::SetMaintenance { host, until_ms: Some(u64::MAX) })
            }
        }
    }

    /// Gives the orders at the same time, and compares the volumes before and after.
    async fn try_orders(&self, orders: &[Order]) -> Checked {
        let Self { court, .. } = self;
        let mut working = self.working().await?;
        let verdicts = try_join_all(orders.iter().map(|order| self.give(order))).await?;
        if let ([order], [Verdict::Refused(objections)]) = (orders, &verdicts[..]) {
            self.try_refusal(order, objections, &working).await?;
        }
        if court.chance.percent(50) {
            court.settle().await;
        }
        let rebooting = rebooting(orders, &verdicts);
        let (before, metadata) = (court.up(), self.gate.metadata().await?);
        for node in rebooting {
            court.stop(&court.host_of(node));
            court.sometimes("a host in maintenance has stopped");
            working.retain(|id| !has_single_copy(&metadata, *id));
        }
        let failures = court.find_failures().await?;
        if let Some(failure) = working.iter().find_map(|id| failures.get(id)?.as_ref()) {
            return Err(format!("a volume has stopped: {failure}"));
        }
        court.start(&before);
        for host in metadata.maintenance.into_keys() {
            court
                .cluster
                .execute(Command::SetMaintenance { host, until_ms: None })
                .await
                .map_err(line)?;
        }
        Ok(())
    }

    /// The volumes that work, and are known to.
    async fn working(&self) -> Checked<BTreeSet<VolumeId>> {
        let failures = self.court.find_failures().await?;
        let mut working = BTreeSet::new();
        for subject in self.court.subjects() {
            let is_critical = self.court.claim(&subject).await?.1.state().is_critical();
            working.extend(
                (failures.get(&subject.id) == Some(&None) && !is_critical).then_some(subject.id),
            );
        }
        Ok(working)
    }

    async fn give(&self, order: &Order) -> Checked<Verdict> {
        let force = if let Order::Remove(_, force) = order { *force } else { Force::No };
        let verdict = self.gate.submit(|metadata| self.command(order, metadata), force).await?;
        if let (Order::Remove(nodes, _), Verdict::Admitted(overruled)) = (order, &verdict) {
            let loses_data = overruled.iter().any(|objection| objection.holds(Force::LoseCopies));
            for node in nodes.iter().filter(|node| !self.court.up().contains(node)) {
                self.give_up(*node, loses_data).await?;
            }
        }
        Ok(verdict)
    }

    async fn give_up(&self, node: usize, loses_data: bool) -> Checked {
        let (court, id) = (self.court, self.peer(node).id);
        let registered = self.gate.metadata().await?.peers.into_iter().find(|peer| peer.id == id);
        let Some(peer) = registered else { return Ok(()) };
        if loses_data {
            court.may_lose.store(true, Ordering::Relaxed);
            court.sometimes("data was given up");
            self.exiled.borrow_mut().push(peer);
            return court.cluster.execute(Command::GiveUpPeer(id)).await.map(drop).map_err(line);
        }
        let forgetting = self.gate.submit(|_| Some(Command::RemovePeer(id)), Force::LoseCopies);
        // It stays listed while the log of a volume may end on it.
        if let Verdict::Admitted(_) = forgetting.await? {
            court.sometimes("a disk was destroyed");
            court.cluster.nodes[node].remove();
        }
        Ok(())
    }

    /// Makes a change of the ring that is said to stop volumes, and takes it back.
    async fn try_refusal(
        &self,
        order: &Order,
        objections: &[Objection],
        working: &BTreeSet<VolumeId>,
    ) -> Checked {
        let outages = objections.iter().filter(|objection| objection.overruled_by.is_none());
        let named: BTreeSet<_> = outages.flat_map(|it| it.volumes.iter().copied()).collect();
        let (named, metadata) = (&named & working, self.gate.metadata().await?);
        let Some(command @ Command::SetRing(_)) = self.command(order, &metadata) else {
            return Ok(());
        };
        if named.is_empty() || self.court.cluster.execute(command).await.is_err() {
            return Ok(());
        }
        let failures = self.court.find_failures().await?;
        let is_needed = named.iter().any(|id| failures.get(id).is_some_and(Option::is_some));
        require(is_needed, format!("the volumes work in spite of {objections:?}"))?;
        self.court.sometimes("a refusal was needed");
        let mut ring = metadata.ring;
        ring.version.0 = self.gate.metadata().await?.ring.version.0 + 1;
        self.court.cluster.execute(Command::SetRing(ring)).await.map_err(line)?;
        self.court.settle().await;
        Ok(())
    }
}

/// The nodes whose hosts were let into maintenance. None stops if a warning says that all volumes would.
fn rebooting(orders: &[Order], verdicts: &[Verdict]) -> Vec<usize> {
    let mut nodes = Vec::new();
    for (order, verdict) in orders.iter().zip(verdicts) {
        if let (Order::Reboot(node), Verdict::Admitted(warnings)) = (order, verdict) {
            if warnings.iter().any(|warning| warning.volumes.is_empty()) {
                return Vec::new();
            }
            nodes.push(*node);
        }
    }
    nodes
}

/// A maintenance only warns of such volumes, as their hosts can never stop without an outage.
fn has_single_copy(metadata: &Metadata, id: VolumeId) -> bool {
    let is_single = |volume: &Volume| {
        volume.copies(&metadata.ring) == 1
            || volume.parent.is_some_and(|parent| has_single_copy(metadata, parent.volume))
    };
    metadata.volumes.iter().any(|volume| volume.id == id && is_single(volume))
}
