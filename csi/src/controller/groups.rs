//! Snapshots of several volumes at the same moment, on whatever nodes these are used.
//!
//! All have the same name, which is the ID of the group. They are of the same moment if they also have the same time.

use std::collections::BTreeSet;

use tonic::Status;
use torus_metadata::Snapshot;
use torus_metadata::Volume;

use super::snapshots::describe;
use super::{Controller, deleted};
use crate::{missing, names, required, wire};

type Members = Vec<(Volume, Snapshot)>;

impl Controller {
    pub(super) async fn create_group(
        &self,
        request: wire::NewGroup,
    ) -> Result<wire::GroupEntry, Status> {
        let start = names::start_of_group(required("name", &request.name)?);
        let mut ids = BTreeSet::new();
        for handle in &request.volumes {
            ids.insert(self.id_of(handle).await?);
        }
        ids.first().ok_or_else(|| missing("source volumes"))?;
        let name = names::of_group(&request.name, &ids);
        let mut guards = vec![self.names.lock(&start).await];
        for id in &ids {
            guards.push(self.volumes.lock(id).await);
        }
        let is_complete = |found: &Members| {
            found.len() == ids.len()
                && found.iter().all(|(_, it)| it.created_ms == found[0].1.created_ms)
        };
        let mut found = self.snapshots_named(|it| it.starts_with(&start)).await?;
        if found.iter().any(|(_, snapshot)| snapshot.name != name) {
            return Err(Status::already_exists(format!(
                "group {} exists, of other volumes",
                request.name
            )));
        }
        if !is_complete(&found) {
            let mut volumes = Vec::new();
            for id in &ids {
                volumes.push(self.volume(*id).await?.name);
            }
            // What an interrupted request has left.
            for (volume, snapshot) in found {
                self.retire(&volume, &snapshot).await?;
            }
            self.take(&volumes, &name).await?;
            found = self.snapshots_named(|it| it == name).await?;
        }
        if !is_complete(&found) {
            return Err(Status::aborted(format!("somebody has changed the snapshots {name}")));
        }
        self.entry(&found).await
    }

    pub(super) async fn get_group(
        &self,
        request: wire::GroupId,
    ) -> Result<wire::GroupEntry, Status> {
        let found = self.members(&request).await?;
        if found.len() < request.snapshots.len() {
            return Err(Status::invalid_argument(format!(
                "group {} lacks some of these snapshots",
                request.id
            )));
        }
        self.entry(&found).await
    }

    pub(super) async fn delete_group(
        &self,
        request: wire::GroupId,
    ) -> Result<wire::Nothing, Status> {
        let delete = async {
            for (volume, snapshot) in self.members(&request).await? {
                let _guard = self.volumes.lock(volume.id).await;
                deleted(self.retire(&volume, &snapshot).await)?;
            }
            Ok(())
        };
        deleted(delete.await)
    }

    /// At least one, and only those that the request names, if it names any.
    async fn members(
        &self,
        wire::GroupId { id, snapshots }: &wire::GroupId,
    ) -> Result<Members, Status> {
        required("group snapshot ID", id)?;
        let handles = self.handles().await?;
        let found = self.snapshots_named(|name| name == id && names::is_of_group(name)).await?;
        let is_named = |(volume, it): &(Volume, Snapshot)| {
            snapshots.contains(&handles.of_snapshot(volume.id, it.id))
        };
        match found.is_empty() {
            true => Err(Status::not_found(format!("this controller has no group {id}"))),
            false if snapshots.is_empty() || found.iter().all(is_named) => Ok(found),
            false => {
                Err(Status::invalid_argument(format!("group {id} has other snapshots than these")))
            }
        }
    }

    async fn entry(&self, members: &Members) -> Result<wire::GroupEntry, Status> {
        let handles = self.handles().await?;
        let snapshots: Vec<_> =
            members.iter().map(|(volume, it)| describe(handles, volume.id, it)).collect();
        let (id, created) = (snapshots[0].group.clone(), snapshots[0].created);
        Ok(wire::GroupEntry { group: Some(wire::Group { id, snapshots, created, is_ready: true }) })
    }
}
