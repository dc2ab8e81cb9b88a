//! Metrics of this daemon. They need no other one.

use torus_base::WorkerStatus;
use torus_metadata::{FeatureLevel, Observer};

use super::Metrics;
use crate::storage::{Storage, StoreState};

pub(super) fn add(metrics: &mut Metrics, storage: &Storage, member: Option<&Observer>) {
    let build = [env!("CARGO_PKG_VERSION"), &FeatureLevel::OWN.to_string(), std::env::consts::ARCH]
        .map(str::to_owned);
    metrics.each(["version", "feature_level", "architecture"], [(build, ())]).add(
        "build_info",
        "Always 1",
        |()| true,
    );
    metrics
        .one(member)
        .add("metadata_leader", "Whether this daemon is the leader", |it| it.is_leader())
        .add_known("metadata_majority", "Whether it can reach a majority of the voters", |it| {
            it.has_majority()
        })
        .add("metadata_commit_duration_seconds", "Time of its commits as the leader", |it| {
            it.commits()
        })
        .add(
            "access_refusals_total",
            "Requests that it has refused for lack of valid credentials or of rights",
            |it| it.refusals(),
        );
    add_workers(metrics, storage.workers.statuses());
    add_blocks(metrics, &storage.state());

    let server = storage.server();
    metrics
        .one(server.as_ref().map(|it| *it.service().counters()))
        .add("storage_write_duration_seconds", "Time of writes to the store", |it| it.writes)
        .add("storage_sync_duration_seconds", "Time of its syncs", |it| it.syncs)
        .add("storage_errors_total", "Requests and syncs that the disk failed", |it| it.errors)
        .add("scrub_damaged_total", "Damaged copies that a scrub or a reader found", |it| {
            it.damaged
        })
        .add("scrub_repaired_total", "Those that were repaired", |it| it.repaired);
    let traffic = server
        .iter()
        .flat_map(|it| ["peer", "user"].map(|it| [it.to_owned()]).into_iter().zip(it.traffic()));
    metrics
        .each(["from"], traffic)
        .add("storage_connections", "Data connections that a peer or a user has made", |it| {
            it.connections.get()
        })
        .add("storage_queue_requests", "Their requests without a reply", |it| it.queue.get())
        .add("storage_received_bytes_total", "Size of their requests", |it| it.received_bytes.get())
        .add("storage_sent_bytes_total", "Size of the replies", |it| it.sent_bytes.get());
}

fn add_workers(metrics: &mut Metrics, workers: Vec<WorkerStatus>) {
    metrics
        .each(["worker"], workers.into_iter().map(|worker| ([worker.name.clone()], worker)))
        .add("worker_paused", "Whether an admin has paused the worker", |it| it.is_paused)
        .add("worker_failing", "Whether it keeps failing", |it| it.keeps_failing)
        .add("worker_runs_total", "Its runs that have ended", |it| it.runs)
        .add("worker_failures_total", "Its failed runs, and failed attempts within runs", |it| {
            it.failures
        })
        .add_known(
            "worker_success_age_seconds",
            "Time since a run has left nothing undone",
            |it| it.success_age_ms.map(|ms| ms / 1000),
        );
}

fn add_blocks(metrics: &mut Metrics, state: &StoreState) {
    let status = if let StoreState::Open(status) = state { Some(status) } else { None };
    metrics
        .one(Some(state))
        .add("storage_open", "Whether the store is open", |_| status.is_some())
        .add("storage_failed", "Whether the store failed and needs a restart", |it| {
            matches!(it, StoreState::Failed(_))
        });
    metrics
        .one(status)
        .add("storage_blocks", "Stored blocks; short ones that share a slot count as one", |it| {
            it.used_blocks
        })
        .add("storage_capacity_blocks", "Capacity of the store", |it| it.capacity_blocks)
        .add("storage_blocks_total", "Old name of torus_storage_capacity_blocks", |it| {
            it.capacity_blocks
        })
        .add("storage_blocks_damaged", "Corrupt blocks without an intact copy", |it| {
            it.damaged_blocks
        })
        .add("storage_direct_reads", "Whether uncached reads use io_uring and direct I/O", |it| {
            u64::from(it.reads_directly)
        })
        .add("ring_version", "Version of the ring that the peer uses", |it| it.ring)
        .add("rebalance_blocks_unchecked", "Blocks not yet checked", |it| it.unchecked_blocks)
        .add("rebalance_blocks_to_move", "Copies still to be moved", |it| it.blocks_to_move)
        .add("rebalance_sent_blocks_total", "Copies moved", |it| it.blocks_moved)
        .add("rebalance_sent_bytes_total", "Their data", |it| it.bytes_moved)
        .add("rebalance_blocks_moved", "Old name of torus_rebalance_sent_blocks_total", |it| {
            it.blocks_moved
        })
        .add("rebalance_moved_bytes", "Old name of torus_rebalance_sent_bytes_total", |it| {
            it.bytes_moved
        })
        .add("blocks_incomplete", "Blocks with fewer copies than they should have", |it| {
            it.redundancy.incomplete
        })
        .add("copies_missing_bytes", "Data of missing copies", |it| it.redundancy.missing_bytes);
    for (at, copies) in ["1", "2", "3", "4_or_more"].iter().enumerate() {
        let help = "The part of torus_cluster_blocks that this peer counts";
        metrics
            .one(status)
            .add(&format!("blocks_with_copies_{copies}"), help, |it| it.redundancy.blocks[at]);
    }
}
