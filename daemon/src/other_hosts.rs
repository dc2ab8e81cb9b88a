//! Notes the other hosts of the cluster on the system's disk. If the disks of this host die, `torusctl disk` still finds the cluster.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{env, future};

use futures::StreamExt;
use futures::stream::BoxStream;
use tempfile::NamedTempFile;
use tokio::task::spawn_blocking;
use torus_base::{Run, Worker, WorkerError, chain};
use torus_client::address::Address;
use torus_client::local_daemons::OTHER_HOSTS;
use torus_metadata::{Peer, View};

/// Any one of them is enough, and commands ask all.
const HOSTS_MAX: usize = 5;

pub(crate) struct OtherHosts {
    file: PathBuf,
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
        Some(Self { file: file.to_owned(), texts, text: None })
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
        let (file, Some(text)) = (self.file.clone(), self.text.clone()) else { return Ok(()) };
        let written = spawn_blocking(move || write(&file, &text)).await.map_err(io::Error::from);
        written.flatten().map_err(|error| {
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

/// All daemons of the host write the same file, and every user may read it.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = NamedTempFile::new_in(path.parent().unwrap_or(path))?;
    file.write_all(text.as_bytes())?;
    file.as_file().set_permissions(Permissions::from_mode(0o644))?;
    file.as_file().sync_all()?;
    Ok(file.persist(path).map(drop)?)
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
