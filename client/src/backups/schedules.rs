//! Sets the schedules of volumes. Volumes that are taken together stay so if a command names them all.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use torus_backup::{Order, Plan, Schedule};
use torus_blockstore::VolumeId;
use torus_metadata::Volume;

use crate::Failure;
use crate::cluster::Cluster;

/// The groups that some volumes have for one store, or for snapshots, when they get a new schedule.
pub struct Groups {
    store: Option<String>,
    former: Vec<Vec<VolumeId>>,
    new: Vec<Vec<VolumeId>>,
    done: RefCell<BTreeSet<Vec<VolumeId>>>,
    /// Of all volumes that are not deleted.
    names: BTreeMap<VolumeId, String>,
}

impl Groups {
    /// With `together`, the volumes become one group.
    pub async fn plan(
        cluster: &Cluster,
        volumes: &[Volume],
        store: Option<String>,
        together: bool,
    ) -> Result<Self, Failure> {
        let plans = cluster.tables().await?.all::<Plan>().await?.into_iter().map(|row| row.value);
        let former: Vec<_> =
            plans.filter(|plan| plan.store == store).map(|plan| plan.volumes).collect();
        let live = cluster.volumes().await?.into_iter().filter(|it| it.retired.is_none());
        let names: BTreeMap<_, _> = live.map(|it| (it.id, it.name)).collect();
        let chosen: Vec<_> = volumes.iter().rev().map(|it| it.id).collect();
        let is_chosen = |group: &&Vec<VolumeId>| {
            group.iter().all(|id| chosen.contains(id) || !names.contains_key(id))
        };
        let new = match together {
            true => vec![chosen],
            false => former.iter().filter(is_chosen).cloned().collect(),
        };
        Ok(Self { store, former, new, done: RefCell::default(), names })
    }

    /// Sets the schedule of a volume. A group gets it with the first of its volumes that is asked for.
    pub async fn set(
        &self,
        cluster: &Cluster,
        volume: VolumeId,
        schedule: Option<&Schedule>,
    ) -> Result<(), Failure> {
        let volumes =
            self.new.iter().find(|it| it.contains(&volume)).cloned().unwrap_or(vec![volume]);
        if self.done.borrow().contains(&volumes) {
            return Ok(());
        }
        let (store, schedule) = (self.store.clone(), schedule.cloned());
        cluster.order(Order::SetSchedule { volumes: volumes.clone(), store, schedule }).await?;
        self.done.borrow_mut().insert(volumes);
        Ok(())
    }

    /// The names of the volumes that are taken together with this one from now on, and of those that no longer are.
    pub fn others(&self, volume: VolumeId) -> (Vec<&str>, Vec<&str>) {
        let others = |groups: &[Vec<VolumeId>]| -> Vec<&str> {
            let group = groups.iter().find(|it| it.contains(&volume)).into_iter().flatten();
            group
                .filter(|id| **id != volume)
                .filter_map(|id| self.names.get(id))
                .map(String::as_str)
                .collect()
        };
        let (with, mut without) = (others(&self.new), others(&self.former));
        without.retain(|name| !with.contains(name));
        (with, without)
    }
}
