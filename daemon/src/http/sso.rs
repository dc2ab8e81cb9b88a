//! The routes of single sign-on. They end with a link that logs in, like those of `torusctl console`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::http::header::{COOKIE, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Router};
use serde::Deserialize;
use tokio::time::timeout;
use torus_base::{Foreign, chain};
use torus_client::rate::Rate;
use torus_dial::Caller;
use uuid::Uuid;

use super::connections::source_of;
use super::visitor::Visitor;
use crate::access::Access;
use crate::limiter::Limiter;
use crate::oidc::{Attempt, CALLBACK, Cause, Provider};

const COOKIE_NAME: &str = "torus_sso=";
/// Of each address, as anybody can make the daemon call the provider.
const RATE: Rate = Rate { interval_ms: 1000, burst: 60 };
const TIMEOUT: Duration = Duration::from_secs(30);

struct SignOn {
    provider: Provider,
    access: Arc<Access>,
    steps: Limiter<IpAddr>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Callback {
    state: String,
    code: Option<String>,
    error: String,
}

pub(super) fn routes<S: Clone + Send + Sync + 'static>(
    provider: Option<Provider>,
    access: Option<Arc<Access>>,
) -> Router<S> {
    let Some((provider, access)) = provider.zip(access) else {
        return Router::new().route("/sso", get(""));
    };
    // The cookie must belong to the address to which the provider returns.
    let start = format!("{}sso/start", provider.console);
    let sign_on = Arc::new(SignOn { provider, access, steps: Limiter::new(RATE) });
    Router::new()
        .route("/sso", get(start))
        .route("/sso/start", get(begin))
        .route(&format!("/{CALLBACK}"), get(finish))
        .with_state(sign_on)
}

impl SignOn {
    /// The visitor learns only that it has failed: the error may quote the provider.
    async fn step(
        &self,
        address: IpAddr,
        step: impl Future<Output = Result<Response, Cause>>,
    ) -> Response {
        if !self.steps.admit(source_of(address)) {
            return (StatusCode::TOO_MANY_REQUESTS, "Too many logins at once. Try again.\n")
                .into_response();
        }
        timeout(TIMEOUT, step).await.unwrap_or_else(|late| Err(late.into())).unwrap_or_else(
            |error| {
                tracing::warn!(error = %Foreign::new(chain(&*error)), "single sign-on has failed");
                let text = "Single sign-on has failed; the log of the daemon says why. \
                        'torusctl console' prints a link that works without it.\n";
                (StatusCode::BAD_GATEWAY, text).into_response()
            },
        )
    }

    fn cookie(&self, value: &str, seconds: u32) -> String {
        let secure = if self.provider.console.scheme() == "https" { "; Secure" } else { "" };
        format!("{COOKIE_NAME}{value}; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}")
    }
}

async fn begin(
    State(this): State<Arc<SignOn>>,
    Extension(Visitor { address, .. }): Extension<Visitor>,
) -> Response {
    let attempt = Attempt(Uuid::new_v4());
    this.step(address, async {
        let url = this.provider.begin(attempt).await?;
        Ok(([(SET_COOKIE, this.cookie(&attempt.0.to_string(), 600))], Redirect::to(url.as_str()))
            .into_response())
    })
    .await
}

async fn finish(
    State(this): State<Arc<SignOn>>,
    Extension(Visitor { address, .. }): Extension<Visitor>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Response {
    let Callback { state, code, error } =
        serde_urlencoded::from_str(&query.unwrap_or_default()).unwrap_or_default();
    let refuse = |text: String| {
        this.access
            .users
            .outbox()
            .refuse(&Caller { user: None, address }, Some("log in by single sign-on"));
        (StatusCode::FORBIDDEN, text).into_response()
    };
    let cookies = headers
        .get_all(COOKIE)
        .iter()
        .filter_map(|it| it.to_str().ok())
        .flat_map(|it| it.split(';'));
    let mut attempts =
        cookies.filter_map(|it| it.trim().strip_prefix(COOKIE_NAME)?.parse().ok()).map(Attempt);
    let Some(attempt) = attempts.find(|attempt| attempt.state() == state) else {
        return refuse(
            "This login was begun in another browser, or more than ten minutes ago. Begin again.\n"
                .to_owned(),
        );
    };
    let Some(code) = code else {
        return refuse(format!("The provider has refused the login: {}\n", Foreign::new(error)));
    };
    this.step(address, async {
        let Some(user) = this.provider.finish(attempt, code).await? else {
            return Ok(refuse(
                "None of your groups has a role in this cluster. Ask an admin.\n".to_owned(),
            ));
        };
        let link = format!(
            "{}#login/{}",
            this.provider.console,
            this.access.admit_vouched(user, address).await?
        );
        Ok(([(SET_COOKIE, this.cookie("", 0))], Redirect::to(&link)).into_response())
    })
    .await
}
