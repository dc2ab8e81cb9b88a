//! Decides which clients of a shared volume get errors because acknowledged writes were lost.
//!
//! That happens when a server is killed and another host uses the volume before the journal is replayed. The next server must
//! refuse the clients of that time when they connect again, and serve all others, such as a guest that migrates back. So it notes
//! who uses each volume, and who has lost writes, in a file `ID.users` that outlasts it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::{fs, io};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use torus_blockstore::VolumeId;
use torus_device::Device;

use crate::client_process::ClientProcess;

/// Who is at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Client {
    Process(ClientProcess),
    /// Any client over TCP, or in a process that this one cannot see.
    Anonymous,
}

/// The clients of one volume.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Users {
    /// They have sent requests, and have not disconnected in an orderly way.
    present: BTreeSet<Client>,
    /// They may believe in writes that were lost.
    outdated: BTreeSet<Client>,
    /// Whether an earlier server has left this record. Otherwise its clients are not known.
    #[serde(skip)]
    is_inherited: bool,
    /// A client for each of its connections to this server.
    #[serde(skip)]
    connections: Vec<Client>,
}

impl Users {
    fn lose_writes(&mut self) -> io::Result<()> {
        self.outdated.extend(&self.present);
        if !self.is_inherited {
            self.outdated.insert(Client::Anonymous);
            self.outdated
                .extend(ClientProcess::older_than_this()?.into_iter().map(Client::Process));
        }
        Ok(())
    }

    /// Returns whether the connection must be refused. Of anonymous ones, only the first is.
    fn join(&mut self, client: Client) -> bool {
        self.present.insert(client);
        self.connections.push(client);
        match client {
            Client::Process(_) => self.outdated.contains(&client),
            Client::Anonymous => self.outdated.remove(&client),
        }
    }

    /// A client that has given up the disk has given up its cache too.
    fn leave(&mut self, client: Client, has_disconnected: bool) {
        if let Some(place) = self.connections.iter().position(|it| *it == client) {
            self.connections.swap_remove(place);
        }
        if has_disconnected && client != Client::Anonymous && !self.connections.contains(&client) {
            self.present.remove(&client);
            self.outdated.remove(&client);
        }
    }

    fn forget_ended(&mut self) {
        let runs = |client: &Client| !matches!(client, Client::Process(it) if it.has_ended());
        self.present.retain(runs);
        self.outdated.retain(runs);
    }
}

/// The users of all shared volumes of a server. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Losses {
    /// Without it, nothing outlasts the process.
    directory: Option<Arc<Path>>,
    volumes: Arc<Mutex<BTreeMap<VolumeId, Users>>>,
}

impl Losses {
    pub(crate) fn new(directory: Option<&Path>) -> Self {
        Self { directory: directory.map(Arc::from), volumes: Arc::default() }
    }

    /// Must follow each opening: the journal reports a loss only once.
    pub(crate) fn opened(&self, device: &Device) {
        if !device.is_shared() {
            return;
        }
        self.change(device.id(), |users| {
            if device.take_lost_writes()
                && let Err(error) = users.lose_writes()
            {
                tracing::error!(
                    volume = device.name(),
                    %error,
                    "cannot tell which clients have lost writes; restart all that used this volume on this host"
                );
            }
        });
    }

    fn change<T>(&self, volume: VolumeId, change: impl FnOnce(&mut Users) -> T) -> T {
        let path = self.path(volume);
        let mut volumes = self.volumes.lock();
        let users = volumes.entry(volume).or_insert_with(|| load(path.as_deref()));
        let result = change(users);
        users.forget_ended();
        if let Some(path) = path
            && let Err(error) = store(&path, users)
        {
            tracing::warn!(?path, %error, "cannot remember the clients of a volume");
            // Without the file, the next server suspects all older processes.
            drop(fs::remove_file(path));
        }
        result
    }

    fn path(&self, volume: VolumeId) -> Option<PathBuf> {
        self.directory.as_ref().map(|directory| directory.join(format!("{volume}.users")))
    }
}

fn load(path: Option<&Path>) -> Users {
    let Some(path) = path else { return Users::default() };
    match fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Ok(users) => Users { is_inherited: true, ..users },
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(?path, %error, "cannot read the former clients of a volume");
            }
            Users::default()
        }
    }
}

