//! The status and the JSON of a response.

use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use minicbor::{Decode, Encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use torus_client::records::to_json;
use torus_client::{Code, Failure};
use torus_metadata::Refusal;
use uuid::Uuid;

#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Reply {
    #[n(0)]
    pub(crate) status: u16,
    #[n(1)]
    pub(crate) json: String,
    /// Of the one thing that it shows.
    #[cbor(skip)]
    pub(crate) version: Option<Uuid>,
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
    /// The field of the body whose value is refused, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<String>,
    /// The line with the commands and options of `torusctl`, where `error` names requests and fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    torusctl_error: Option<String>,
}

impl Reply {
    pub(crate) fn new(status: StatusCode, body: impl Serialize) -> Self {
        Self { status: status.as_u16(), json: to_json(body).to_string(), version: None }
    }

    /// Changes the texts of its error, if it is one.
    pub(crate) fn with_error(self, reword: impl Fn(&str) -> String) -> Self {
        let error = (self.status >= 400).then(|| serde_json::from_str(&self.json).ok());
        let Some(Error { code, error: line, hint, field, .. }) = error.flatten() else {
            return self;
        };
        let (error, hint) = (reword(&line), hint.as_deref().map(&reword));
        let torusctl_error = (line != error).then_some(line);
        let error = Error { code, error, hint, field, torusctl_error };
        Self { json: to_json(error).to_string(), ..self }
    }

    /// What the metadata may keep.
    pub(crate) fn without_secret(&self) -> Self {
        let mut json: Value = serde_json::from_str(&self.json).unwrap_or_default();
        json.get_mut("secret").map(Value::take);
        Self { json: json.to_string(), ..self.clone() }
    }
}

/// The `ETag` of a version.
pub(crate) fn tag(version: Uuid) -> String {
    format!("\"{}\"", version.simple())
}

impl From<Failure> for Reply {
    fn from(failure: Failure) -> Self {
        let error = Error {
            code: failure.code().to_string(),
            error: failure.line(),
            hint: failure.hint().map(str::to_owned),
            field: field_of(&failure).map(str::to_owned),
            torusctl_error: None,
        };
        Self { status: failure.code().http(), json: to_json(error).to_string(), version: None }
    }
}

fn field_of(failure: &Failure) -> Option<&'static str> {
    match failure.cause() {
        Some(Refusal::CodeTooWide { .. }) => Some("cold_code"),
        Some(Refusal::HomeLacksDisk { .. } | &Refusal::HOME_UNUSABLE) => Some("home"),
        Some(&Refusal::LABEL | &Refusal::LABEL_LIMIT) => Some("labels"),
        Some(&Refusal::BURST) => Some("burst_ms"),
        Some(&Refusal::COLD_AFTER) => Some("cold_after_ms"),
        Some(&Refusal::HISTORY_PERIOD | &Refusal::HISTORY_OFF) => Some("history_ms"),
        Some(&Refusal::HISTORY_MIN) => Some("history_min_ms"),
        _ => failure.field(),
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
            self.version.map(|version| [(ETAG, tag(version))]),
            self.json + "\n",
        )
            .into_response()
    }
}

/// The response to a request that reaches no operation.
pub fn refusal(status: StatusCode, code: Code, why: &str) -> Response {
    Reply { status: status.as_u16(), ..Failure::new(code, why).into() }.into_response()
}
