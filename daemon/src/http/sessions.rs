//! The routes that begin and end a session of the console.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use tokio::time::timeout;
use torus_client::clock::now_ms;
use torus_dial::Caller;
use torus_metadata::AuditEntry;

use super::guards::logged_in;
use super::visitor::Visitor;
use crate::access::{Access, LoggedIn};

const BODY_MAX: usize = 1 << 10;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Exchanges the code of a link for a password.
pub(super) async fn log_in(
    State(access): State<Option<Arc<Access>>>,
    Extension(Visitor { address, .. }): Extension<Visitor>,
    body: Body,
) -> Response {
    let Ok(Ok(code)) = timeout(TIMEOUT, to_bytes(body, BODY_MAX)).await else {
        let text = "A login can have up to 1 KiB, which must arrive within 10 s.\n";
        return (StatusCode::PAYLOAD_TOO_LARGE, text).into_response();
    };
    if let Some(access) = access {
        if let Some(password) = access.redeem_link(&String::from_utf8_lossy(&code), address).await {
            return password.into_response();
        }
        access
            .users
            .outbox()
            .refuse(&Caller { user: None, address }, Some("use a link that is not valid"));
    }
    let text = "This link has been used, has expired, or is for another daemon. 'torusctl console' prints a new one.\n";
    (StatusCode::FORBIDDEN, text).into_response()
}

/// Ends the session of the request. A token stays valid, as programs may use it too.
pub(super) async fn log_out(
    State(access): State<Option<Arc<Access>>>,
    Extension(visitor): Extension<Visitor>,
    headers: HeaderMap,
) -> Response {
    if let Some(access) = access
        && let Some(LoggedIn { id, user, is_token: false }) =
            logged_in(&access, visitor, &headers).await
    {
        if !matches!(timeout(TIMEOUT, access.log_out(id)).await, Ok(Ok(()))) {
            let text =
                "The session stays valid until it expires, as the metadata does not answer.\n";
            return (StatusCode::SERVICE_UNAVAILABLE, text).into_response();
        }
        let caller = Caller { user: Some(user), address: visitor.address };
        access.users.outbox().add(AuditEntry::by(
            &caller,
            now_ms(),
            format!("log out of session {}", id.0),
        ));
    }
    StatusCode::NO_CONTENT.into_response()
}
