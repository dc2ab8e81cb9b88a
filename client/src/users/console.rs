//! Gets a link that logs in to the console.

use std::slice;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use torus_metadata::FeatureLevel;

use crate::cluster::Cluster;
use crate::credentials::request::Request;
use crate::{Code, Failure};

/// How long a link waits for its use.
pub const VALID_MS: u64 = 10 * 60_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Link {
    pub url: String,
    /// Set if only the host of the daemon can open it.
    pub tunnel: Option<Tunnel>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Tunnel {
    pub host: String,
    pub port: u16,
    /// Whether the caller is on that host.
    pub is_local: bool,
}

impl Tunnel {
    /// The command that opens it, on the host of the browser.
    pub fn command(&self) -> String {
        format!("ssh -L {0}:127.0.0.1:{0} {1}", self.port, self.host)
    }
}

/// Prefers a daemon whose console this host can open.
pub async fn link(cluster: &Cluster) -> Result<Link, Failure> {
    let older = |it: Failure| match it.code() {
        Code::UpgradeNeeded => it.with_hint("until then, paste what 'torusctl login' prints"),
        _ => it,
    };
    cluster.stale().require(FeatureLevel::CONSOLE).await.map_err(older)?;
    let ask = async |address| -> Result<Link, Failure> {
        let answer = cluster.at(slice::from_ref(address)).obtain(&Request::Console).await?;
        Ok(serde_json::from_str(&answer)?)
    };
    let mut answers: FuturesUnordered<_> = cluster.addresses.iter().map(ask).collect();
    let mut best = Err(Failure::new(Code::Unavailable, "no daemon answers"));
    while let Some(answer) = answers.next().await {
        best = match (answer, best) {
            (Ok(link), _) if link.tunnel.as_ref().is_none_or(|it| it.is_local) => return Ok(link),
            (_, Ok(link)) | (Ok(link), _) => Ok(link),
            // What a daemon has said is worth more than the silence of another.
            (Err(new), Err(old)) if old.code() == Code::Unavailable => Err(new),
            (_, old) => old,
        };
    }
    best.map_err(|it| match it.code() {
        Code::WrongState => {
            it.with_hint("to look, open http://127.0.0.1:4080/ on one of its hosts")
        }
        _ => it,
    })
}
