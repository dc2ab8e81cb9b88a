//! The HTTP requests of webhooks and heartbeats. Addresses and headers are secrets, so no error quotes them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use minicbor::{Decode, Encode};
use reqwest::header::{
    CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER,
    TRANSFER_ENCODING,
};
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, StatusCode, Url};

use super::format::{Format, Post};
use super::message::Message;
use crate::Failure;
use crate::clock::now_ms;

/// Less than the time for a message, so that a host that is down is not taken for one that fails to confirm.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a status of 429 that names none.
const THROTTLED: Duration = Duration::from_secs(30);

/// An answer that is no success.
#[derive(Debug, thiserror::Error)]
#[error("the server answers {status}")]
pub(super) struct Rejected {
    status: StatusCode,
    pub(super) pause: Option<Duration>,
}

/// What the service behind a webhook expects.
#[derive(Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct Service {
    #[n(0)]
    pub(super) format: Format,
    /// Each is `Name: value`.
    #[n(1)]
    pub(super) headers: Vec<String>,
    #[n(2)]
    pub(super) routing_key: Option<String>,
}

impl Service {
    pub(super) async fn post(&self, url: &str, message: &Message) -> Result<(), Failure> {
        let client = client()?;
        let headers = self.header_map()?;
        for Post { query, content_type, body } in
            self.format.posts(message, self.routing_key.as_deref())
        {
            let mut url = Url::parse(url)?;
            for (name, value) in query {
                url.query_pairs_mut().append_pair(name, &value);
            }
            let request = client.post(url).header(CONTENT_TYPE, content_type);
            send(request.headers(headers.clone()).body(body)).await?;
        }
        Ok(())
    }

    pub(super) fn header_map(&self) -> Result<HeaderMap, Failure> {
        let parse = |(line, number): (&String, usize)| match header(line) {
            Some((name, _)) if name == CONTENT_LENGTH || name == TRANSFER_ENCODING => {
                Err(Failure::usage(format!("the header {name} cannot be set")))
            }
            Some(header) => Ok(header),
            None => Err(Failure::usage(format!("header {number} is not valid"))
                .with_hint("write it in one line, like 'Authorization: Bearer TOKEN'")),
        };
        self.headers.iter().zip(1..).map(parse).collect()
    }
}

fn header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;
    let mut value: HeaderValue = value.trim().parse().ok()?;
    value.set_sensitive(true);
    Some((name.trim().parse().ok()?, value))
}

pub(super) async fn get(url: &str) -> Result<(), Failure> {
    send(client()?.get(url)).await
}

/// The part of an address that is no secret.
pub(super) fn origin(url: &str) -> String {
    Url::parse(url).map(|url| url.origin().ascii_serialization()).unwrap_or_default()
}

fn client() -> Result<Client, Failure> {
    // After most redirections, the request would go on without its body.
    let builder = Client::builder().user_agent("torus").redirect(Policy::none());
    Ok(builder.connect_timeout(CONNECT_TIMEOUT).build()?)
}

async fn send(request: RequestBuilder) -> Result<(), Failure> {
    let response = request.send().await.map_err(reqwest::Error::without_url)?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let asked = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    let pause =
        asked.and_then(|text| retry_after(text, UNIX_EPOCH + Duration::from_millis(now_ms())));
    let pause = pause.filter(|pause| !pause.is_zero());
    let pause = pause.or((status == StatusCode::TOO_MANY_REQUESTS).then_some(THROTTLED));
    Err(Rejected { status, pause }.into())
}

/// Seconds or a date (RFC 9110, section 10.2.3). Discord's seconds may have a fraction.
fn retry_after(text: &str, now: SystemTime) -> Option<Duration> {
    match text.trim().parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(now).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_a_number_or_a_date() {
        let pause = |text| retry_after(text, UNIX_EPOCH).map(|it| it.as_millis());
        let texts = ["120", "0.5", "Thu, 01 Jan 1970 00:01:00 GMT", "-1", "inf", "soon"];
        assert_eq!(texts.map(pause), [Some(120_000), Some(500), Some(60_000), None, None, None]);
    }
}
