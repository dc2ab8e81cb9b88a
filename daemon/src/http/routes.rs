//! What is served over HTTP, and to whom. No route changes anything.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, WWW_AUTHENTICATE,
};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use torus_client::address::Address;
use torus_client::clock::now_ms;
use torus_metadata::Observer;

use crate::access::Access;
use crate::login::credentials_of;
use crate::monitor::Monitor;
use crate::storage::StoreState;

const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const DATA: &str = "/page.json";
const NEEDS_TLS: &str = "Other hosts need TLS and a login for this page: start torusd with --http-tls DIR, open \
    https:// in place of http://, and paste what 'torusctl login' prints.\n";
const NO_LOGINS: &str = "An insecure cluster has no logins, so only its own hosts see this page: use a tunnel, \
    like 'ssh -L 4080:127.0.0.1:4080 HOST'.\n";

/// The other end of a connection.
#[derive(Clone, Copy)]
pub(super) struct Visitor {
    pub(super) is_local: bool,
    pub(super) has_tls: bool,
}

pub(super) fn all(monitor: Arc<Monitor>, access: Option<Arc<Access>>) -> Router {
    let file = |kind: &'static str, text: &'static str| get(([(CONTENT_TYPE, kind)], text));
    Router::new()
        .route("/", file("text/html; charset=utf-8", include_str!("page.html")))
        .route("/page.css", file("text/css", include_str!("page.css")))
        .route("/page.js", file("text/javascript", include_str!("page.js")))
        .route(DATA, get(page))
        .route_layer(from_fn_with_state(access, guard))
        .route("/metrics", get(metrics))
        .route("/healthz", get(healthz))
        .route("/livez", get(livez))
        .with_state(monitor)
}

async fn guard(
    State(access): State<Option<Arc<Access>>>,
    Extension(visitor): Extension<Visitor>,
    request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let header = |name| headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
    // Another site can point its own name at 127.0.0.1, but a browser then sends that name (DNS rebinding).
    let is_local =
        visitor.is_local && header(HOST).parse().is_ok_and(|host: Address| host.is_loopback());
    let is_logged_in = |access: &Access| {
        let password = header(AUTHORIZATION).trim_start_matches("Bearer ");
        let id =
            access.authorities.all().iter().find_map(|it| credentials_of(it, password, now_ms()));
        id.is_some_and(|id| access.users.are_valid(id))
    };
    match access {
        _ if is_local => {}
        None => return (StatusCode::FORBIDDEN, NO_LOGINS).into_response(),
        Some(_) if !visitor.has_tls => return (StatusCode::FORBIDDEN, NEEDS_TLS).into_response(),
        Some(access) if request.uri().path() == DATA && !is_logged_in(&access) => {
            let text = "Log in with the password that 'torusctl login' prints.\n";
            return (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, "Bearer")], text)
                .into_response();
        }
        Some(_) => {}
    }
    let policy = "default-src 'self'; img-src data:; frame-ancestors 'none'";
    ([(CONTENT_SECURITY_POLICY, policy), (CACHE_CONTROL, "no-store")], next.run(request).await)
        .into_response()
}

async fn page(State(monitor): State<Arc<Monitor>>) -> Response {
    match monitor.page().await {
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
    let is_cut_off = monitor.member.as_ref().and_then(Observer::has_majority) == Some(false);
    match livez(monitor).await {
        own if own.status().is_success() && is_cut_off => {
            let text = "this daemon cannot reach a majority of the voters; see 'torusctl status'\n";
            (StatusCode::SERVICE_UNAVAILABLE, text).into_response()
        }
        own => own,
    }
}

/// 200 if the store is open or not used, otherwise 503.
async fn livez(State(monitor): State<Arc<Monitor>>) -> Response {
    let is_removed = monitor.member.as_ref().is_some_and(Observer::is_removed);
    let problem = match monitor.storage.state() {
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
                "the store cannot be used: {why}; check the disk, the daemon resumes when it works again\n"
            )
        }
        StoreState::Failed(why) => {
            format!("the store failed: {why}; check the disk, then restart the daemon\n")
        }
    };
    (StatusCode::SERVICE_UNAVAILABLE, problem).into_response()
}
