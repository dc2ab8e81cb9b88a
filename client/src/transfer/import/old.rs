//! Applies changes to an existing volume.
//!
//! The volume must still have the content of the snapshot that the changes are based on. If the import
//! fails half-way, the volume is restored to that snapshot.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use torus_metadata::{Head, Snapshot, Volume as Metadata};
use torus_volume::{OpenError, PAGE, Volume};

use super::fill::fill;
use crate::cluster::{Cluster, wait_for};
use crate::connection::Connection;
use crate::name::SnapshotName;
use crate::stream::{Header, Moment};
use crate::volumes::content::is_same;
use crate::volumes::opening::{abandon, cannot_open, interrupted, open, open_snapshot, restore};
use crate::{Code, Failure};

/// How long to wait until the volume can be restored after a failure: its session has to end.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(15);

/// An existing volume; changes are based on its newest snapshot.
pub(super) struct Old<'a> {
    cluster: &'a Cluster,
    base: Snapshot,
    base_name: SnapshotName,
}

impl<'a> Old<'a> {
    /// Finds the volume; its newest snapshot must be the one that the stream is based on.
    pub(super) async fn find(
        cluster: &'a Cluster,
        name: &str,
        header: &Header,
    ) -> Result<Self, Failure> {
        let volume = cluster.volume(name).await?;
        let base = base(&volume, header)?.clone();
        let base_name = SnapshotName { volume: name.to_owned(), snapshot: base.name.clone() };
        Ok(Self { cluster, base, base_name })
    }

    /// Opens the volume for `work` and takes the new snapshot. If anything fails, the volume is restored
    /// to its newest snapshot. With `force` it is restored first, which discards later writes.
    pub(super) async fn change<T>(
        &self,
        to: &Moment,
        force: bool,
        stop: &CancellationToken,
        work: impl AsyncFnOnce(&Volume) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let connection = self.cluster.connect_for_blocks().await?;
        let opening = stop.run_until_cancelled(self.open(&connection, force));
        let volume = opening.await.ok_or_else(interrupted)??;
        let resize_and_work = async |volume: &Volume| {
            // A resize discards only whole pages. The rest of the last one would come back when the volume grows.
            let page_end = to.size.next_multiple_of(PAGE.into()).min(volume.size());
            if page_end > to.size {
                volume.write_zeroes(to.size, page_end - to.size, false).await?;
            }
            if volume.size() != to.size {
                volume.resize(to.size, true).await?;
            }
            work(volume).await
        };
        match fill(&volume, Some(to), stop, resize_and_work).await {
            Ok(done) => Ok(done),
            Err(failure) => Err(self.restore(&connection, failure).await),
        }
    }

    /// Opens the volume, which must have the content of the base.
    async fn open(&self, connection: &Connection, force: bool) -> Result<Volume, Failure> {
        if force {
            restore(connection, &self.base_name).await.map_err(cannot_open)?;
        }
        let volume = open(connection, &self.base_name.volume).await.map_err(cannot_open)?;
        match self.check(connection, &volume).await {
            Ok(()) => Ok(volume),
            Err(failure) => {
                abandon(&volume).await;
                Err(failure)
            }
        }
    }

    async fn check(&self, connection: &Connection, volume: &Volume) -> Result<(), Failure> {
        let SnapshotName { volume: name, .. } = &self.base_name;
        // The volume is open: nobody else can write to it, and the log is recovered.
        let now = self.cluster.volume(name).await?;
        if now.taken_snapshots().next_back().is_none_or(|newest| newest.id != self.base.id) {
            return Err(Failure::new(
                Code::Conflict,
                format!("snapshots of volume {name} were created or deleted at the same time"),
            )
            .with_hint("try again"));
        }
        if has_head_of(&now, &self.base) {
            return Ok(());
        }
        // Garbage collection moves the head without changing the content.
        let snapshot = open_snapshot(connection, &self.base_name).await?;
        let is_same = is_same(&snapshot, volume).await;
        abandon(&snapshot).await;
        if is_same? {
            return Ok(());
        }
        Err(Failure::new(
            Code::Unsafe,
            format!("volume {name} was written to after its snapshot {}", self.base_name),
        )
        .with_hint("--force discards those writes"))
    }

