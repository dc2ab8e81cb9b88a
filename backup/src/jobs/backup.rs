//! The job of a backup. Its first part takes the snapshots, the next ones each send a share, and the last one writes
//! the manifests and deletes what has expired. The snapshots stay as the base of the next backup.

use torus_blockstore::Size;
use torus_metadata_core::{FeatureLevel, Queries, SnapshotOwner, Volume};
use torus_upkeep::VolumeHost;
use torus_volume::PAGE;

use crate::agent::find_snapshot;
use crate::error::Result;
use crate::job::Begun;
use crate::segment::{Root, SEGMENT_PAGES};
use crate::send::Sender;
use crate::series::Folder;
use crate::store::Store;
use crate::tables::{insert, retry_on_conflict};
use crate::task::Task;
use crate::{Description, Error, Job, Manifest, Part, Plan, Point, Row, Series, Work};

/// Peers that send one backup.
const SHARES_MAX: usize = 8;
/// The least data in a volume for each peer that sends it.
const SHARE_BYTES: u64 = 1 << 20;

/// How many peers can usefully send a volume: one for each segment, unless it is nearly empty.
fn shares_of(volume: &Volume) -> u64 {
    let own = volume.head.as_ref().map_or(0, |head| head.used_bytes);
    let data = if volume.parent.is_some() { volume.size } else { own };
    volume.size.div_ceil(SEGMENT_PAGES * u64::from(PAGE)).min(1 + data / SHARE_BYTES)
}

fn snapshot_name(task: &Task, point: &Point) -> String {
    Series::prefix(task.store()) + &point.name
}

pub(super) async fn begin(task: &Task, is_full: bool) -> Result<()> {
    let (agent, ids) = (&task.agent, &task.job.value.volumes);
    let (number, all) = retry_on_conflict(async || claim(task).await).await?;
    // The store comes first: while it fails, no snapshots pile up.
    let (store, volumes) = (agent.store(task.store()).await?, agent.volumes(ids).await?);
    let mut bases = Vec::new();
    for (mut series, volume) in all.into_iter().zip(&volumes) {
        if store.folder(&series.folder).has_reached(number).await? {
            series = leave_folder(task, series).await?;
        }
        let has_snapshot = |point| find_snapshot(volume, &snapshot_name(task, point)).is_ok();
        let last = series
            .last
            .as_ref()
            .filter(|it| !is_full && it.number >= series.trusted_from && has_snapshot(&it.point));
        let folder = store.folder(&series.folder);
        let root = match folder.begin(number, last.map(|it| it.number)).await {
            Err(error) if error.is_damage() => return start_again(task, &error).await,
            root => root?,
        };
        bases.push(last.map(|it| it.point.clone()).zip(root));
    }
    let point = Point::now();
    agent
        .snapshot(
            ids,
            &snapshot_name(task, &point),
            point.at_ms,
            SnapshotOwner::Backup(task.store().to_owned()),
        )
        .await?;
    agent.tables.update(&task.job.key, |plan: &mut Plan| plan.last_ms = point.at_ms).await?;
    // The snapshots have moved the heads.
    let useful: u64 = agent.volumes(ids).await?.iter().map(shares_of).sum();
    let peers = agent.share().map_or(1, |share| share.peers());
    let shares = (0..useful).take(SHARES_MAX.min(peers)).count();
    let begun = Begun { point, number, bases };
    task.end_part(|job| {
        job.work = Work::Backup { is_full, begun: Some(begun.clone()) };
        job.parts.resize(if shares > 1 { shares + 2 } else { 2 }, Part::default());
    })
    .await
}

/// Takes the series of all volumes, unless another job has one. Returns the number of the new backup too.
async fn claim(task: &Task) -> Result<(u64, Vec<Series>)> {
    let (tables, own) = (&task.agent.tables, task.own().await?);
    let (mut edits, mut all) = (vec![own.save()], Vec::new());
    for &volume in &own.value.volumes {
        let (key, job) = (Series::key(task.store(), volume), (own.key.clone(), own.value.id));
        if let Some(mut row) = tables.get::<Series>(&key).await? {
            let (key, id) = std::mem::replace(&mut row.value.job, job);
            if let Some(earlier) =
                tables.get::<Job>(&key).await?.filter(|it| it.value.id == id && id != own.value.id)
            {
                return Err(earlier
                    .value
                    .failure
                    .map_or(Error::NotNow, |(_, failure)| Error::Behind { failure }));
            }
            row.value.is_ending = false;
            edits.push(row.save());
            all.push(row.value);
        } else {
            let series = Series::new(task.store(), volume, job);
            edits.push(insert(&key, &series));
            all.push(series);
        }
    }
    Ok((tables.commit(edits).await?.0, all))
}

