//! The status and the JSON of a response.

use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use torus_client::records::to_json;
use torus_client::{Code, Failure};

#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Reply {
    #[n(0)]
    pub(crate) status: u16,
    #[n(1)]
    pub(crate) json: String,
}

/// Why a request has failed.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Error {
    /// As in `torusctl --json`, like `not-found`.
    code: String,
    /// One line for people, which includes the hint.
    error: String,
    /// What to do.
    hint: Option<String>,
}

impl Reply {
    pub(crate) fn new(status: StatusCode, body: impl Serialize) -> Self {
        Self { status: status.as_u16(), json: to_json(body).to_string() }
    }
}

impl From<Failure> for Reply {
    fn from(failure: Failure) -> Self {
        let error = Error {
            code: failure.code().to_string(),
            error: failure.line(),
            hint: failure.hint().map(str::to_owned),
        };
        Self { status: failure.code().http(), json: to_json(error).to_string() }
    }
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        let headers = [
            (CONTENT_TYPE, "application/json"),
            (CACHE_CONTROL, "no-store"),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        ];
        (
            StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR),
            headers,
            self.json + "\n",
        )
            .into_response()
    }
}

/// The response to a request that reaches no operation.
pub fn refusal(status: StatusCode, code: Code, why: &str) -> Response {
    Reply { status: status.as_u16(), ..Failure::new(code, why).into() }.into_response()
}
