//! The features together: two clusters and a backup store, under the faults of [`nemesis`](super::nemesis) and those of
//! a store.
//!
//! Each node runs the real workers of `torus_backup` and `torus_upkeep` ([`site`]), and clients use the real devices. Two [`tenant`]s take
//! random [`steps`] with a volume each, and repeat a step until it is done. [`history`] checks all that they read. The
//! faults end after a while, so a step that never ends is a violation. Then [`audit`] checks the backups, the jobs and
//! the space. Some seeds let months pass instead: see [`calendar`].

mod audit;
mod bugs;
mod calendar;
mod copies;
mod history;
mod outside;
mod room;
mod sick;
mod site;
mod states;
mod steps;
mod tenant;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join};
use tokio::task::LocalSet;
use tokio::time::{sleep, timeout};
use torus_backup::{BackupRequest, Secret, StoreSettings};
use torus_metadata::RingKind;
use torus_simulation::{Chance, Isolation, Report, Simulation};

pub use self::bugs::FeatureBug;
use self::outside::Outside;
pub use self::room::{ROOM, RoomBug};
pub use self::sick::{SICK, SickBug};
use self::site::Site;
pub use self::states::{AdmissionBug, OPERATOR, STATES, StateBug};
use self::tenant::Tenant;
use crate::nemesis::Nemesis;
use crate::run::simulate_as;
use crate::swarm::Swarm;
use crate::{Context, codes};

/// This simulation, for batches and the command line.
pub const FEATURES: Simulation<FeatureBug> = Simulation {
    program: "simulate-features",
    simulate,
    isolation: Isolation::Thread,
    expected_events: |_| {
        vec![
            "a backup was restored",
            "a block was coded",
            "a cluster was rolled back",
            "a copy was overwritten while it was filled",
            "a damaged backup was found",
            "a deleted clone was brought back",
            "a deleted clone was purged to make room",
            "a mirror has changed sides",
            "a mirror was promoted by force",
            "a shared client was shut out",
            "a volume was deleted with its clone left",
            "locked backups have survived an attack",
            "the clock was wrong",
            "the backup store had unreadable objects",
            "the backup store has got side files",
            "the backup store has lost a label",
            "the backup store was rolled back",
            "the backup store was unmounted",
            "the peers have made a clone from a history",
            "the write of a dead client was dropped",
        ]
    },
    complete_seeds: 200,
};

/// Of each volume: four blocks.
const PAGES: usize = 64;
const STORE: &str = "store";
/// How long something may take, including the time with faults.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1200);

/// A violation.
type Checked<T = ()> = Result<T, String>;

/// All parts of a run.
struct World {
    context: Arc<Context>,
    sites: [Rc<Site>; 2],
    outside: Rc<Outside>,
}

fn simulate(seed: u64, bug: Option<FeatureBug>, is_verbose: bool) -> Report {
    let drawn = Swarm::draw(seed);
    // The tenants create their own volumes, and shared ones need journals. Heavy losses would only make the run long.
    let swarm = Swarm {
        volumes: 2,
        journals: true,
        unsafe_ms: Chance::new(seed, "time").within(20_000..120_000),
        pace_ms: drawn.pace_ms.max(2000),
        meta_loss: drawn.meta_loss.min(30_000),
        meta_late: drawn.meta_late.min(20_000),
        ttl_ms: 5000,
        is_crammed: false,
        ..drawn
    };
    check(seed, swarm, is_verbose, async |context| {
        bug.map(|bug| context.feature_bug.set(bug));
        run(context).await
    })
}

/// Simulates `run`, which may spawn local tasks and set up a backup store, and reports its error as a violation.
fn check(
    seed: u64,
    swarm: Swarm,
    is_verbose: bool,
    run: impl AsyncFnOnce(&Arc<Context>) -> Checked,
) -> Report {
    let report = simulate_as(seed, swarm, None, is_verbose, async |context| {
        if let Err(what) = LocalSet::new().run_until(run(&context)).await {
            context.trace.violation(what);
        }
        context.trace.now_ms()
    });
    torus_backup::simulate(None);
    report
}

async fn run(context: &Arc<Context>) -> Checked {
    let outside = Outside::new(context);
    torus_backup::simulate(Some(Rc::new(outside::Access(Rc::clone(&outside)))));
    let sites = [Site::start(context, 0).await?, Site::start(context, 1).await?];
    let world = World { context: Arc::clone(context), sites, outside };
    let chance = Chance::new(context.seed, "calendar");
    let has_months = !world.outside.loses_data && chance.percent(20);
    let is_append_only = has_months && chance.percent(25);
    for site in &world.sites {
        let settings = StoreSettings {
            url: outside::STORE_URL.to_owned(),
            verify_every_ms: Some(40_000),
            is_append_only,
            lock_for_ms: has_months.then_some(calendar::LOCK_MS),
            ..StoreSettings::default()
        };
        let add = BackupRequest::AddStore {
            name: STORE.to_owned(),
            settings,
            secret: Secret::default(),
            passphrase: None,
        };
        let is_added =
            async || matches!(site.tables.get::<StoreSettings>(STORE).await, Ok(Some(_)));
        site.order_until("adding the store", &add, is_added).await?;
    }
    if has_months {
        return try_join(calendar::run(&world, is_append_only), inject_faults(&world))
            .await
            .map(drop);
    }
    let tenants = try_join(Tenant::run(&world, 0), Tenant::run(&world, 1));
    let (tenants, ()) = try_join(tenants, inject_faults(&world)).await?;
    audit::run(&world, tenants.into()).await
}

async fn inject_faults(world: &World) -> Checked {
    let [first, second] =
        [0, 1].map(|at| Nemesis::named(&world.sites[at].cluster, &format!("nemesis {at}")).run());
    let sites = world.sites.iter().filter(|_| world.context.swarm.codes);
    let operators = join_all(sites.map(|site| codes::change(Arc::clone(&site.cluster))));
    let all = async { tokio::join!(first, second, operators, world.outside.inject_faults()) };
    let _ = timeout(Duration::from_millis(world.context.swarm.unsafe_ms), all).await;
    world.context.end_faults();
    world.outside.heal();
    for site in &world.sites {
        Nemesis::heal(&site.cluster).await;
        if world.context.swarm.homes && world.context.swarm.fewest_copies() == 1 {
            // A single copy waits for a home that has left the ring. Unlike the nemesis, `torusctl` refuses that change.
            site.cluster.change_ring(RingKind::Mod, &site.cluster.left()).await;
        }
    }
    Ok(())
}

/// Repeats an attempt until it succeeds. `what` and the last error describe the violation if it never does.
async fn persist<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> Checked<T> {
    let mut last = "it hangs".to_owned();
    let attempts = async {
        loop {
            match timeout(Duration::from_secs(90), attempt()).await {
                Ok(Ok(done)) => return done,
                Ok(Err(error)) => last = error,
                Err(_) => last = "it hangs".to_owned(),
            }
            sleep(Duration::from_secs(1)).await;
        }
    };
    timeout(WAIT_TIMEOUT, attempts).await.map_err(|_| format!("{what} never ends: {last}"))
}

/// The line of an error, for `map_err`.
fn line(error: impl std::error::Error) -> String {
    torus_base::chain(&error)
}

fn require(is_so: bool, otherwise: impl Into<String>) -> Checked {
    if is_so { Ok(()) } else { Err(otherwise.into()) }
}