/// The folder has backups that this cluster has forgotten: it was rolled back, for example with its virtual machines. New ones
/// would count as older than those, and expire first. So they get a folder of their own.
async fn leave_folder(task: &Task, former: Series) -> Result<Series> {
    let (tables, key) = (&task.agent.tables, Series::key(task.store(), former.volume));
    let series = Series::new(task.store(), former.volume, former.job);
    retry_on_conflict(async || {
        let row = tables.get(&key).await?.ok_or(Error::SeriesGone)?;
        tables
            .commit(vec![task.own().await?.save(), Row { value: series.clone(), ..row }.save()])
            .await
    })
    .await?;
    let why = "sends everything again, because this cluster was rolled back; the former backups \
               stay until you delete them";
    task.event("restarted", why).await;
    Ok(series)
}

/// Makes a full backup of one that would build on damaged objects.
async fn start_again(task: &Task, error: &Error) -> Result<()> {
    task.event(
        "damaged",
        &format!(
            "sends everything again, because {error}; 'torusctl backup verify' checks the older \
             ones"
        ),
    )
    .await;
    task.update(|job| {
        (job.work, job.parts) = (Work::Backup { is_full: true, begun: None }, vec![Part::default()])
    })
    .await
}

pub(super) async fn send(task: &Task, begun: &Begun) -> Result<()> {
    let (agent, job) = (&task.agent, &task.job.value);
    let mut series = Vec::new();
    for volume in &job.volumes {
        let found = agent.tables.get::<Series>(&Series::key(task.store(), *volume)).await?;
        series.push(found.filter(|it| it.value.job.1 == job.id).ok_or(Error::SeriesGone)?);
    }
    let (volumes, store) = (agent.volumes(&job.volumes).await?, agent.store(task.store()).await?);
    let backup = Backup { task, begun, store, volumes, series };
    let sent = if task.part + 1 < job.parts.len() {
        backup.send_share().await
    } else {
        backup.finish().await
    };
    let Err(error) = &sent else { return sent };
    match (error.lost_object(), &job.work) {
        (None, _) => sent,
        (Some(_), Work::Backup { is_full: false, .. }) => start_again(task, error).await,
        (Some(name), _) if backup.store.settings.is_append_only => {
            Err(Error::LostForGood { name: name.to_owned() })
        }
        // It counts as a failure, so a store that keeps losing objects is reported.
        (Some(name), _) => {
            for at in 0..backup.volumes.len() {
                backup.folder(at).forget_progress(begun.number, name).await?;
            }
            sent
        }
    }
}

struct Backup<'a> {
    task: &'a Task,
    begun: &'a Begun,
    store: Store,
    volumes: Vec<Volume>,
    series: Vec<Row<Series>>,
}

