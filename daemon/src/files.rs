//! The worker that writes lost files of the data directory again, and tells `torusctl status` what it cannot mend.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use torus_base::{Run, Worker, WorkerError, chain};
use torus_blockstore::{Custodian, DataFile, Error, PeerIdentity};
use torus_metadata::{FeatureLevel, FileReport, Member, Observer, UnwrittenFile};

use crate::reservation;
use crate::storage::Storage;

const INTERVAL: Duration = Duration::from_secs(5);
/// The time between finding a loss and mending it. `rm -r` fails if files return while it runs.
const GRACE: Duration = Duration::from_millis(500);

/// Starts the worker. Returns the custodian, which the store is added to when it is open.
pub(crate) fn start(
    identity: &Arc<PeerIdentity>,
    storage: &Arc<Storage>,
    member: &Member,
    stop: &CancellationToken,
) -> Arc<Custodian> {
    let custodian = Arc::new(Custodian::new(Arc::clone(identity)));
    let files = Files {
        custodian: Arc::clone(&custodian),
        storage: Arc::clone(storage),
        member: member.observer(),
        reported: FileReport::default(),
    };
    tokio::spawn(stop.clone().run_until_cancelled_owned(member.workers().drive(files)));
    custodian
}

struct Files {
    custodian: Arc<Custodian>,
    storage: Arc<Storage>,
    member: Observer,
    reported: FileReport,
}

impl Worker for Files {
    fn name(&self) -> &'static str {
        "files"
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }

    async fn run(&mut self, _: &mut Run<'_>) -> Result<(), WorkerError> {
        let custodian = Arc::clone(&self.custodian);
        let may_rename = self.member.level() >= FeatureLevel::FENCES_RENAMED;
        let lost = spawn_blocking(move || {
            let renamed = if may_rename { custodian.rename_fences() } else { Ok(()) };
            (renamed, custodian.lost())
        });
        let (renamed, lost) = lost.await?;
        let lost = lost?;
        if !lost.is_empty() {
            sleep(GRACE).await;
        }
        let (custodian, storage) = (Arc::clone(&self.custodian), Arc::clone(&self.storage));
        let report = spawn_blocking(move || FileReport {
            unwritten: restore(&custodian, &lost),
            irreplaceable: storage.lost_file().map(|path| path.display().to_string()),
            copy_on_write: reservation::copy_on_write(custodian.identity()),
        });
        let report = report.await?;
        if let Some(UnwrittenFile { path, error }) = &report.unwritten
            && report.unwritten != self.reported.unwritten
        {
            tracing::error!(error, "{path} is lost, and cannot be written again");
        }
        self.member.report_files(report.clone());
        self.reported = report;
        renamed?;
        // That is a problem of its own.
        self.reported.unwritten.as_ref().map_or(Ok(()), |it| Err(WorkerError::postponed(&it.error)))
    }
}

/// Tries all files, and returns the first that fails.
fn restore(custodian: &Custodian, lost: &[DataFile]) -> Option<UnwrittenFile> {
    let unwritten = |file, error: Error| UnwrittenFile {
        path: custodian.identity().path(file).display().to_string(),
        error: chain(&error),
    };
    let failed = |&file| custodian.restore(file).err().map(|error| unwritten(file, error));
    lost.iter().filter_map(failed).reduce(|first, _| first)
}
