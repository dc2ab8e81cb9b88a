//! Orders about the schedules of volumes, and about the defaults.

use torus_blockstore::VolumeId;
use torus_metadata_core::{FeatureLevel, Queries, RecordEdit};

use super::{Proposal, check_group};
use crate::error::Result;
use crate::ids::random_name;
use crate::tables::insert;
use crate::world::now_ms;
use crate::{
    Agent, DayStart, Error, Plan, PlanKind, Row, Schedule, Series, StoreSettings, defaults,
};

/// What an order gives to volumes.
pub(super) enum Setting<'a> {
    Own(&'a Schedule, Option<&'a DayStart>),
    Off,
    Inherit,
}

impl Agent {
    /// The plans for a store or for snapshots, and the edit that keeps the store from being removed meanwhile.
    async fn plans_for(&self, store: Option<&str>) -> Result<(Vec<Row<Plan>>, Vec<RecordEdit>)> {
        let mut edits = Vec::new();
        if let Some(store) = store {
            edits.push(self.writing_to(store).await?);
        }
        let mut plans = self.tables.all::<Plan>().await?;
        plans.retain(|it| it.value.store.as_deref() == store);
        Ok((plans, edits))
    }

    pub(super) async fn set_schedule(
        &self,
        volumes: &[VolumeId],
        store: Option<&str>,
        setting: Setting<'_>,
    ) -> Result<()> {
        check_group(volumes)?;
        let ((plans, mut edits), store) = (self.plans_for(store).await?, store.map(str::to_owned));
        let mut new = Vec::new();
        match setting {
            Setting::Own(schedule, start) => {
                let former =
                    plans.iter().find(|it| it.value.volumes.iter().any(|id| volumes.contains(id)));
                let day_start =
                    start.or(former.and_then(|it| it.value.day_start.as_ref())).cloned();
                let plan =
                    Plan { day_start, ..Plan::new(volumes.to_vec(), schedule.clone(), store) };
                new.push(
                    former.iter().fold(plan, |plan, former| plan.after(&former.value, now_ms())),
                );
            }
            Setting::Off if self.tables.0.level().await? >= FeatureLevel::DEFAULT_SCHEDULES => {
                new.extend(volumes.iter().map(|id| exemption(*id, store.clone())));
            }
            Setting::Off | Setting::Inherit => {}
        }
        let inherits = matches!(setting, Setting::Inherit);
        for mut row in
            plans.into_iter().filter(|it| !inherits || it.value.kind != PlanKind::Inherited)
        {
            let plan = &mut row.value;
            // The same group keeps its plan, so a script that sets it again and again causes no copies.
            if let Some(same) = new.pop_if(|it| it.volumes == volumes && plan.volumes == volumes) {
                let has_waited =
                    plan.kind == PlanKind::Inherited && plan.last_ms == plan.created_ms;
                *plan = Plan {
                    created_ms: plan.created_ms,
                    last_ms: if has_waited { 0 } else { plan.last_ms },
                    ..same
                };
                edits.push(row.save());
            } else if plan.volumes.extract_if(.., |id| volumes.contains(id)).count() > 0 {
                edits.push(row.shrunk());
                edits.extend(self.end_failing_job(&row.key).await?);
            } else if matches!(plan.kind, PlanKind::Exemption(id) if volumes.contains(&id)) {
                edits.push(row.delete());
            }
        }
        edits.extend(new.iter().map(|plan| insert(&random_name(), plan)));
        self.tables.commit(edits).await?;
        if inherits { self.settle_defaults().await } else { Ok(()) }
    }

