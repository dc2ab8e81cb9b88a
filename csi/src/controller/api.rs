//! The few requests that the controller makes to Kubernetes ("Accessing the Kubernetes API from a Pod", and its API reference).
//!
//! The crate `kube` is not used: its types of all resources take longer to compile than the whole driver.

use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use reqwest::{Certificate, Client, Method, StatusCode};
use serde_json::Value;
use torus_client::Failure;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Api {
    client: Client,
    url: String,
}

impl Api {
    /// `None` outside of a pod.
    pub(super) fn of_pod() -> Result<Option<Self>, Failure> {
        let (Ok(host), Ok(port)) =
            (env::var("KUBERNETES_SERVICE_HOST"), env::var("KUBERNETES_SERVICE_PORT"))
        else {
            return Ok(None);
        };
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let authorities =
            Certificate::from_pem_bundle(&fs::read(Path::new(ACCOUNT).join("ca.crt"))?)?;
        let client =
            Client::builder().tls_certs_only(authorities).no_proxy().timeout(TIMEOUT).build()?;
        Ok(Some(Self { client, url: format!("https://{host}:{port}/api/v1") }))
    }

    pub(super) async fn list(&self, path: &str) -> Result<Vec<Value>, Failure> {
        let mut list = self.request(Method::GET, path, None).await?;
        Ok(serde_json::from_value(list["items"].take())?)
    }

    /// It is no error if another request has had the same effect before.
    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, Failure> {
        // kubelet replaces it before it expires.
        let token = fs::read_to_string(Path::new(ACCOUNT).join("token"))?;
        let mut request = self
            .client
            .request(method.clone(), format!("{}/{path}", self.url))
            .bearer_auth(token.trim());
        if let Some(body) = body {
            request = request.header("content-type", "application/json").body(body.to_string());
        }
        let answer = request.send().await?;
        let status = answer.status();
        let body: Value = serde_json::from_slice(&answer.bytes().await?).unwrap_or_default();
        match status.is_success()
            || status == StatusCode::CONFLICT
            || (status == StatusCode::NOT_FOUND && method == Method::DELETE)
        {
            true => Ok(body),
            false => Err(Failure::failed(format!(
                "Kubernetes answers {method} {path} with {status}: {}",
                body["message"]
            ))),
        }
    }
}
