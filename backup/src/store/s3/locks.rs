//! Object Lock (Amazon S3 API Reference, PutObjectRetention and GetObjectRetention).

use http::{Method, StatusCode};
use jiff::Timestamp;
use serde::Deserialize;

use super::api::{Api, Refused, parse};
use crate::error::Cause;

const QUERY: &[(&str, &str)] = &[("retention", "")];

#[derive(Deserialize)]
struct Retention {
    #[serde(rename = "RetainUntilDate")]
    until: String,
    #[serde(rename = "Mode")]
    mode: String,
}

impl Api {
    /// In compliance mode, so that no key can lift it. Returns whether the object exists.
    pub(super) async fn lock(&self, name: &str, until_ms: u64) -> Result<bool, Cause> {
        let until = Timestamp::from_second(until_ms.div_ceil(1000).try_into()?)?;
        let body = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
             <Mode>COMPLIANCE</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>"
        );
        let Err(error) = self.request(Method::PUT, Some(name), QUERY, &body).await else {
            return Ok(true);
        };
        match error.downcast_ref().map(|it: &Refused| it.status) {
            // Servers refuse to shorten a lock, for example one that the bucket gives to each new object.
            Some(StatusCode::BAD_REQUEST | StatusCode::FORBIDDEN) => match self
                .retention(name)
                .await
            {
                Ok(found) if found.mode == "GOVERNANCE" => Err(format!(
                    "{error}; the bucket locks in governance mode, so change its default \
                     retention to compliance mode"
                )
                .into()),
                Ok(found) if found.until.parse().is_ok_and(|it: Timestamp| it >= until) => Ok(true),
                _ => Err(error),
            },
            // The second is the answer for a delete marker. The first may also mean that the bucket has no locks.
            Some(StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED)
                if self.is_missing(name).await =>
            {
                Ok(false)
            }
            _ => Err(error),
        }
    }

    async fn retention(&self, name: &str) -> Result<Retention, Cause> {
        parse(&self.request(Method::GET, Some(name), QUERY, "").await?)
    }

    async fn is_missing(&self, name: &str) -> bool {
        let found = self.request(Method::HEAD, Some(name), &[], "").await;
        found.is_err_and(|error| {
            error.downcast_ref().is_some_and(|it: &Refused| it.status == StatusCode::NOT_FOUND)
        })
    }
}
