//! Replaces the body of each error of an S3 server by a harmless line, before anything can quote it. Amazon's has the
//! access key, and the signed headers with the session token (Amazon S3 API Reference, "Error responses").

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::StreamExt;
use object_store::ClientOptions;
use object_store::aws::AwsCredential;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use serde::Deserialize;
use torus_base::Foreign;

/// Bytes of an error that are read.
const BODY_MAX: usize = 64 << 10;

/// Makes the clients of one store.
#[derive(Clone)]
pub(super) struct Connector(pub(super) Arc<AwsCredential>);

#[derive(Debug)]
struct Client(HttpClient, Connector);

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorBody {
    code: Option<String>,
    message: Option<String>,
}

impl Connector {
    fn line(&self, body: &[u8]) -> String {
        let text = match quick_xml::de::from_reader(body) {
            Ok(ErrorBody { code: Some(code), message: Some(message) }) => {
                format!("{message} ({code})")
            }
            Ok(ErrorBody { code: Some(only), .. } | ErrorBody { message: Some(only), .. }) => only,
            _ => String::from_utf8_lossy(body).into_owned(),
        };
        let AwsCredential { key_id, secret_key, token } = &*self.0;
        let secrets = token.iter().chain([secret_key, key_id]).map(String::as_str);
        Foreign::new(text).without(secrets).to_string()
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Client(ReqwestConnector::default().connect(options)?, self.clone())))
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.0.execute(request).await?;
        if response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let (mut chunks, mut body) = (body.bytes_stream(), Vec::new());
        while body.len() < BODY_MAX
            && let Some(chunk) = chunks.next().await
        {
            body.extend_from_slice(&chunk?);
        }
        Ok(HttpResponse::from_parts(head, self.1.line(&body).into()))
    }
}

/// Without the keys.
impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_its_reason_and_loses_the_keys() {
        let [key_id, secret_key, token] = ["KEY7", "SECRET7", "TOKEN7"].map(str::to_owned);
        let connector =
            Connector(Arc::new(AwsCredential { key_id, secret_key, token: Some(token) }));
        let line = |body: &str| connector.line(body.as_bytes());
        assert_eq!(
            line("<Error><Code>Bad</Code><AWSAccessKeyId>KEY7</AWSAccessKeyId></Error>"),
            "Bad"
        );
        assert_eq!(
            line("<Error><Code>Bad</Code><Message>not KEY7</Message></Error>"),
            "not *** (Bad)"
        );
        assert_eq!(line("token: TOKEN7\nrun 'torusctl x'"), "token: *** run ‘torusctl x'");
    }
}
