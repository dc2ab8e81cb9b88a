//! The few requests that the controller makes to Kubernetes ("Accessing the Kubernetes API from a Pod", and its API reference).
//!
//! The crate `kube` is not used: its types of all resources take longer to compile than the whole driver.

use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use reqwest::{Certificate, Client, Method, StatusCode};
use serde_json::{Value, json};
use torus_client::Failure;
use torus_client::clock::{now_ms, utc};

use crate::names;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Api {
    client: Client,
    url: String,
}

/// What `kubectl describe` shows for a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) is_warning: bool,
    pub(super) reason: String,
    pub(super) message: String,
}

pub(super) fn text<'a>(object: &'a Value, path: &str) -> &'a str {
    object.pointer(path).and_then(Value::as_str).unwrap_or("")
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

    /// Adds an event to a claim, once for each key.
    pub(super) async fn add_event(
        &self,
        claim: &Value,
        key: &str,
        event: &Event,
    ) -> Result<(), Failure> {
        let (name, now) = (names::digest(&format!("{} {key}", claim["uid"])), utc(now_ms()));
        let event = json!({
            "metadata": {"name": format!("torus.{name}")},
            "involvedObject": {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "namespace": claim["namespace"],
                "name": claim["name"],
                "uid": claim["uid"],
            },
            "type": if event.is_warning { "Warning" } else { "Normal" },
            "reason": event.reason,
            "message": event.message,
            "source": {"component": "torus-csi"},
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        });
        let path = format!("namespaces/{}/events", text(claim, "/namespace"));
        self.request(Method::POST, &path, Some(event)).await.map(drop)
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
