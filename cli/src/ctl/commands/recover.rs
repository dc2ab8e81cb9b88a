//! `torusctl recover`: when the majority of the voters is lost for good, a new Raft group starts with
//! what one member has. Works on the data directory of a daemon that is stopped.
//!
//! It first asks the other members, and refuses while the old group could go on.
//! The new metadata is built beside the old one and replaces it in one step; the old one is kept.

mod others;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use tempfile::TempDir;
use torus_base::{chain, replace_dir};
use torus_blockstore::{OsDisk, PeerId, PeerIdentity};
use torus_client::Failure;
use torus_client::clock::{age, utc};
use torus_client::records::cluster::ClusterResult;
use torus_client::status::trends::last_activity_ms;
use torus_client::text::count;
use torus_metadata::OfflineMember;
use uuid::Uuid;

use crate::ctl::arguments::RecoverArguments;
use crate::ctl::confirm::confirm;
use crate::report::Report;

/// Nothing was changed.
#[derive(Debug, thiserror::Error)]
enum RecoverError {
    #[error("{} is not the data directory of a daemon: it has no metadata", .dir.display())]
    NoDataDir { dir: PathBuf },
    #[error(
        "the blocks of {0} are missing, and its daemon would not start without them: mount the disk that \
         they are on; if that is lost, move the files 'peer' and 'cluster' of {0} away and repeat the \
         command: the daemon is a new peer then",
        .dir.display()
    )]
    NoBlocks { dir: PathBuf },
    #[error(
        "{why}; if a majority of the voters is intact, start this daemon instead: it gets the metadata from \
         them; otherwise add --lose-data to see what is left here, and recover only the member with the \
         highest revision"
    )]
    Damaged { why: String },
    #[error(
        "{why}; too little is left to recover: recover another member, or move the folder 'metadata' away, \
         start the daemon, and run 'torusctl metadata restore' with a backup; the blocks are kept"
    )]
    Lost { why: String },
    #[error("the address of this daemon is not known any more; give it with --peer-address")]
    NoAddress,
    #[error("cannot change {}", .path.display())]
    Io { path: PathBuf, source: io::Error },
}

pub(super) async fn run(arguments: &RecoverArguments) -> Result<Report, Failure> {
    let dir = &arguments.data_dir;
    let metadata = dir.join("metadata");
    if !metadata.exists() {
        return Err(RecoverError::NoDataDir { dir: dir.clone() }.into());
    }
    let owner = Owner::of(dir, &metadata).map_err(|source| io_error(dir, source))?;
    let result = recover(arguments, &metadata, &owner).await;
    owner.take_new_files(dir).map_err(|source| io_error(dir, source))?;
    result
}

async fn recover(
    arguments: &RecoverArguments,
    metadata: &Path,
    owner: &Owner,
) -> Result<Report, Failure> {
    let dir = &arguments.data_dir;
    // Keeps a daemon from starting meanwhile, and is refused while one runs.
    let identity = PeerIdentity::open(OsDisk::shared(), dir, PeerId(Uuid::new_v4()))?;
    if identity.lacks_blocks()? {
        return Err(RecoverError::NoBlocks { dir: dir.clone() }.into());
    }
    // Reading the log changes its files, so a copy is read.
    let copy = scratch(dir, "reading")?;
    let changed = copy_all(metadata, copy.path()).map_err(|source| io_error(metadata, source))?;
    let written_ms = changed.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let written_ms = u64::try_from(written_ms).unwrap_or(u64::MAX);
    let (member, damage) = read(copy.path(), metadata, arguments.lose_data).await?;
    drop(copy);
    identity.check_cluster(member.cluster())?;
    others::check(dir, &member, damage.is_some(), arguments.lose_data).await?;
    // Metadata of the first levels records no times.
    let changed_ms = last_activity_ms(member.state()).unwrap_or(written_ms);
    let known = member.address().map(str::to_owned);
    let given = arguments.peer_address.as_ref().map(ToString::to_string);
    let address = given.or(known).ok_or(RecoverError::NoAddress)?;
    confirm(
        &(damage.unwrap_or_default() + &describe(&member, changed_ms, &address)),
        arguments.yes,
    )?;

    let former = member.state().generation();
    let building = scratch(dir, "recovering")?;
    let new = building.path().join("metadata");
    let founded = member.found(&new, &address, identity.peer()).await?;
    owner.take(&new).map_err(|source| io_error(&new, source))?;
    let unique = Uuid::new_v4().simple().to_string();
    let kept = dir.join(format!("metadata.generation-{former}-{}", &unique[..8]));
    replace_dir(metadata, &new, &kept).map_err(|source| io_error(metadata, source))?;
    let text = format!(
        "Cluster {} continues as generation {}, with peer {} ({address}) as its only member.\n\
         The former metadata is kept in {}.\n\
         To do: start this daemon as before. Then start each of the others that still works as it is: it says \
         whether it has later changes, and how it joins. Run 'torusctl peer remove --force' for those that are gone.\n",
        founded.cluster,
        founded.generation,
        founded.node,
        kept.display(),
    );
    let json = ClusterResult::Recovered {
        cluster: founded.cluster,
        generation: founded.generation,
        member: founded.node.0,
        address,
        last_change_ms: changed_ms,
        former_metadata: kept.display().to_string(),
    };
    Ok(Report::new(text, json))
}

