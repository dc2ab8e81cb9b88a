//! One run, from its seed to its report.

use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use torus_simulation::{Report, Trace};

use super::Context;
use super::check;
use super::classes;
use super::cluster::{Cluster, volume_name};
use super::codes;
use super::compaction;
use super::deletions;
use super::full;
use super::groups;
use super::history;
use super::idle;
use super::lost_metadata;
use super::mutation::Mutation;
use super::nemesis::Nemesis;
use super::oracle::History;
use super::past;
use super::power;
use super::restores;
use super::snapshots;
use super::swarm::Swarm;

/// Runs a seed. With `is_verbose`, every event is printed.
pub fn simulate(seed: u64, mutation: Option<Mutation>, is_verbose: bool) -> Report {
    let swarm = Swarm::draw(seed);
    match swarm.is_crammed {
        true => simulate_as(seed, swarm, mutation, is_verbose, full::run),
        false => simulate_as(seed, swarm, mutation, is_verbose, run),
    }
}

/// Runs `run` in a separate runtime with its own context.
pub(super) fn simulate_as<F: Future<Output = u64>>(
    seed: u64,
    swarm: Swarm,
    mutation: Option<Mutation>,
    is_verbose: bool,
    run: impl FnOnce(Arc<Context>) -> F,
) -> Report {
    #[cfg(feature = "planted")]
    torus_volume::plant(mutation.and_then(Mutation::in_volume));
    #[cfg(feature = "planted")]
    mutation
        .and_then(Mutation::in_metadata)
        .map_or_else(torus_metadata::unplant, torus_metadata::plant);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime on this thread");
    let context = runtime.block_on(async {
        let started = Instant::now();
        super::wall::start();
        Arc::new(Context {
            seed,
            swarm,
            mutation,
            feature_bug: OnceLock::new(),
            trace: Trace::new(move || started.elapsed(), is_verbose),
            hardware: Default::default(),
            requests: AtomicU64::new(0),
            faults_over: AtomicBool::new(false),
        })
    });
    // Prints the product's log between the events.
    let _subscriber = is_verbose.then(|| {
        println!("{:#?}", context.swarm);
        let log = tracing_subscriber::fmt().without_time().with_ansi(false);
        tracing::subscriber::set_default(log.with_max_level(tracing::Level::DEBUG).finish())
    });
    let run = AssertUnwindSafe(|| runtime.block_on(run(Arc::clone(&context))));
    let simulated_ms = panic::catch_unwind(run).unwrap_or_default();
    drop(runtime);
    context.trace.finish(seed, simulated_ms)
}

/// Runs both phases. Returns the simulated time.
async fn run(context: Arc<Context>) -> u64 {
    let context = &context;
    let cluster = match Cluster::start(context).await {
        Ok(cluster) => cluster,
        Err(error) => {
            context.trace.violation(format!("no cluster: {}", super::chain(&error)));
            return 0;
        }
    };
    let swarm = &context.swarm;
    let sectors = swarm.pages * 8;
    let mut tasks = vec![AbortOnDropHandle::new(tokio::spawn(Nemesis::new(&cluster).run()))];
    for number in 0..swarm.volumes {
        let Some(volume) = cluster.track(volume_name(number), History::new(sectors)).await else {
            continue;
        };
        tasks.push(AbortOnDropHandle::new(tokio::spawn(snapshots::use_with_snapshots(
            Arc::clone(&cluster),
            volume,
        ))));
    }
    if swarm.groups && swarm.snapshots {
        let taking = groups::take(Arc::clone(&cluster));
        tasks.push(AbortOnDropHandle::new(tokio::spawn(taking)));
    }
    if swarm.compressed {
        let switching = super::compression::switch(Arc::clone(&cluster));
        tasks.push(AbortOnDropHandle::new(tokio::spawn(switching)));
    }
    if swarm.layout.has_classes() {
        tasks.push(AbortOnDropHandle::new(tokio::spawn(classes::change(Arc::clone(&cluster)))));
    }
    if swarm.homes {
        tasks
            .push(AbortOnDropHandle::new(tokio::spawn(super::homes::change(Arc::clone(&cluster)))));
    }
    if swarm.codes {
        tasks.push(AbortOnDropHandle::new(tokio::spawn(codes::change(Arc::clone(&cluster)))));
    }
    if let Some(histories) = swarm.histories {
        tasks.push(AbortOnDropHandle::new(tokio::spawn(history::run(
            Arc::clone(&cluster),
            histories,
        ))));
    }
    let mut left = swarm.unsafe_ms;
    while left > 0 && !context.trace.has_failed() {
        let part = left.min(500);
        sleep(Duration::from_millis(part)).await;
        left -= part;
    }
    if !context.trace.has_failed() {
        context.end_faults();
        drop(tasks);
        cluster.kill_clients();
        Nemesis::heal(&cluster).await;
        if let Err(what) = converge(&cluster).await {
            context.trace.violation(what);
        }
    }
    for volume in cluster.tracked() {
        let (all, lost) = volume.history.totals();
        context.trace.count("effects", all);
        if lost > 0 {
            context.trace.sometimes("a crash lost unflushed writes");
        }
    }
    context.trace.now_ms()
}

/// The second phase: there are no faults any more, and everything must recover.
async fn converge(cluster: &Arc<Cluster>) -> Result<(), String> {
    super::homes::settle(cluster).await?;
    classes::settle(cluster).await?;
    deletions::wait_for_deletions(cluster).await?;
    history::settle(cluster).await?;
    for volume in cluster.tracked() {
        if cluster.present(&volume).await.is_none() {
            continue;
        }
        check::check_volume(cluster, &volume).await?;
        codes::check_without_code(cluster, &volume).await?;
        snapshots::check_all(cluster, &volume).await?;
        restores::restore_again(cluster, &volume).await?;
        idle::check_returns(cluster, &volume).await?;
        power::check_cuts(cluster, &volume).await?;
        compaction::abandon(cluster, &volume).await;
        check::check_space(cluster, &volume).await?;
        restores::check_branch(cluster, &volume).await?;
    }
    groups::check_groups(cluster)?;
    // No volume has an open log any more, which would keep copies from their places.
    for volume in cluster.tracked() {
        if cluster.context.swarm.pasts && cluster.present(&volume).await.is_some() {
            past::check_restores(cluster, &volume).await?;
            check::check_space(cluster, &volume).await?;
        }
    }
    lost_metadata::check_restore(cluster).await?;
    let settled = timeout(Duration::from_secs(900), check::wait_for_copies(cluster)).await;
    settled.unwrap_or_else(|_| Err("the copies do not get into place".to_owned()))
}
