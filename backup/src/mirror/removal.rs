//! Removes one side of a mirror.

use torus_blockstore::VolumeId;
use torus_metadata_core::{Command, Queries, Volume, VolumeEdit};

use super::driver::note_name;
use super::{Mirror, Role};
use crate::error::Result;
use crate::tables::insert;
use crate::task::REPORT_INTERVAL;
use crate::{Agent, Error, Job, Row, Work};

impl Agent {
    /// Returns what users should know, and what is left to do by hand.
    pub(crate) async fn remove_mirror(&self, name: &str) -> Result<Vec<String>> {
        let (mut row, all) = (self.mirror(name).await?, self.tables.0.volumes().await?);
        let (trashed, live): (Vec<_>, Vec<_>) = (row.value.volumes.iter())
            .filter_map(|id| all.volumes.get(id))
            .partition(|it| it.trashed.is_some());
        if trashed.iter().any(|it| it.feed.is_some()) {
            return Err(row.error("one of its volumes is in the trash; undelete or purge it first"));
        }
        row.value.volumes = live.iter().map(|it| it.id).collect();
        let mut warnings = Vec::new();
        if row.value.role == Role::Standby && row.value.common.is_none() {
            // They stay standbys until they are deleted, so nobody takes their zeros for data.
            self.forget(&row, Vec::new()).await?;
            for volume in live {
                warnings.push(self.delete_without_copy(volume).await);
            }
            row.value.volumes.clear();
        } else {
            let releases = match self.releases(&row).await {
                Err(Error::SnapshotGone { .. }) => {
                    warnings.push(
                        "Its last complete copy was deleted, so its volumes may have a mix of two \
                         copies."
                            .to_owned(),
                    );
                    row.for_all(&VolumeEdit::Release)
                }
                releases => releases?,
            };
            self.forget(&row, releases).await?;
        }
        // Its job stops meanwhile, and closes the snapshots.
        tokio::time::sleep(2 * REPORT_INTERVAL).await;
        let left = self.leave_store(&row).await;
        if let Err(error) = left {
            warnings.push(self.leave_later(&row, &error).await?);
        }
        row.tidy_snapshots(self, true).await.map(|()| warnings)
    }

    /// Deletes the record and the job, together with edits of volumes.
    async fn forget(&self, row: &Row<Mirror>, edits: Vec<(VolumeId, VolumeEdit)>) -> Result<()> {
        let job = self.tables.get::<Job>(&Mirror::job_key(&row.key)).await?;
        let records = job.iter().map(Row::delete).chain([row.delete()]).collect();
        let freed = self.owner_edits(&row.value.volumes, VolumeEdit::SetMirror(None)).await?;
        self.tables.commit_with(records, [freed, edits].concat()).await.map(drop)
    }

    async fn delete_without_copy(&self, Volume { id, name, .. }: &Volume) -> String {
        match self.tables.0.execute(Command::DeleteVolume { volume: *id, force: true }).await {
            Ok(_) => format!("Volume {name} had no complete copy yet, and was deleted."),
            Err(error) => format!("Volume {name} has no complete copy; delete it: {error}"),
        }
    }

    /// Leaves it to a job to tell the other side. Returns the warning.
    async fn leave_later(&self, row: &Row<Mirror>, error: &Error) -> Result<String> {
        let (own, key) = (&row.value, Mirror::job_key(&row.key));
        // Older peers would not know what that job is for.
        let next = if self.has_owners().await? {
            let job =
                Job::new(Work::Mirror(row.key.clone()), own.volumes.clone(), Some(&own.store));
            let job = Job { removed: Some(Box::new(own.clone())), ..job };
            self.tables.commit(vec![insert(&key, &job)]).await?;
            "This cluster tries again until the store is back or is removed".to_owned()
        } else {
            let (note, folder) = (note_name(&row.key, own.side), own.folder());
            format!(
                "Remove the mirror there, and then delete {note} and data/{folder} in the store"
            )
        };
        Ok(format!(
            "The other cluster was not told, and keeps writing if it was the primary. {next}: {}",
            error.line()
        ))
    }

    /// Deletes what a removed side has in the store.
    pub(super) async fn leave_store(&self, row: &Row<Mirror>) -> Result<()> {
        let (own, store) = (&row.value, self.store(&row.value.store).await?);
        let (note, other) = (note_name(&row.key, own.side), row.other(&store).await?);
        if store.get::<Mirror>(&note).await?.is_some_and(|it| it.cluster == own.cluster) {
            if other.as_ref().is_some_and(|other| own.must_shut_out(other)) {
                store
                    .put(&note, &Mirror { is_removed: true, outgoing: None, ..own.clone() })
                    .await?;
            } else {
                store.delete([note]).await?;
            }
        }
        if let Some(other) = other.filter(|it| it.is_removed) {
            store.delete([note_name(&row.key, other.side)]).await?;
        }
        store.delete(store.folder(&own.folder()).data().await?).await
    }
}
