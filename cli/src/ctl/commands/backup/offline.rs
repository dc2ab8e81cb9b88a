//! `torusctl backup offline`.

use std::path::Path;

use torus_client::Failure;
use torus_client::backups::offline::{self, Backup};
use torus_client::records::backups::BackupResult;
use torus_client::records::volumes::transfer;
use torus_client::size::Bytes;
use torus_client::transfer::output_file::is_standard;

use super::{deleted, list, verify};
use crate::ctl::arguments::{OfflineCommand, Pruning};
use crate::ctl::progress::Progress;
use crate::report::Report;

/// A server has no report.
pub(in crate::ctl::commands) async fn run(
    command: &OfflineCommand,
) -> Result<Option<Report>, Failure> {
    Ok(Some(match command {
        OfflineCommand::List(backups) => {
            let (store, choice) = backups.open(false).await?;
            let answer = store.list(&choice).await?;
            Report { exit_code: u8::from(!answer.warnings.is_empty()), ..list(&answer) }
        }
        OfflineCommand::Verify(backups) => {
            let (store, choice) = backups.open(false).await?;
            verify(async { Ok(store.verify(&choice).await?) }).await?
        }
        OfflineCommand::Export { backup, file, force } => export(backup, file, *force).await?,
        OfflineCommand::Serve { backup, sockets } => {
            return torus_frontend::backup::run(backup, sockets.clone(), &Progress::idle())
                .await
                .map(|()| None);
        }
        OfflineCommand::Delete(backups) => {
            let (store, choice) = backups.open(true).await?;
            deleted(&store.delete(&choice).await?, false)
        }
        OfflineCommand::Prune { backups, pruning: Pruning { keep, dry_run } } => {
            let (store, choice) = backups.open(true).await?;
            deleted(&store.prune(&choice, keep.as_ref(), *dry_run).await?, *dry_run)
        }
    }))
}

async fn export(backup: &Backup, file: &Path, force: bool) -> Result<Report, Failure> {
    let progress = Progress::idle();
    let (backup, tally) = offline::export(backup, file, force, &progress).await?;
    let (name, size, elapsed) = (backup.name(), backup.volume.size, progress.end());
    let text = format!("Exported backup {name} of {}: {}.\n", Bytes(size), tally.sentence(elapsed));
    let result = BackupResult::Exported {
        exported: name,
        file: file.display().to_string(),
        transfer: transfer(size, tally, elapsed),
    };
    Ok(Report { aside: is_standard(file), ..Report::new(text, result) })
}
