//! The routes that begin and end a session of the console.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::http::header::RETRY_AFTER;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use tokio::time::timeout;
use torus_client::clock::now_ms;
use torus_dial::Caller;
use torus_metadata::AuditEntry;

use super::connections::source_of;
use super::guards::logged_in;
use super::visitor::Visitor;
use crate::access::{Access, LoggedIn, Rejection};

const BODY_MAX: usize = 1 << 10;
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct Form {
    name: String,
    password: String,
}

/// Exchanges the code of a link, or a name and a password in JSON, for the secret of a session.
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
        if let Ok(Form { name, password }) = serde_json::from_slice(&code) {
            return match access
                .log_in_by_password(&name, password, address, source_of(address))
                .await
            {
                Ok(secret) => secret.into_response(),
                Err(Rejection::Wrong) => {
                    (StatusCode::UNAUTHORIZED, "The name or the password is wrong.\n")
                        .into_response()
                }
                Err(Rejection::TooManyAttempts) => {
                    let text = "Too many wrong passwords. Wait a minute, or run 'torusctl console' for a link.\n";
                    (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, "60")], text).into_response()
                }
            };
        }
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
