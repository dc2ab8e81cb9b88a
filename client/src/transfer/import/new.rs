//! The new volume that an import fills.
//!
//! It has a temporary name and is renamed at the end, so that an incomplete volume is never mistaken for a
//! complete one. It is deleted if the import fails or is interrupted. If the process is killed, it stays
//! until somebody deletes it.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use torus_blockstore::VolumeId;
use torus_metadata::{Command, FeatureLevel, Queries, Refusal, VolumeSetting};
use torus_volume::Volume;

use super::fill::fill;
use crate::advice::refused;
use crate::cluster::{Cluster, wait_for};
use crate::name::temporary_name;
use crate::observer::Observer;
use crate::stream::Moment;
use crate::text::{count, of_class, on_host};
use crate::transfer::import::Import;
use crate::volumes::creation;
use crate::volumes::opening::{interrupted, open};
use crate::volumes::operations::warn_of_new;
use crate::volumes::rules::is_writable;
use crate::{Code, Failure};

/// How long to wait until the volume can be deleted after a failure: its session has to end.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(15);

/// A volume that is being filled and has a temporary name.
pub(super) struct New<'a> {
    cluster: &'a Cluster,
    name: &'a str,
    temporary: String,
    volume: VolumeId,
    /// Gives the volume its class back, if it is filled on its cold class. Its content need not fit the other one.
    own_class: Option<VolumeSetting>,
}

impl<'a> New<'a> {
    /// Creates the volume; fails if there is one with its name.
    pub(super) async fn create(
        cluster: &'a Cluster,
        arguments: &'a Import,
        size: u64,
        observer: &dyn Observer,
    ) -> Result<Self, Failure> {
        let Import { name, layers, compression, tiers, .. } = arguments;
        if cluster.query(|meta| meta.volume_by_name(name)).await?.is_some() {
            return Err(refused(&Refusal::VolumeExists { name: name.to_owned() }));
        }
        let temporary = temporary_name(name);
        let settings: Vec<_> = compression
            .wanted()
            .map(VolumeSetting::Compress)
            .into_iter()
            .chain(tiers.all())
            .collect();
        let new = creation::NewVolume { name: temporary.clone(), size, settings: settings.clone() };
        let ring = cluster.ring().await?;
        let mut volume = creation::create(cluster, new, layers).await?;
        let mut created = Self { cluster, name, temporary, volume: volume.id, own_class: None };
        // Only now is the number of copies known: the metadata fills in the defaults.
        if !is_writable(&volume, &ring) {
            let copies = count(volume.copies(&ring), "copy");
            let why = format!("the cluster has too few disks to write a volume with {copies}");
            let hint = "add disks, or choose a lower --copies";
            return Err(created.delete(Failure::new(Code::WrongState, why).with_hint(hint)).await);
        }
        if let Err(failure) = created.use_cold_class(&volume).await {
            return Err(created.delete(failure).await);
        }
        volume.name.clone_from(name);
        warn_of_new(cluster, &volume, &settings, observer).await;
        Ok(created)
    }

    /// Opens the volume for `work`, takes a snapshot if one is wanted, and renames the volume. If
    /// anything fails, the volume is deleted.
    pub(super) async fn fill<T>(
        self,
        snapshot: Option<&Moment>,
        stop: &CancellationToken,
        work: impl AsyncFnOnce(&Volume) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let filling = async {
            let opening = async {
                let connection = self.cluster.connect_for_blocks().await?;
                let volume = open(&connection, &self.temporary).await?;
                Ok::<_, Failure>((connection, volume))
            };
            let opened = stop.run_until_cancelled(opening).await;
            let (_connection, volume) = opened.ok_or_else(interrupted)??;
            fill(&volume, snapshot, stop, work).await
        };
        let filled = filling.await;
        self.end(filled).await
    }

    /// Like [`fill`](Self::fill), for `work` that opens the volume itself, by its temporary name.
    pub(super) async fn fill_by_name<T>(
        self,
        stop: &CancellationToken,
        work: impl AsyncFnOnce(&str) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let working = stop.run_until_cancelled(work(&self.temporary)).await;
        self.end(working.unwrap_or_else(|| Err(interrupted()))).await
    }

    /// A class that is too small for now could not be set again, so such a volume is filled like any other.
    async fn use_cold_class(&mut self, volume: &torus_metadata::Volume) -> Result<(), Failure> {
        let classes = &volume.classes;
        let Some(cold) = classes.cold() else { return Ok(()) };
        let ring = self.cluster.ring().await?;
        if ring.check_classes(classes, volume.copies(&ring), None).is_ok() {
            self.change(VolumeSetting::Class(Some(cold.clone()))).await?;
            self.own_class = Some(VolumeSetting::Class(classes.class.clone()));
        }
        Ok(())
    }

    async fn change(&self, setting: VolumeSetting) -> Result<(), Failure> {
        let change = Command::ChangeVolume { volume: self.volume, settings: vec![setting] };
        self.cluster.execute(change).await.map(drop)
    }

    async fn restore_class(&self) -> Result<(), Failure> {
        if let Some(class) = &self.own_class {
            // The data stays where it is until it is cold.
            self.change(class.clone()).await?;
            if self.cluster.query(Queries::level).await? >= FeatureLevel::ROOM {
                self.cluster.execute(Command::CoolNow(self.volume)).await?;
            }
        }
        Ok(())
    }

    async fn end<T>(self, result: Result<T, Failure>) -> Result<T, Failure> {
        let done = match result {
            Ok(done) => done,
            Err(failure) => return Err(self.delete(self.name_full_peers(failure).await).await),
        };
        let restored = self.restore_class().await;
        let (name, to) = (self.temporary.clone(), self.name.to_owned());
        if let Err(failure) = self.cluster.execute(Command::RenameVolume { name, to }).await {
            return Err(self.delete(failure).await);
        }
        let hint = format!(
            "the import is complete: run 'torusctl volume set {} --class CLASS'",
            self.name
        );
        restored.map(|()| done).map_err(|failure| failure.with_hint(hint))
    }

    /// Once the volume is deleted, `status` no longer shows which peers were full.
    async fn name_full_peers(&self, failure: Failure) -> Failure {
        if failure.code() != Code::NoSpace {
            return failure;
        }
        let Ok((volume, ring)) =
            tokio::try_join!(self.cluster.volume(&self.temporary), self.cluster.ring())
        else {
            return failure;
        };
        let layout = volume.layout(&ring);
        let which = of_class(" of the class ", &layout) + &on_host(&layout);
        if which.is_empty() {
            return failure;
        }
        Failure::new(Code::NoSpace, format!("the disks{which} are full"))
            .with_hint("delete data or add disks there, or choose another class or home")
    }

    /// Deletes the volume after a failure; returns the error to report.
    async fn delete(&self, failure: Failure) -> Failure {
        let deleted = wait_for(RELEASE_TIMEOUT, async || {
            let delete = Command::DeleteVolume { volume: self.volume, force: true };
            match self.cluster.attempt(delete).await? {
                Ok(_) | Err(Refusal::NoSuchVolumeId { .. }) => Ok(Some(())),
                Err(Refusal::InUse { .. }) => Ok(None),
                Err(refusal) => Err(refused(&refusal)),
            }
        });
        if matches!(deleted.await, Ok(Some(()))) {
            return failure;
        }
        let name = &self.temporary;
        failure.with_hint(format!(
            "the incomplete volume {name} is left: 'torusctl volume delete --force {name}' deletes it"
        ))
    }
}
