//! The HTTP requests of webhooks and heartbeats. Addresses and headers are secrets, so no error quotes them.

use futures::{StreamExt, TryStreamExt, stream};
use minicbor::{Decode, Encode};
use reqwest::header::{
    CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, TRANSFER_ENCODING,
};
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Url};

use super::format::{Format, Post};
use super::message::Message;
use crate::Failure;

const IN_FLIGHT: usize = 8;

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
        let mut requests = Vec::new();
        for Post { query, content_type, body } in
            self.format.posts(message, self.routing_key.as_deref())
        {
            let mut url = Url::parse(url)?;
            for (name, value) in query {
                url.query_pairs_mut().append_pair(name, &value);
            }
            let request = client.post(url).header(CONTENT_TYPE, content_type);
            requests.push(send(request.headers(headers.clone()).body(body)));
        }
        stream::iter(requests).buffered(IN_FLIGHT).try_collect().await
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
    Ok(Client::builder().user_agent("torus").redirect(Policy::none()).build()?)
}

async fn send(request: RequestBuilder) -> Result<(), Failure> {
    let status = request.send().await.map_err(reqwest::Error::without_url)?.status();
    if status.is_success() {
        Ok(())
    } else {
        Err(Failure::failed(format!("the server answers {status}")))
    }
}
