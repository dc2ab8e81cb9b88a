//! Metrics and health checks over HTTP.

use std::future::ready;
use std::sync::Arc;

use super::storage::{Storage, StoreState};
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use torus_distributor::Redundancy;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Serves `/metrics` and `/healthz` until `stop`. `removal`: whether the cluster has removed this daemon.
pub(super) async fn serve(
    listener: TcpListener,
    storage: Arc<Storage>,
    removal: watch::Receiver<bool>,
    stop: CancellationToken,
) {
    let health = move |storage: State<Arc<Storage>>| ready(health(&storage, *removal.borrow()));
    let routes = Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(health))
        .with_state(storage);
    let served = axum::serve(listener, routes).with_graceful_shutdown(stop.cancelled_owned());
    if let Err(error) = served.await {
        tracing::error!(%error, "the HTTP server failed");
    }
}

/// 200 if the store is open or not used, otherwise 503.
fn health(storage: &Storage, is_removed: bool) -> Response {
    let problem = match storage.state() {
        _ if is_removed => {
            "the cluster has removed this daemon: stop it, and delete its data directory\n"
                .to_owned()
        }
        StoreState::Unused | StoreState::Open(_) => {
            return (StatusCode::OK, "ok\n").into_response();
        }
        StoreState::Opening => "the store is not open yet\n".to_owned(),
        StoreState::Stalled(why) => {
            format!(
                "the store cannot be used: {why}; check the disk, the daemon goes on when it works\n"
            )
        }
        StoreState::Failed(why) => {
            format!("the store failed: {why}; check the disk, then restart the daemon\n")
        }
    };
    (StatusCode::SERVICE_UNAVAILABLE, problem).into_response()
}

async fn metrics(State(storage): State<Arc<Storage>>) -> Response {
    let mut text = String::new();
    match encode(&mut text, &registry(&storage.state())) {
        Ok(()) => ([(CONTENT_TYPE, OPENMETRICS)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

fn registry(state: &StoreState) -> Registry {
    let mut registry = Registry::with_prefix("torus");
    let mut gauge = |name: &str, help: &str, unit: Option<Unit>, value: u64| {
        let gauge = Gauge::<i64>::default();
        gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        match unit {
            Some(unit) => registry.register_with_unit(name, help, unit, gauge),
            None => registry.register(name, help, gauge),
        }
    };
    let (is_open, has_failed) =
        (matches!(state, StoreState::Open(_)), matches!(state, StoreState::Failed(_)));
    gauge("storage_open", "Whether the store is open", None, is_open.into());
    let failed = "Whether the store failed and needs a restart";
    gauge("storage_failed", failed, None, has_failed.into());
    let StoreState::Open(status) = state else { return registry };
    gauge("storage_blocks", "Stored blocks", None, status.used_blocks);
    gauge("storage_blocks_total", "Capacity of the store in blocks", None, status.capacity_blocks);
    gauge("ring_version", "Version of the ring that the peer uses", None, status.ring);
    gauge("rebalance_blocks_unchecked", "Blocks not yet checked", None, status.unchecked_blocks);
    gauge("rebalance_blocks_to_move", "Copies still to be moved", None, status.blocks_to_move);
    gauge("rebalance_blocks_moved", "Copies moved since startup", None, status.blocks_moved);
    gauge("rebalance_moved", "Data sent since startup", Some(Unit::Bytes), status.bytes_moved);
    let Redundancy { blocks, incomplete, missing_bytes } = status.redundancy;
    for (copies, blocks) in ["1", "2", "3", "4_or_more"].iter().zip(blocks) {
        let help = "Blocks with this many copies, of those that this peer counts";
        gauge(&format!("blocks_with_copies_{copies}"), help, None, blocks);
    }
    gauge("blocks_incomplete", "Blocks with fewer copies than they should have", None, incomplete);
    gauge("copies_missing", "Data of missing copies", Some(Unit::Bytes), missing_bytes);
    let damaged = "Corrupt blocks without an intact copy";
    gauge("storage_blocks_damaged", damaged, None, status.damaged_blocks);
    registry
}
