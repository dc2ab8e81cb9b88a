//! What `torusctl mirror` has a daemon do.

use std::time::Duration;

use tokio::time::timeout;
use torus_blockstore::VolumeId;
use torus_metadata_core::{Feed, Refusal, Volume, VolumeEdit};
use uuid::Uuid;

use super::driver::note_name;
use super::{Mirror, Role};
use crate::agent::find_snapshot;
use crate::error::Result;
use crate::ids::random;
use crate::orders::{check_group, check_name};
use crate::tables::insert;
use crate::{Agent, Description, Error, Job, Point, Row, Work};

/// How long an order waits for a store that it can do without.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

impl Mirror {
    pub(super) fn new(cluster: Uuid, store: &str, volumes: Vec<Volume>, every_ms: u64) -> Self {
        Self {
            id: random(),
            cluster,
            side: 1,
            store: store.to_owned(),
            volumes: volumes.iter().map(|it| it.id).collect(),
            descriptions: volumes.into_iter().map(Description::of).collect(),
            every_ms,
            term: 1,
            role: Role::Primary,
            common: None,
            outgoing: None,
            incoming: None,
            is_removed: false,
        }
    }
}

impl Agent {
    pub(super) async fn mirror(&self, name: &str) -> Result<Row<Mirror>> {
        self.tables.get(name).await?.ok_or_else(|| Error::NoSuchMirror { name: name.to_owned() })
    }

    pub(crate) async fn add_mirror(
        &self,
        name: &str,
        store: &str,
        ids: &[VolumeId],
        every_ms: u64,
    ) -> Result<()> {
        check_name(name)?;
        check_group(ids)?;
        if !(1000..=86_400_000).contains(&every_ms) {
            return Err(Error::Invalid { what: "--every", why: "it must be from 1s to 24h" });
        }
        let volumes = self.volumes(ids).await?;
        if volumes.iter().any(|it| it.retired.is_some() || it.is_incomplete) {
            let why = "a volume is deleted, or its restore or import was cancelled; leave it out";
            return Err(Error::Mirror { name: name.to_owned(), why });
        }
        if let Some(fed) =
            volumes.iter().find(|it| it.feed.as_ref().is_some_and(|feed| *feed != Feed::Standby))
        {
            return Err(Refusal::NotFilled { name: fed.name.clone() }.into());
        }
        self.begin_mirror(
            name,
            Mirror::new(self.global.cluster, store, volumes, every_ms),
            Vec::new(),
        )
        .await
    }

    /// Returns warnings.
    pub(crate) async fn follow_mirror(&self, name: &str, store: &str) -> Result<Vec<String>> {
        check_name(name)?;
        let first = self.store(store).await?.get::<Mirror>(&note_name(name, 1)).await?;
        let first = first
            .filter(|it| !it.is_removed)
            .ok_or_else(|| Error::NoSuchMirror { name: name.to_owned() })?;
        if first.common.is_some() {
            let why = "it has or had a standby; for a new one, remove the mirror and add it again";
            return Err(Error::Mirror { name: name.to_owned(), why });
        }
        let (mut descriptions, mut warnings) = (first.descriptions.clone(), Vec::new());
        for volume in &mut descriptions {
            warnings.extend(self.fit_layout(volume).await?);
        }
        let edits = self.creations(descriptions, &Feed::Standby).await?;
        let (cluster, volumes) = (self.global.cluster, edits.iter().map(|(id, _)| *id).collect());
        let own = Mirror {
            cluster,
            side: 2,
            store: store.to_owned(),
            volumes,
            ..first.following(&first, None)
        };
        self.begin_mirror(name, own, edits).await.map(|()| warnings)
    }

