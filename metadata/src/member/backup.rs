//! Creates backups of the state, and the folder of a new group from them.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use tokio::sync::mpsc;
use torus_base::chain;
use torus_raft::{Identity, Position, RaftNode};
use uuid::Uuid;

use super::core::{Core, linearize};
use crate::machine::Machine;
use crate::machine::backup::{Backup, BackupInfo};
use crate::machine::image::Image;
use crate::now_ms;
use crate::rpc::Failure;
use crate::rpc::admin::{Denied, Restored};

/// Bytes of a backup in one message.
const CHUNK: usize = 256 << 10;
/// Chunks that are buffered for a slow reader.
const CHUNKS: usize = 4;

/// Creates a backup with everything that was committed before the call; returns its bytes in
/// chunks.
pub(super) async fn create(core: &Core) -> Result<mpsc::Receiver<Vec<u8>>, Denied> {
    let node = core.member()?;
    linearize(&node).await?;
    let image = Image::of(&core.replica.read()).without_secrets();
    // Read after the state, so it is not older.
    let status = node.status();
    let last = Position { term: status.term, index: status.applied.unwrap_or(0) };
    let info = info(&image, last).ok_or(Failure::NotInitialised)?;
    let (chunks, receiver) = mpsc::channel(CHUNKS);
    tokio::task::spawn_blocking(move || {
        let mut to = Chunks { to: chunks, buffer: Vec::with_capacity(CHUNK) };
        let written = Backup::write(info, &image, &mut to).and_then(|()| to.flush());
        if let Err(err) = written {
            tracing::debug!(error = %err, "the receiver of the backup is gone");
        }
    });
    Ok(receiver)
}

/// Describes a backup of `image`, made now. `None` before `init`.
pub(super) fn info(image: &Image, Position { term, index }: Position) -> Option<BackupInfo> {
    Some(BackupInfo {
        cluster: image.state.global()?.cluster,
        generation: image.state.generation(),
        revision: image.state.revision(),
        term,
        index,
        created_ms: now_ms(),
        level: image.state.level(),
    })
}

/// Splits the written data into chunks.
struct Chunks {
    to: mpsc::Sender<Vec<u8>>,
    buffer: Vec<u8>,
}

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK));
        self.to.blocking_send(chunk).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Writes the folder of a new group with the state of a backup. This daemon is its only member.
pub(super) async fn create_group(core: &Core, backup: Backup) -> Result<Restored, Denied> {
    let cluster = backup.info.cluster;
    if let Some(found) = core.options.blocks_of.filter(|found| *found != cluster) {
        return Err(Denied::OtherCluster(found));
    }
    let last = Position { term: backup.info.term, index: backup.info.index };
    // If the backup is of the future, the present clock is behind.
    let now_ms = now_ms().max(backup.info.created_ms);
    let founder = (core.options.peer, &*core.options.address);
    let (machine, node) = backup.machine.into_new_group(now_ms, founder, "a backup");
    let generation = machine.state.generation();
    let [cluster_id, group] = [cluster, Uuid::new_v4()].map(|name| *name.as_bytes());
    let identity = Identity { cluster: cluster_id, group, node: node.0 };
    // If this fails, nothing has changed yet.
    let created = create_folder(&core.raft_options(), identity, last, machine).await;
    created.map_err(|err| Denied::UnusableBackup(chain(&err)))?;
    Ok(Restored { cluster, generation, node })
}

/// Writes the folder of a new group's only member, atomically.
async fn create_folder(
    options: &torus_raft::Options,
    identity: Identity,
    last: Position,
    machine: Machine,
) -> Result<(), torus_raft::Error> {
    let dir = &options.dir;
    let building = PathBuf::from(format!("{}.restoring", dir.display()));
    if !RaftNode::is_pristine(options)? {
        return Err(torus_raft::Error::Foreign { dir: dir.clone() });
    }
    // Remove what an interrupted attempt left.
    remove(&building)?;
    let build = torus_raft::Options { dir: building.clone(), ..options.clone() };
    let image = Image::of(&machine);
    let state = Box::new(move |to: &mut dyn Write| image.write(to));
    RaftNode::create_from_state(&build, identity, last, state).await?;
    remove(dir)?;
    let failed = |source| torus_raft::Error::Io { path: dir.clone(), source };
    std::fs::rename(&building, dir).map_err(failed)?;
    torus_base::sync_parent(dir).map_err(failed)
}

fn remove(dir: &Path) -> Result<(), torus_raft::Error> {
    match std::fs::remove_dir_all(dir) {
        Err(source) if source.kind() != io::ErrorKind::NotFound => {
            Err(torus_raft::Error::Io { path: dir.to_owned(), source })
        }
        _ => Ok(()),
    }
}
