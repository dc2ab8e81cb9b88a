//! Notes the other hosts of the cluster on the system's disk. If the disks of this host die, `torusctl disk` still finds the cluster.

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, future, io};

use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::task::spawn_blocking;
use torus_base::{Run, Worker, WorkerError, chain};
use torus_client::address::Address;
use torus_client::local_daemons::OTHER_HOSTS;
use torus_host::files;
use torus_metadata::{Peer, View};

/// Any one of them is enough, and commands ask all.
const HOSTS_MAX: usize = 5;

pub(crate) struct OtherHosts {
    /// The content of the file after each change of a peer.
    texts: BoxStream<'static, String>,
    text: Option<String>,
}

impl OtherHosts {
    /// `None` unless this is a service of the package, with `CacheDirectory=` (systemd.exec(5)).
    pub(crate) fn new(own: &Address, view: &View) -> Option<Self> {
        let (file, own) = (Path::new(OTHER_HOSTS), own.host().to_owned());
        env::var_os("CACHE_DIRECTORY").filter(|dir| Some(dir.as_ref()) == file.parent())?;
        let texts = view.peers().map(move |peers| listed(&own, peers.values())).boxed();
        Some(Self { texts, text: None })
    }
}

impl Worker for OtherHosts {
    fn name(&self) -> &'static str {
        "other-hosts"
    }

    async fn wait(&mut self) {
        while let Some(text) = self.texts.next().await {
            if self.text.replace(text.clone()) != Some(text) {
                return;
            }
        }
        future::pending().await
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        let Some(text) = self.text.clone() else { return Ok(()) };
        // All daemons of the host write this file.
        let written = spawn_blocking(|| files::write(Path::new(OTHER_HOSTS), text)).await;
        written.map_err(io::Error::from).flatten().map_err(|error| {
            WorkerError::Postponed(format!("cannot write {OTHER_HOSTS}: {}", chain(&error)))
        })
    }
}

/// A line with one address for each host.
fn listed<'a>(own: &str, peers: impl Iterator<Item = &'a Peer>) -> String {
    let others = peers.filter(|peer| peer.host() != own);
    let hosts = BTreeMap::from_iter(others.map(|peer| (peer.host(), &peer.address)));
    hosts.values().take(HOSTS_MAX).map(|address| format!("{address}\n")).collect()
}

#[cfg(test)]
mod tests {
    use torus_client::fixtures::peer;

    use super::*;

    #[test]
    fn each_other_host_is_listed_once() {
        let peers = ["a:1", "b:1", "c:1", "c:2"].map(|it| Peer { address: it.into(), ..peer(1) });
        assert_eq!(listed("b", peers.iter()), "a:1\nc:2\n");
    }
}