    pub(super) async fn propose(
        &self,
        volume: Option<VolumeId>,
        proposal: &Proposal,
    ) -> Result<()> {
        let Proposal { snapshots, backups, store, day_start } = proposal;
        let mut wanted: Vec<_> = snapshots.iter().map(|it| (None, it)).collect();
        if let Some(schedule) = backups {
            let stores = self.proposed_stores(store.as_deref(), schedule).await?;
            wanted.extend(stores.into_iter().map(|name| (Some(name), schedule)));
        }
        let Some(volume) = volume else { return Ok(()) };
        for (store, schedule) in wanted {
            let (plans, mut edits) = self.plans_for(store.as_deref()).await?;
            let is_decided = |it: &Row<Plan>| match it.value.kind {
                PlanKind::Own => it.value.volumes.contains(&volume),
                ref kind => *kind == PlanKind::Exemption(volume),
            };
            let series = self
                .tables
                .get::<Series>(&Series::key(store.as_deref().unwrap_or(""), volume))
                .await?;
            if series.is_none() && !plans.iter().any(is_decided) {
                let plan = match schedule.is_empty() {
                    true => exemption(volume, store),
                    false => Plan {
                        day_start: day_start.clone(),
                        ..Plan::new(vec![volume], schedule.clone(), store)
                    },
                };
                // It first runs when its next period begins: the volume is empty, and a node is about to open it.
                edits.push(insert(&random_name(), &Plan { last_ms: plan.created_ms, ..plan }));
                self.tables.commit(edits).await?;
            }
        }
        Ok(())
    }

    /// The stores that the backups of a storage class apply to. Only an exemption may apply to several, or to none.
    async fn proposed_stores(
        &self,
        named: Option<&str>,
        schedule: &Schedule,
    ) -> Result<Vec<String>> {
        let mut stores = self.tables.all::<StoreSettings>().await?;
        stores.retain(|it| !it.value.is_read_only && named.is_none_or(|name| name == it.key));
        let (what, why) = match (stores.len(), named) {
            (1, _) => return Ok(vec![stores.remove(0).key]),
            (_, None) if schedule.is_empty() => {
                return Ok(stores.into_iter().map(|it| it.key).collect());
            }
            (0, None) => (
                "the parameter backups",
                "there is no writable store; add one with 'torusctl backup store add URL'",
            ),
            _ => (
                "the parameter backupStore",
                "it must name one of the stores that 'torusctl backup store list' shows as writable",
            ),
        };
        Err(Error::Invalid { what, why })
    }

    /// Without a schedule, it removes the default.
    pub(super) async fn set_default(
        &self,
        label: Option<&str>,
        store: Option<&str>,
        schedule: Option<&Schedule>,
        start: Option<&DayStart>,
    ) -> Result<()> {
        let ((mut former, mut edits), kind) =
            (self.plans_for(store).await?, PlanKind::Default(label.map(str::to_owned)));
        former.retain(|it| it.value.kind == kind);
        if schedule.is_none() && label.is_some() && former.is_empty() {
            let why = "it has no default to remove; 'torusctl volume set VOLUME --backups off' \
                       exempts a volume from that of the cluster";
            return Err(Error::Invalid { what: "the label", why });
        }
        edits.extend(former.iter().map(Row::delete));
        if let Some(schedule) = schedule {
            let day_start =
                start.or(former.first().and_then(|it| it.value.day_start.as_ref())).cloned();
            let plan = Plan {
                kind,
                day_start,
                ..Plan::new(Vec::new(), schedule.clone(), store.map(str::to_owned))
            };
            edits.push(insert(&random_name(), &plan));
        }
        self.tables.commit(edits).await?;
        self.settle_defaults().await
    }

    /// Applies the defaults now, so that the next command sees their effect. The first peer does the same.
    async fn settle_defaults(&self) -> Result<()> {
        let (volumes, mut plans) = (self.tables.0.volumes().await?.volumes, Default::default());
        for _ in 0..=volumes.len() {
            self.tables.refresh(&mut plans).await?;
            match self.apply_defaults(defaults::edits(&plans.1, &volumes, now_ms())).await {
                Ok(false) => break,
                Err(error) if !error.is_conflict() => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}

/// The plan that keeps the defaults away from a volume.
fn exemption(volume: VolumeId, store: Option<String>) -> Plan {
    Plan { kind: PlanKind::Exemption(volume), ..Plan::new(Vec::new(), Schedule::default(), store) }
}