fn store(path: &Path, users: &Users) -> io::Result<()> {
    let draft = path.with_extension("new");
    fs::write(&draft, serde_json::to_vec(users)?)?;
    fs::rename(draft, path)
}

/// One connection to a shared volume. It counts from its first request on, so one that only asks for the size changes nothing.
pub(crate) struct User {
    losses: Losses,
    process: OnceLock<ClientProcess>,
    joined: OnceLock<Client>,
    has_disconnected: AtomicBool,
}

impl User {
    pub(crate) fn new(losses: Losses) -> Self {
        let has_disconnected = AtomicBool::new(false);
        Self { losses, process: OnceLock::new(), joined: OnceLock::new(), has_disconnected }
    }

    pub(crate) fn identify(&self, process: u32) {
        if let Ok(process) = ClientProcess::find(process) {
            self.process.get_or_init(|| process);
        }
    }

    /// Makes the device fail if this client has lost writes.
    pub(crate) fn before_request(&self, device: &Device) {
        self.joined.get_or_init(|| {
            let client = self.process.get().copied().map_or(Client::Anonymous, Client::Process);
            if self.losses.change(device.id(), |users| users.join(client)) {
                tracing::error!(
                    volume = device.name(),
                    ?client,
                    "refusing the requests of a client whose writes were lost; restart it"
                );
                device.outdate();
            }
            client
        });
    }

    /// Waits until the volume is taken from this server. The client's requests fail then, and must not succeed on a new connection.
    pub(crate) async fn note_when_taken(&self, device: &Device) {
        device.taken().await;
        let Some(client) = self.process.get().copied().map(Client::Process) else { return };
        // It may have sent its requests to an earlier server.
        let mark =
            |users: &mut Users| users.present.contains(&client) && users.outdated.insert(client);
        if self.losses.change(device.id(), mark) {
            tracing::warn!(
                volume = device.name(),
                ?client,
                "a client has lost its volume; restart it"
            );
        }
    }

    /// The requests of this connection fail from its start, and must not succeed on a new one.
    pub(crate) fn refuse(&self, volume: VolumeId) {
        if let Some(client) = self.process.get().copied().map(Client::Process) {
            self.joined.get_or_init(|| client);
            self.losses.change(volume, |users| {
                users.join(client);
                users.outdated.insert(client);
            });
        }
    }

    pub(crate) fn disconnected(&self) {
        self.has_disconnected.store(true, Ordering::Relaxed);
    }

    pub(crate) fn end(&self, volume: VolumeId) {
        if let Some(&client) = self.joined.get() {
            let has_disconnected = self.has_disconnected.load(Ordering::Relaxed);
            self.losses.change(volume, |users| users.leave(client, has_disconnected));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn this() -> Client {
        Client::Process(ClientProcess::find(std::process::id()).unwrap())
    }

    /// What the next server knows, after it has found the writes lost.
    fn after_loss(users: &Users) -> Users {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("1.users");
        store(&path, users).unwrap();
        let mut users = load(Some(&path));
        users.lose_writes().unwrap();
        users
    }

    #[test]
    fn a_process_is_refused_until_its_last_connection_disconnects() {
        let mut users = Users::default();
        assert!(!users.join(this()));
        let mut users = after_loss(&users);
        assert!(!users.join(Client::Anonymous));
        assert!(users.join(this()));
        users.leave(this(), false);
        assert!(users.join(this()) && users.join(this()));
        users.leave(this(), true);
        assert!(users.outdated.contains(&this()));
        users.leave(this(), true);
        assert!(!users.join(this()));
    }

    #[test]
    fn a_process_that_had_disconnected_has_lost_nothing() {
        let mut users = Users::default();
        users.join(this());
        users.leave(this(), true);
        assert!(!after_loss(&users).join(this()));
    }

    #[test]
    fn the_first_anonymous_client_is_refused_whoever_came_before() {
        let mut users = Users::default();
        users.join(Client::Anonymous);
        let mut users = after_loss(&users);
        let refused = [this(), Client::Anonymous, Client::Anonymous].map(|it| users.join(it));
        assert_eq!(refused, [false, true, false]);
    }

    #[test]
    fn without_a_record_all_older_clients_are_refused() {
        let mut users = load(None);
        users.lose_writes().unwrap();
        assert!(users.join(this()) && users.join(Client::Anonymous));
    }
}
