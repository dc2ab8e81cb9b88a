//! What is served over HTTP. Only the API changes anything.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use bytes::Bytes;
use torus_client::status::trends::Span;
use torus_metadata::Observer;

use super::{files, guards, sessions, sso};
use crate::access::Access;
use crate::monitor::Monitor;
use crate::oidc::Provider;
use crate::storage::StoreState;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(super) fn all(
    monitor: Arc<Monitor>,
    api: Router,
    access: Option<Arc<Access>>,
    provider: Option<Provider>,
) -> Router {
    let file = |kind: &'static str, text: &'static str| get(([(CONTENT_TYPE, kind)], text));
    let api = api
        .layer(from_fn_with_state(access.clone(), guards::of_api))
        .route("/openapi.json", get(description));
    let mut console = Router::new().route("/", file("text/html; charset=utf-8", files::PAGE));
    for (path, text) in files::ALL {
        let kind = if path.ends_with("css") { "text/css" } else { "text/javascript" };
        console = console.route(path, file(kind, text));
    }
    console
        .route("/login", post(sessions::log_in).with_state(access.clone()))
        .route("/logout", post(sessions::log_out).with_state(access.clone()))
        .merge(sso::routes(provider, access.clone()))
        .route("/page.json", get(page))
        .route("/charts/{span}/page.json", get(charts))
        .route("/volumes/{name}/page.json", get(volume_page))
        .route_layer(from_fn_with_state(access, guards::of_page))
        .route("/metrics", get(metrics))
        .route("/healthz", get(healthz))
        .route("/livez", get(livez))
        .with_state(monitor)
        .nest(torus_api::PREFIX, api)
}

async fn description() -> Response {
    static TEXT: LazyLock<Bytes> =
        LazyLock::new(|| format!("{:#}\n", torus_api::description()).into());
    json(Some(TEXT.clone()))
}

async fn charts(State(monitor): State<Arc<Monitor>>, Path(span): Path<Span>) -> Response {
    json(monitor.charts(span).await)
}

async fn page(State(monitor): State<Arc<Monitor>>) -> Response {
    json(monitor.page().await)
}

async fn volume_page(State(monitor): State<Arc<Monitor>>, Path(name): Path<String>) -> Response {
    json(monitor.volume_page(name).await)
}

fn json(figures: Option<Bytes>) -> Response {
    match figures {
        Some(json) => ([(CONTENT_TYPE, "application/json")], json).into_response(),
        None => (StatusCode::SERVICE_UNAVAILABLE, "the cluster does not answer in time\n")
            .into_response(),
    }
}

async fn metrics(State(monitor): State<Arc<Monitor>>) -> Response {
    match monitor.metrics().await {
        Ok(text) => ([(CONTENT_TYPE, OPENMETRICS)], text).into_response(),
        Err(failure) => (StatusCode::INTERNAL_SERVER_ERROR, failure.line()).into_response(),
    }
}

/// Like [`livez`], but also 503 without a majority.
async fn healthz(monitor: State<Arc<Monitor>>) -> Response {
    let own = livez(monitor.clone()).await;
    match &monitor.member {
        Some(member) if own.status().is_success() && member.has_majority() == Some(false) => {
            let text = if member.is_exhausted() {
                "the metadata disk of this daemon is full; free some space there\n"
            } else {
                "this daemon cannot reach most hosts; see 'torusctl status'\n"
            };
            (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
        }
        _ => own,
    }
}

/// 200 if the store is open or not used, otherwise 503.
async fn livez(State(monitor): State<Arc<Monitor>>) -> Response {
    let is_removed = monitor.member.as_ref().is_some_and(Observer::is_removed);
    let problem = match monitor.storage.state() {
        _ if is_removed => {
            "the cluster has removed this daemon: stop it, and keep its data directory until 'torusctl status' says \
             that the cluster is healthy\n"
                .to_owned()
        }
        StoreState::Unused | StoreState::Open(_) => {
            return (StatusCode::OK, "ok\n").into_response();
        }
        StoreState::Opening => "the store is not open yet\n".to_owned(),
        StoreState::Stalled(why) => {
            format!(
                "the store cannot be used: {why}; check the disk, the daemon resumes when it works again\n"
            )
        }
        StoreState::Failed(why) => {
            format!("the store failed: {why}\n")
        }
    };
    (StatusCode::SERVICE_UNAVAILABLE, problem).into_response()
}
