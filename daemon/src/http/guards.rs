//! Who may use the console and the API.
//!
//! A login counts only in the header `Authorization`, and no response allows another origin. So another site cannot make a
//! browser send one (the Fetch standard, "CORS protocol").

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use torus_api::refusal;
use torus_client::Code;
use torus_dial::Caller;
use torus_metadata::Privilege;

use super::visitor::{Path, Visitor};
use crate::access::{Access, LoggedIn};

const NEEDS_TLS: &str = "Other hosts need TLS and a login for this page: start torusd with --http-tls DIR, open \
    https:// in place of http://, and run 'torusctl console' for a link that logs you in.\n";
const NO_LOGINS: &str = "An insecure cluster has no logins, so only its own hosts see this page: use a tunnel, \
    like 'ssh -L 4080:127.0.0.1:4080 HOST'.\n";
const BEARER: [(HeaderName, &str); 1] = [(WWW_AUTHENTICATE, "Bearer")];

pub(super) async fn of_page(
    State(access): State<Option<Arc<Access>>>,
    Extension(visitor): Extension<Visitor>,
    request: Request,
    next: Next,
) -> Response {
    match access {
        _ if visitor.path == Path::Local => {}
        None => return (StatusCode::FORBIDDEN, NO_LOGINS).into_response(),
        Some(_) if visitor.path == Path::Exposed => {
            return (StatusCode::FORBIDDEN, NEEDS_TLS).into_response();
        }
        Some(access) if request.uri().path().ends_with(".json") => {
            let login = logged_in(&access, visitor, request.headers()).await;
            if !login.is_some_and(|it| Privilege::Viewer.is_held_by(&it.user.1)) {
                let text = "Log in with a password, or with what 'torusctl login' prints.\n";
                return (StatusCode::UNAUTHORIZED, BEARER, text).into_response();
            }
        }
        Some(_) => {}
    }
    let policy = "default-src 'self'; img-src data:; frame-ancestors 'none'";
    ([(CONTENT_SECURITY_POLICY, policy), (CACHE_CONTROL, "no-store")], next.run(request).await)
        .into_response()
}

pub(super) async fn of_api(
    State(access): State<Option<Arc<Access>>>,
    Extension(visitor): Extension<Visitor>,
    mut request: Request,
    next: Next,
) -> Response {
    let forbidden = |why| refusal(StatusCode::FORBIDDEN, Code::Forbidden, why);
    let user = match access {
        None if visitor.path == Path::Local && request.method().is_safe() => None,
        None => {
            return forbidden(
                "an insecure cluster has no credentials, so its API only reads, and only on its \
                 own hosts",
            );
        }
        Some(_) if visitor.path == Path::Exposed => {
            return forbidden(
                "other hosts need TLS: start torusd with --http-tls DIR, and use https://",
            );
        }
        Some(access) => {
            let why = "the token is missing, revoked, wrong or expired: send what 'torusctl login' prints \
                       as 'Authorization: Bearer TOKEN'";
            let Some(login) = logged_in(&access, visitor, request.headers()).await else {
                return (BEARER, refusal(StatusCode::UNAUTHORIZED, Code::Forbidden, why))
                    .into_response();
            };
            Some(login.user)
        }
    };
    request.extensions_mut().insert(Caller { user, address: visitor.address });
    next.run(request).await
}

/// Notes a secret that is wrong as a refusal.
pub(super) async fn logged_in(
    access: &Access,
    visitor: Visitor,
    headers: &HeaderMap,
) -> Option<LoggedIn> {
    let secret = headers.get(AUTHORIZATION)?.to_str().ok()?.rsplit(' ').next()?;
    let login = access.check_login(secret).await;
    if login.is_none() {
        let stranger = Caller { user: None, address: visitor.address };
        access.users.outbox().refuse(&stranger, Some("use a token that is not valid"));
    }
    login
}