/// Reads the `copy` of the folder `metadata`. Also returns a warning if only a part of it was left.
async fn read(
    copy: &Path,
    metadata: &Path,
    may_lose_data: bool,
) -> Result<(OfflineMember, Option<String>), Failure> {
    let explain =
        |error| chain(&error).replace(&copy.display().to_string(), &metadata.display().to_string());
    let why = match OfflineMember::read(copy).await {
        Err(error) if error.is_damage() => explain(error),
        read => return Ok((read?, None)),
    };
    if !may_lose_data {
        return Err(RecoverError::Damaged { why }.into());
    }
    let member = OfflineMember::salvage(copy).await;
    let member = member.map_err(|error| RecoverError::Lost { why: explain(error) })?;
    let warning = format!(
        "THE METADATA IS DAMAGED, AND MAY LACK ITS LAST CHANGES: {why}.\n\
         Volumes can then lose data, as after a restore of the metadata.\n"
    );
    Ok((member, Some(warning)))
}

/// The user of the daemon. `sudo` must not leave files that the daemon cannot open.
struct Owner {
    user: u32,
    group: u32,
    /// What the data directory had at first.
    entries: BTreeSet<PathBuf>,
}

impl Owner {
    fn of(dir: &Path, metadata: &Path) -> io::Result<Self> {
        let found = fs::metadata(metadata)?;
        Ok(Self { user: found.uid(), group: found.gid(), entries: entries(dir)? })
    }

    fn take_new_files(&self, dir: &Path) -> io::Result<()> {
        entries(dir)?.difference(&self.entries).try_for_each(|path| self.take(path))
    }

    fn take(&self, path: &Path) -> io::Result<()> {
        let found = fs::symlink_metadata(path)?;
        if found.is_dir() {
            entries(path)?.iter().try_for_each(|path| self.take(path))?;
        }
        if found.uid() == self.user {
            Ok(())
        } else {
            lchown(path, Some(self.user), Some(self.group))
        }
    }
}

fn entries(dir: &Path) -> io::Result<BTreeSet<PathBuf>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}

/// A temporary folder beside the metadata.
fn scratch(dir: &Path, purpose: &str) -> Result<TempDir, RecoverError> {
    let folder = tempfile::Builder::new().prefix(&format!("metadata.{purpose}-")).tempdir_in(dir);
    folder.map_err(|source| io_error(dir, source))
}

/// Copies everything in a folder; returns when it was changed last.
fn copy_all(from: &Path, to: &Path) -> io::Result<SystemTime> {
    let mut last = UNIX_EPOCH;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (metadata, to) = (entry.metadata()?, to.join(entry.file_name()));
        if metadata.is_dir() {
            fs::create_dir(&to)?;
            last = last.max(copy_all(&entry.path(), &to)?);
            continue;
        }
        fs::copy(entry.path(), to)?;
        // RocksDB's own logs change whenever it is opened.
        if !entry.file_name().to_string_lossy().starts_with("LOG") {
            last = last.max(metadata.modified()?);
        }
    }
    Ok(last)
}

/// What the member has, how old it is, and what is given up.
fn describe(member: &OfflineMember, changed_ms: u64, address: &str) -> String {
    let state = member.state();
    let volumes = state.volume_count();
    let others: Vec<String> = member
        .members()
        .filter(|(node, _)| *node != member.node())
        .map(|(node, at)| format!("{node} at {at}"))
        .collect();
    format!(
        "Cluster {}, generation {}, as member {} had it:\n\
         \x20 last change on this disk: {} ({} ago), by the times that the cluster has recorded\n\
         \x20 revision {}, {}; the log ends with entry {}, {} at its end not known to be committed\n\
         RECOVERING MAKES THIS DAEMON, AT {address}, THE ONLY MEMBER.\n\
         \x20 given up: {}\n\
         \x20 Changes that only they have are lost: checkpoints, volumes, snapshots. They are refused when\n\
         \x20 they come back with their old metadata. If a majority of the voters can still be started,\n\
         \x20 start them instead.\n",
        member.cluster(),
        state.generation(),
        member.node(),
        utc(changed_ms),
        age(changed_ms),
        state.revision(),
        count(volumes, "volume"),
        member.last_entry(),
        count(member.unconfirmed(), "entry"),
        if others.is_empty() { "nobody".to_owned() } else { others.join(", ") },
    )
}

fn io_error(path: &Path, source: io::Error) -> RecoverError {
    RecoverError::Io { path: path.to_owned(), source }
}