impl Backup<'_> {
    fn folder(&self, at: usize) -> Folder<'_> {
        self.store.folder(&self.series[at].value.folder)
    }

    async fn sender(&self, at: usize) -> Result<Sender<'_>> {
        let (task, folder, volume) = (self.task, self.folder(at), &self.volumes[at]);
        let snapshot = task.reader(volume, &snapshot_name(task, &self.begun.point)).await?;
        let (base, former) = match &self.begun.bases[at] {
            Some((point, root)) => (
                Some(task.reader(volume, &snapshot_name(task, point)).await?),
                folder.root(*root).await?,
            ),
            None => (None, Root::new()),
        };
        Ok(Sender { task, folder, number: self.begun.number, snapshot, base, former: Some(former) })
    }

    async fn send_share(&self) -> Result<()> {
        let (share, shares) =
            (self.task.part as u64 - 1, self.task.job.value.parts.len() as u64 - 2);
        for at in 0..self.volumes.len() {
            self.sender(at)
                .await?
                .send_share(|segment| (segment + at as u64) % shares == share)
                .await?;
        }
        self.task.end_part(|_| {}).await
    }

    async fn finish(&self) -> Result<()> {
        let (task, tables) = (self.task, &self.task.agent.tables);
        let (plans, mut manifests) = (tables.all::<Plan>().await?, Vec::new());
        for at in 0..self.volumes.len() {
            manifests.push(match self.folder(at).manifest(self.begun.number).await? {
                Some(written) => written,
                None => self.manifest(at, &plans).await?,
            });
        }
        self.set_ending(true).await?;
        for (at, manifest) in manifests.iter().enumerate() {
            if let Err(error) = self.folder(at).end(manifest).await {
                // The store may be full, and cancelling must then free it.
                return self.set_ending(false).await.and(Err(error));
            }
        }
        let plan = tables.get::<Plan>(&task.job.key).await?;
        for (at, manifest) in manifests.iter().enumerate() {
            // A store that refuses deletions must not stop the next backup.
            let tidied = self.tidy(at, plan.as_ref().map(|it| &it.value)).await;
            let problem =
                tidied.err().map(|error| format!("old ones cannot be deleted: {}", error.line()));
            let record = |series: &mut Series| {
                if series.job.1 == task.job.value.id && manifest.number >= series.trusted_from {
                    series.problem.clone_from(&problem);
                }
                series.is_ending &= series.job.1 != task.job.value.id;
                if series.last.as_ref().is_none_or(|last| last.number < manifest.number) {
                    series.last = Some(manifest.summary());
                }
            };
            tables.update(&self.series[at].key, record).await?;
        }
        let sent = Size(manifests.iter().map(|it| it.sent_bytes).sum());
        task.event(
            "done",
            &format!("is in store {} as {}; {sent} were sent", task.store(), self.begun.point.name),
        )
        .await;
        task.end(Vec::new(), Vec::new()).await
    }

    /// Fails unless this peer still has the job.
    async fn set_ending(&self, is_ending: bool) -> Result<()> {
        let tables = &self.task.agent.tables;
        retry_on_conflict(async || {
            let mut edits = vec![self.task.own().await?.save()];
            for series in &self.series {
                let mut now = tables.get::<Series>(&series.key).await?.ok_or(Error::SeriesGone)?;
                now.value.is_ending = is_ending;
                edits.push(now.save());
            }
            tables.commit(edits).await.map(drop)
        })
        .await
    }

    async fn manifest(&self, at: usize, plans: &[Row<Plan>]) -> Result<Manifest> {
        let (task, volume, folder) = (self.task, &self.volumes[at], self.folder(at));
        let (root, sent_bytes) = self.sender(at).await?.finish().await?;
        folder.check_present(root).await?;
        let size = find_snapshot(volume, &snapshot_name(task, &self.begun.point))?.size;
        let goes_along = |plan: &Plan| {
            plan.volumes.contains(&volume.id)
                && plan.store.as_ref().is_none_or(|it| it == task.store())
        };
        let description = Description { size, ..Description::of(volume.clone()) };
        let series_names = match folder.volume_names(&description.name).await {
            // The folder may have lost its state, which only the end of this backup writes again.
            Err(Error::IncompleteList { .. }) => None,
            names => names?,
        };
        // An older daemon would add a manifest with another name, and leave the filter as it is.
        if task.agent.tables.0.level().await? >= FeatureLevel::DIRECTORY {
            self.store.announce(folder.name, series_names.as_ref()).await?;
        }
        Ok(Manifest {
            cluster: task.agent.global.cluster,
            folder: folder.name.to_owned(),
            number: self.begun.number,
            point: self.begun.point.clone(),
            volume: description,
            root,
            sent_bytes,
            is_scheduled: plans.iter().any(|it| it.key == task.job.key),
            group: self.series.iter().map(|it| it.value.folder.clone()).collect(),
            plans: plans
                .iter()
                .filter(|it| goes_along(&it.value))
                .map(|it| (it.key.clone(), it.value.clone()))
                .collect(),
            current_name: None,
            frees: None,
            series_names,
        })
    }

    /// Deletes the snapshots of earlier backups, and the backups that have expired.
    async fn tidy(&self, at: usize, plan: Option<&Plan>) -> Result<()> {
        let (task, volume, folder) = (self.task, &self.volumes[at], self.folder(at));
        let (prefix, newest) =
            (Series::prefix(task.store()), snapshot_name(task, &self.begun.point));
        let older = volume.snapshots.iter().take_while(|it| it.name != newest);
        task.agent
            .drop_snapshots(volume.id, older.filter(|it| Point::has_named(&prefix, it)))
            .await?;
        if self.store.settings.is_append_only {
            return Ok(());
        }
        // The backups of a deleted volume stay, even if it was deleted during this one.
        if let Some(plan) = plan.filter(|plan| plan.volumes.contains(&volume.id))
            && task.agent.find_volume(volume.id).await?.is_some_and(|it| it.retired.is_none())
        {
            let scheduled = folder.backups().await?.into_iter().filter(|it| it.is_scheduled);
            let mut expired = plan.expired(scheduled.collect(), Manifest::time);
            // It is not the last one if the cluster was rolled back while it ran.
            expired.retain(|it| it.number != self.begun.number);
            folder.forget(&expired).await?;
            let is_left = |number: &u64| expired.iter().all(|it| it.number != *number);
            let record = |series: &mut Series| series.damaged.retain(|number, _| is_left(number));
            task.agent.tables.update(&self.series[at].key, record).await?;
        }
        folder
            .collect_if_due(self.begun.number, &task.agent.own_jobs(folder.name, None).await?)
            .await
    }
}
