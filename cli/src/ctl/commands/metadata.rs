//! `torusctl metadata`: backs up, restores and prints all metadata of a cluster.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use torus_client::Failure;
use torus_client::clock::{age, utc};
use torus_client::cluster::Cluster;
use torus_client::records::cluster::{ClusterResult, OriginRecord, dump, origin};
use torus_client::records::to_json;
use torus_client::size::Bytes;
use torus_client::text::count;
use torus_client::transfer::output_file::{OutputPath, is_standard};
use torus_dial::small_file;
use torus_metadata::{Backup, BackupError, Command, Queries};

use crate::ctl::arguments::MetadataCommand;
use crate::report::Report;

/// How much of a file is read to see whether it is a backup, in bytes.
const START_SIZE: u64 = 512;

/// The file cannot be used.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error("cannot read {}", .path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("cannot use {}", .path.display())]
    Backup { path: PathBuf, source: BackupError },
}

pub(super) async fn run(cluster: &Cluster, command: &MetadataCommand) -> Result<Report, Failure> {
    match command {
        MetadataCommand::Backup { file, force } => backup(cluster, file, *force).await,
        MetadataCommand::Restore { file } => restore(cluster, file).await,
        MetadataCommand::Dump { from } => {
            let backup = match from {
                Some(path) => read(path)?.1,
                None => Backup::decode(&cluster.metadata_backup().await?)?,
            };
            let json = to_json(dump(&backup));
            Ok(Report::new(format!("{json:#}\n"), json))
        }
        MetadataCommand::ForgetLost => forget_lost(cluster).await,
    }
}

async fn backup(cluster: &Cluster, path: &Path, force: bool) -> Result<Report, Failure> {
    // Checked first: perhaps the file cannot be written at all.
    let place = OutputPath::check(path, force)?;
    let bytes = cluster.metadata_backup().await?;
    // A damaged backup must not be kept.
    let backup = Backup::decode(&bytes)?;
    place.write_whole(&bytes)?;
    let json = ClusterResult::BackedUp {
        backup: origin(&backup),
        file: path.display().to_string(),
        bytes: bytes.len(),
    };
    let text = format!(
        "Wrote {}: {} of cluster {}, generation {}, at revision {}.\n",
        Bytes(bytes.len() as u64),
        volumes(&backup),
        backup.info.cluster,
        backup.info.generation,
        backup.info.revision,
    );
    Ok(Report { aside: is_standard(path), ..Report::new(text, json) })
}

async fn restore(cluster: &Cluster, path: &Path) -> Result<Report, Failure> {
    let (bytes, backup) = read(path)?;
    let restored = cluster.administer(cluster.admin.restore(bytes)).await?;
    let created_ms = backup.info.created_ms;
    let warning = format!(
        "The backup is from {} ({} ago). Later changes are missing: a volume whose checkpoint has moved \
         since may lack blocks, and reads of these wait; data that was flushed since may be lost; volumes \
         that were created since are missing. Opening a volume deletes the blocks that the backup does \
         not know. Credentials that were revoked since are valid again: run 'torusctl credentials review'. \
         See docs/recovery.md before you open one.",
        utc(created_ms),
        age(created_ms),
    );
    let text = format!(
        "Cluster {} continues as generation {}, with {} and this daemon as its only member, {}.\n\
         WARNING: {warning}\nTo do: start the other daemons with --join and without their old \
         metadata; they keep their blocks\n",
        restored.cluster,
        restored.generation,
        volumes(&backup),
        restored.node,
    );
    let backup = OriginRecord { generation: restored.generation, ..origin(&backup) };
    let json = ClusterResult::Restored { backup, member: restored.node.0, warning };
    Ok(Report::new(text, json))
}

async fn forget_lost(cluster: &Cluster) -> Result<Report, Failure> {
    let lost = !cluster.query(Queries::volumes).await?.lost.is_empty();
    let text = if lost {
        cluster.execute(Command::ForgetLostVolumes).await?;
        "The cluster deletes the blocks of volumes that only a former generation knew.\n"
    } else {
        "No volumes are lost: there is nothing to forget.\n"
    };
    Ok(Report::new(text, ClusterResult::LostForgotten { forgotten: lost }))
}

fn read(path: &Path) -> Result<(Vec<u8>, Backup), FileError> {
    let unreadable = |source| FileError::Read { path: path.to_owned(), source };
    let unusable = |source| FileError::Backup { path: path.to_owned(), source };
    let mut file: Box<dyn Read> = match is_standard(path) {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path).map_err(unreadable)?),
    };
    let mut start = Vec::new();
    file.by_ref().take(START_SIZE).read_to_end(&mut start).map_err(unreadable)?;
    Backup::check_start(&start).map_err(unusable)?;
    let whole = start.as_slice().chain(file);
    let bytes = small_file::bytes_from(whole, Backup::SIZE_MAX).map_err(unreadable)?;
    let backup = Backup::decode(&bytes).map_err(unusable)?;
    Ok((bytes, backup))
}

/// The number of volumes, as text.
fn volumes(backup: &Backup) -> String {
    count(backup.state().volume_count(), "volume")
}
