//! The states of volumes on trial. Hosts stop, disks are lost, rot and fill up ([`faults`]), so that volumes really become
//! unavailable and lose data. Whenever things have settled, each claim is compared with a [`trial`]. A false calm is a
//! violation, and so is a false alarm. In the end, repairs must make all volumes healthy.

mod bugs;
mod faults;
mod operator;
mod past;
mod repair;
#[cfg(test)]
mod tests;
mod trial;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::sleep;
use torus_backup::{BackupRequest, Job, Secret, StoreSettings};
use torus_base::Workers;
use torus_blockstore::{BlockRef, DiskClass};
use torus_health::{ClusterState, VolumeChecker, VolumeHealth, judge, tend_states};
use torus_metadata::{Command, Healing, Queries, Volume, VolumeSetting, VolumeState};
use torus_simulation::{Chance, Isolation, Report, Simulation};

use self::bugs::Senses;
pub use self::bugs::StateBug;
pub use self::operator::{AdmissionBug, OPERATOR};
use self::trial::Subject;
use super::outside::{self, Outside};
use super::site::Site;
use super::{Checked, STORE, check, line, persist, require};
use crate::Context;
use crate::classes::COLD_AFTER_MS;
use crate::cluster::{Client, Cluster, KEY};
use crate::compaction::draw_aging;
use crate::hosts::Layout;
use crate::metadata::VIEW_LAG_MAX_MS;
use crate::swarm::Swarm;

/// This simulation, for batches and the command line.
pub const STATES: Simulation<StateBug> = Simulation {
    program: "simulate-states",
    simulate,
    isolation: Isolation::Thread,
    expected_events: |_| {
        vec![
            "a client was frozen",
            "a client was killed",
            "a client was stalled",
            "a disk was failing",
            "a log was cut",
            "a map was lost",
            "a repair has fetched data",
            "a repair has left a loss",
            "all hosts were cut apart",
            "damaged",
            "degraded",
            "full",
            "healthy",
            "single copies left a failing disk",
            "two hosts could be spared",
            "unavailable",
        ]
    },
    complete_seeds: 200,
};

const ROUNDS: usize = 5;
/// The time within which states must be right.
const SETTLING: Duration = Duration::from_secs(15);

struct Court {
    site: Rc<Site>,
    cluster: Arc<Cluster>,
    chance: Chance,
    bug: Option<StateBug>,
    /// Whether the peers treat all volumes as large ones, whose census they renew after a restart.
    has_large_volumes: bool,
    /// Set by the first fault that may cost data.
    may_lose: Arc<AtomicBool>,
    subjects: RefCell<Vec<Rc<Subject>>>,
    /// The nodes that are kept full.
    full: RefCell<BTreeSet<usize>>,
    rotten: RefCell<BTreeSet<BlockRef>>,
    /// Whether a disk has been worn.
    has_worn: Cell<bool>,
}

fn simulate(seed: u64, bug: Option<StateBug>, is_verbose: bool) -> Report {
    hold_court(seed, bug, is_verbose, run)
}

/// Starts a cluster with healthy volumes, and passes it to `run`.
fn hold_court(
    seed: u64,
    bug: Option<StateBug>,
    is_verbose: bool,
    run: impl AsyncFnOnce(&Court) -> Checked,
) -> Report {
    let chance = Chance::new(seed, "states");
    let layout = Layout::draw(&chance, 3).with_classes(&chance);
    let swarm = Swarm {
        volumes: 0,
        delay_ms: 0..3,
        capacities: (0..layout.nodes().unwrap_or_default()).map(|_| 400).collect(),
        ttl_ms: 3000,
        window_blocks: *chance.pick(&[2, 8]),
        aging: draw_aging(seed),
        codes: true,
        compressed: chance.percent(30),
        encrypted: chance.percent(30),
        layout: layout.clone(),
        ..Swarm::quiet(layout.nodes().unwrap_or_default(), 3)
    };
    check(seed, swarm, is_verbose, async |context| {
        run(&*start(context, seed, chance, bug).await?).await
    })
}

async fn start(
    context: &Arc<Context>,
    seed: u64,
    chance: Chance,
    bug: Option<StateBug>,
) -> Checked<Rc<Court>> {
    torus_backup::simulate(Some(Rc::new(outside::Access(Outside::new(context)))));
    let site = Site::start(context, 0).await?;
    let (cluster, (may_lose, subjects, full, rotten, has_worn)) =
        (Arc::clone(&site.cluster), Default::default());
    let has_large_volumes = seed % 2 == 1;
    let court = Rc::new(Court {
        site,
        cluster,
        chance,
        bug,
        has_large_volumes,
        may_lose,
        subjects,
        full,
        rotten,
        has_worn,
    });
    for node in court.cluster.left() {
        spawn_local(Rc::clone(&court).run_workers(node));
    }
    court.set_up().await?;
    Ok(court)
}

async fn run(court: &Court) -> Checked {
    for _ in 0..ROUNDS {
        court.use_a_volume().await?;
        let fault = court.inject_fault().await?;
        court.settle().await;
        let tried = match court.chance.within(0..4) {
            0 => court.stop_spare_hosts().await,
            1 => court.stop_what_is_allowed().await,
            _ => court.try_all().await,
        };
        tried.map_err(|what| format!("after {fault}: {what}"))?;
    }
    court.heal().await;
    court.mend_all().await
}