    async fn begin_mirror(
        &self,
        name: &str,
        own: Mirror,
        mut edits: Vec<(VolumeId, VolumeEdit)>,
    ) -> Result<()> {
        let settings = self.settings(&own.store).await?;
        for row in self.tables.all::<Mirror>().await? {
            if row.key == name || row.value.volumes.iter().any(|id| own.volumes.contains(id)) {
                return Err(row.error("it exists already, with this name or one of these volumes"));
            }
        }
        if self.tables.get::<Job>(&Mirror::job_key(name)).await?.is_some() {
            let why = "it was removed, but its former store does not know yet; see 'torusctl \
                       backup status', or use another --name";
            return Err(Error::Mirror { name: name.to_owned(), why });
        }
        let store = self.store(&own.store).await?;
        store.check_writable()?;
        if store.settings.is_append_only {
            let why =
                "it must delete what it has sent, but the store is append-only; use another store";
            return Err(Error::Mirror { name: name.to_owned(), why });
        }
        for side in own.side..=2 {
            if store
                .get::<Mirror>(&note_name(name, side))
                .await?
                .is_some_and(|it| it.cluster != own.cluster)
            {
                let why = "another cluster uses this name in the store; remove the mirror there, \
                           or add one with another --name";
                return Err(Error::Mirror { name: name.to_owned(), why });
            }
        }
        edits.extend(
            self.owner_edits(&own.volumes, VolumeEdit::SetMirror(Some(name.to_owned()))).await?,
        );
        let job = Job::new(Work::Mirror(name.to_owned()), own.volumes.clone(), Some(&own.store));
        self.tables
            .commit_with(
                vec![settings.save(), insert(name, &own), insert(&Mirror::job_key(name), &job)],
                edits,
            )
            .await?;
        // The job does this too, but the other side may look at once.
        store.put(&note_name(name, own.side), &own).await
    }

    pub(crate) async fn promote(&self, name: &str, force: bool) -> Result<()> {
        let mut row = self.mirror(name).await?;
        let other = async { row.other(&self.store(&row.value.store).await?).await };
        // The store may be lost together with the other side.
        let other = if force {
            timeout(STORE_TIMEOUT, other).await.ok().and_then(Result::ok).flatten()
        } else {
            other.await?
        };
        let promoted = row.value.promoted(other.as_ref(), force).map_err(|why| row.error(why))?;
        let edits = self.releases(&row).await?;
        row.value = promoted;
        row.commit(self, edits).await
    }

    /// The edits that let the volumes be opened. A standby drops the changes that are not complete.
    pub(super) async fn releases(&self, row: &Row<Mirror>) -> Result<Vec<(VolumeId, VolumeEdit)>> {
        let resets = match row.value.role {
            Role::Standby => match row.resets(self).await {
                // Before level 9, admins could delete it. The heads are at the common point until changes arrive.
                Err(Error::SnapshotGone { .. }) if row.value.incoming.is_none() => Vec::new(),
                resets => resets?,
            },
            _ => Vec::new(),
        };
        Ok([resets, row.for_all(&VolumeEdit::Release)].concat())
    }

    pub(crate) async fn demote(&self, name: &str, discard: bool) -> Result<()> {
        let mut row = self.mirror(name).await?;
        let mut edits = Vec::new();
        match row.value.role {
            Role::Standby | Role::Demoted(_) => return Ok(()),
            Role::Superseded if !discard => {
                return Err(row.error(
                    "this side has writes that the other lacks; --discard drops them, 'torusctl \
                     mirror remove' keeps them",
                ));
            }
            Role::Superseded => {
                let other = row.other(&self.store(&row.value.store).await?).await?;
                if other.as_ref().is_some_and(|it| it.is_removed) {
                    return Err(row.error(
                        "it was removed on the other side; run 'torusctl mirror remove' here too",
                    ));
                }
                let rejoined = other.and_then(|other| row.value.rejoined(&other));
                row.value = rejoined.ok_or_else(|| {
                    row.error(
                        "the sides have no snapshot in common; remove it on both, and add it again",
                    )
                })?;
                edits = row.resets(self).await?;
            }
            Role::Primary => {
                for Volume { name, lock, .. } in self.volumes(&row.value.volumes).await? {
                    if let Some(lock) = lock {
                        return Err(Refusal::InUse {
                            name,
                            owner: format!("{}; stop that program first", lock.owner),
                        }
                        .into());
                    }
                }
                let last = Point::now();
                let name = row.snapshot_name(&last);
                self.snapshot(&row.value.volumes, &name, last.at_ms, row.owner()).await?;
                for volume in self.volumes(&row.value.volumes).await? {
                    // The job deletes it if it has recorded a newer one meanwhile.
                    let snapshot = find_snapshot(&volume, &name).map_err(|_| Refusal::Conflict)?;
                    edits.push((volume.id, VolumeEdit::Demote(Some(snapshot.id))));
                }
                row.value.role = Role::Demoted(last);
            }
        }
        row.commit(self, edits).await
    }
}