    /// Restores the volume after a failure; returns the error to report.
    async fn restore(&self, connection: &Connection, failure: Failure) -> Failure {
        let restored =
            wait_for(RELEASE_TIMEOUT, async || match restore(connection, &self.base_name).await {
                Ok(()) => Ok(Some(())),
                Err(OpenError::InUse { .. }) => Ok(None),
                Err(error) => Err(error.into()),
            });
        if matches!(restored.await, Ok(Some(()))) {
            return failure;
        }
        let SnapshotName { volume, .. } = &self.base_name;
        failure.with_hint(format!(
            "volume {volume} is incomplete and could not be restored: run 'torusctl snapshot restore {}'",
            self.base_name
        ))
    }
}

/// The newest snapshot, if the stream is based on it: its name, time and size must be the same. Imports
/// keep all three.
fn base<'a>(volume: &'a Metadata, header: &Header) -> Result<&'a Snapshot, Failure> {
    let name = &volume.name;
    if volume.snapshots.iter().any(|snapshot| snapshot.name == header.to.name) {
        return Err(Failure::new(
            Code::AlreadyExists,
            format!("volume {name} has a snapshot {} already", header.to.name),
        ));
    }
    let from = header.from.as_ref();
    let wanted = format!("{}@{}", header.volume, from.map_or("", |from| &from.name));
    let Some(newest) = volume.taken_snapshots().next_back() else {
        return Err(Failure::new(
            Code::WrongState,
            format!(
                "the stream has the changes since {wanted}, but volume {name} has no snapshot; import a \
             full stream of {wanted} first"
            ),
        ));
    };
    let found =
        Moment { name: newest.name.clone(), created_ms: newest.created_ms, size: newest.size };
    if from == Some(&found) {
        return Ok(newest);
    }
    let is_namesake = from.is_some_and(|from| from.name == newest.name);
    let another = if is_namesake { ", a different one of that name" } else { "" };
    Err(Failure::new(
        Code::WrongState,
        format!(
            "the stream has the changes since {wanted}, but the newest snapshot of volume {name} is {}\
         {another}",
            newest.name
        ),
    ))
}

/// Whether a volume, once its log is recovered, still has the checkpoint of a snapshot.
fn has_head_of(volume: &Metadata, snapshot: &Snapshot) -> bool {
    let inode = |head: &Head| (head.volume, head.inode, head.blocks);
    let head = volume.head.as_ref().map(inode);
    volume.size == snapshot.size && head == Some(inode(&snapshot.head))
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use torus_blockstore::INodeIndex;

    use super::*;
    use crate::fixtures::{volume, with_snapshots};

    fn moment(snapshot: &Snapshot) -> Moment {
        let Snapshot { name, size, created_ms, .. } = snapshot.clone();
        Moment { name, created_ms, size }
    }

    #[track_caller]
    fn check(volume: &Metadata, from: &Moment, to: &str, expected: Expect) {
        let to = Moment { name: to.to_owned(), ..from.clone() };
        let header = Header { volume: "disk".to_owned(), to, from: Some(from.clone()) };
        let found = base(volume, &header).map(|base| format!("continues from {}", base.name));
        expected.assert_eq(&found.unwrap_or_else(|error| error.line()));
    }

    #[test]
    fn only_the_newest_snapshot_can_be_the_base() {
        let disk = with_snapshots(1, "copy");
        let [mon, tue] = [&disk.snapshots[0], &disk.snapshots[1]].map(moment);
        check(&disk, &tue, "wed", expect!["continues from tue"]);
        check(
            &disk,
            &mon,
            "wed",
            expect![
                "the stream has the changes since disk@mon, but the newest snapshot of volume copy is tue"
            ],
        );
        check(&disk, &mon, "tue", expect!["volume copy has a snapshot tue already"]);
        for another in
            [Moment { created_ms: 5, ..tue.clone() }, Moment { size: 4096, ..tue.clone() }]
        {
            check(
                &disk,
                &another,
                "wed",
                expect![
                    "the stream has the changes since disk@tue, but the newest snapshot of volume copy is tue, a different one of that name"
                ],
            );
        }
        check(
            &volume(1, "copy", None),
            &mon,
            "tue",
            expect![
                "the stream has the changes since disk@mon, but volume copy has no snapshot; import a full stream of disk@mon first"
            ],
        );
    }

    #[test]
    fn a_volume_that_was_written_to_differs_from_its_snapshot() {
        let mut disk = with_snapshots(1, "disk");
        let tue = disk.snapshots[1].clone();
        assert!(has_head_of(&disk, &tue));
        disk.size += 4096;
        assert!(!has_head_of(&disk, &tue), "it was resized");
        disk.size = tue.size;
        disk.head.as_mut().unwrap().inode = INodeIndex(77);
        assert!(!has_head_of(&disk, &tue), "it has another checkpoint");
    }
}