impl Court {
    /// Runs the census for each process of a node.
    async fn run_workers(self: Rc<Self>, index: usize) {
        const POLL: Duration = Duration::from_millis(500);
        let node = &self.cluster.nodes[index];
        loop {
            sleep(POLL).await;
            let Some(incarnation) = node.incarnation() else { continue };
            let program = self.cluster.program_on(node.host());
            let mut checker = self.checker(&program);
            if self.has_large_volumes {
                checker.large_from_blocks = 0;
            }
            let ended = async {
                while incarnation.is_alive() {
                    sleep(POLL).await;
                }
            };
            tokio::select! {
                biased;
                () = ended => {}
                () = tend_states(&Workers::default(), &checker, node.peer(), incarnation.service()) => {}
            }
        }
    }

    fn senses(&self, program: &Client) -> Senses {
        let (context, may_lose) = (Arc::clone(&self.cluster.context), Arc::clone(&self.may_lose));
        let (peers, meta) = (program.peers.clone(), Arc::clone(&program.services.meta));
        Senses { context, bug: self.bug, may_lose, peers, meta }
    }

    fn checker(&self, program: &Client) -> VolumeChecker {
        self.senses(program).checker(program)
    }

    async fn set_up(&self) -> Checked {
        use VolumeSetting::{Class, ColdAfterMs, ColdClass, ColdCode, Copies};
        let Self { site, chance, .. } = self;
        let healing =
            Healing { after_ms: chance.percent(50).then_some(10_000), ..Healing::default() };
        site.execute(Command::SetHealing(healing)).await?;
        sleep(Duration::from_secs(2)).await;
        let settings =
            StoreSettings { url: outside::STORE_URL.to_owned(), ..StoreSettings::default() };
        site.order(&BackupRequest::AddStore {
            name: STORE.to_owned(),
            settings,
            secret: Secret::default(),
            passphrase: None,
        })
        .await?;
        let [ssd, hdd] = [false, true].map(|it| Some(DiskClass::of_disk(it)));
        let (soon, any) = (ColdAfterMs(COLD_AFTER_MS), Copies(Some(*chance.pick(&[1, 2]))));
        for (name, settings) in [
            ("one", vec![Copies(Some(1))]),
            ("two", vec![Copies(Some(2))]),
            ("three", vec![]),
            ("coded", vec![ColdCode("2+1".parse().ok()), soon.clone()]),
            ("tiered", vec![any.clone(), Class(ssd), ColdClass(hdd), soon]),
            ("deleted", vec![any]),
        ] {
            let key = self.cluster.context.swarm.encrypted.then_some(KEY);
            site.execute(Command::CreateVolume {
                name: name.to_owned(),
                size: trial::SIZE,
                spec: None,
                key,
            })
            .await?;
            let (volume, plain) = (site.volume(name).await?.id, vec![Class(None), ColdClass(None)]);
            site.execute(Command::ChangeVolume { volume, settings: [plain, settings].concat() })
                .await?;
            let subject = Subject::new(volume, name);
            self.write_history(&subject).await?;
            self.subjects.borrow_mut().push(Rc::new(subject));
        }
        self.add_clone(&Rc::clone(chance.pick(&self.subjects()[..5]))).await?;
        self.trash(site.volume("deleted").await?.id).await?;
        sleep(2 * SETTLING).await;
        for subject in self.subjects() {
            let (_, verdict) = self.claim(&subject).await?;
            require(
                verdict.state() == VolumeState::Healthy,
                format!("{} begins as {verdict:?}", subject.name),
            )?;
        }
        Ok(())
    }

    async fn back_up(&self, subject: &Subject) -> Checked {
        self.site
            .order(&BackupRequest::BackUp {
                volumes: vec![subject.id],
                store: STORE.to_owned(),
                is_full: false,
            })
            .await?;
        persist("a backup", async || {
            require(self.site.tables.all::<Job>().await.map_err(line)?.is_empty(), "it runs")
        })
        .await
    }

    fn subjects(&self) -> Vec<Rc<Subject>> {
        self.subjects.borrow().clone()
    }

    fn sometimes(&self, event: &'static str) {
        self.cluster.context.trace.sometimes(event);
    }

    /// A full cluster may have purged the trash.
    async fn settle(&self) {
        // A peer hears of a new ring after the lag of its view. It begins a census within a second, and needs less than another.
        const QUIET: Duration = Duration::from_millis(VIEW_LAG_MAX_MS + 2000);
        let version = async || self.cluster.present_ring().await.map(|ring| ring.version);
        sleep(SETTLING.saturating_sub(QUIET)).await;
        // Healing changes the ring on its own, which is another event.
        loop {
            let before = version().await;
            sleep(QUIET).await;
            if version().await == before {
                break;
            }
        }
        if let Ok(all) = self.site.tables.0.volumes().await {
            self.subjects.borrow_mut().retain(|it| all.volumes.contains_key(&it.id));
        }
    }

    /// What `torusctl volume info` would say.
    async fn claim(&self, subject: &Subject) -> Checked<(Volume, VolumeHealth)> {
        let meta = &self.site.tables.0;
        let volume =
            meta.volumes().await.map_err(line)?.volumes.remove(&subject.id).ok_or("it is gone")?;
        let ring = self.cluster.present_ring().await.ok_or("there is no ring")?;
        let mut situation = ClusterState::new(ring, meta.peers().await.map_err(line)?);
        for window in &volume.windows {
            situation.former_rings.extend(meta.ring(Some(window.ring)).await.map_err(line)?);
        }
        let verdict = judge(&situation, [&volume]).remove(0);
        Ok((volume, verdict))
    }
}
