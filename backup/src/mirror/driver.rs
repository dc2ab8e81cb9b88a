//! The job of a mirror: it takes the steps of its side for as long as the mirror exists.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, sleep};
use torus_blockstore::{Epoch, VolumeId};
use torus_metadata_core::{Command, Refusal, Snapshot, SnapshotOwner, VolumeEdit};
use torus_volume::{Builder, PAGE};

use super::{Mirror, Outgoing, Role, Step};
use crate::agent::find_snapshot;
use crate::error::Result;
use crate::ids::ObjectId;
use crate::segment::SEGMENT_PAGES;
use crate::send::Sender;
use crate::store::{IN_FLIGHT, Store};
use crate::task::Task;
use crate::{Agent, Description, Error, Point, Row};

/// The limits of the time between two looks at the other side.
const POLL_MIN: Duration = Duration::from_millis(200);
const POLL_MAX: Duration = Duration::from_secs(2);

pub(super) fn note_name(name: &str, side: u64) -> String {
    format!("mirrors/{name}/{side}")
}

impl Mirror {
    /// Has a folder for each volume, with the changes that this side sends.
    pub(super) fn folder(&self) -> String {
        format!("mirror-{:016x}-{}", self.id, self.side)
    }

    fn poll(&self) -> Duration {
        Duration::from_millis(self.every_ms / 20).clamp(POLL_MIN, POLL_MAX)
    }
}

impl Row<Mirror> {
    pub(super) fn snapshot_name(&self, point: &Point) -> String {
        Mirror::prefix(&self.key) + &point.name
    }

    pub(super) fn owner(&self) -> SnapshotOwner {
        SnapshotOwner::Mirror(self.key.clone())
    }

    pub(super) fn error(&self, why: &'static str) -> Error {
        Error::Mirror { name: self.key.clone(), why }
    }

    /// The record of the other side, if there is one.
    pub(super) async fn other(&self, store: &Store) -> Result<Option<Mirror>> {
        let other = store.get::<Mirror>(&note_name(&self.key, 3 - self.value.side)).await?;
        Ok(other.filter(|it| it.id == self.value.id))
    }

    pub(super) fn for_all(&self, edit: &VolumeEdit) -> Vec<(VolumeId, VolumeEdit)> {
        self.value.volumes.iter().map(|id| (*id, edit.clone())).collect()
    }

    /// The edits that drop everything since the common point.
    pub(super) async fn resets(&self, agent: &Agent) -> Result<Vec<(VolumeId, VolumeEdit)>> {
        let name = self.value.common.as_ref().map(|point| self.snapshot_name(point));
        let mut edits = Vec::new();
        for volume in agent.volumes(&self.value.volumes).await? {
            let snapshot = name.as_ref().map(|name| find_snapshot(&volume, name)).transpose()?;
            edits.push((volume.id, VolumeEdit::Reset(snapshot.map(|it| it.id))));
        }
        Ok(edits)
    }

    /// Makes the volumes and snapshots of a mirror that was added before level 9 its own.
    async fn adopt(&mut self, agent: &Agent) -> Result<()> {
        let is_new = |id| {
            agent.host.view().read().volume(id, |it| it.mirror.is_none() && it.trashed.is_none())
        };
        if !self.value.volumes.iter().any(|id| is_new(*id) == Some(true))
            || !agent.has_owners().await?
        {
            return Ok(());
        }
        let mut edits = self.for_all(&VolumeEdit::SetMirror(Some(self.key.clone())));
        for point in self.value.points() {
            edits.extend(
                self.for_all(&VolumeEdit::Claim(self.snapshot_name(point), Some(self.owner()))),
            );
        }
        self.commit(agent, edits).await
    }

    /// Saves the record together with edits of volumes.
    pub(super) async fn commit(
        &mut self,
        agent: &Agent,
        edits: Vec<(VolumeId, VolumeEdit)>,
    ) -> Result<()> {
        self.revision = agent.tables.commit_with(vec![self.save()], edits).await?;
        Ok(())
    }

    /// Protects the snapshots of its points, and deletes older ones. Newer ones may be about to be recorded.
    pub(super) async fn tidy_snapshots(&self, agent: &Agent, is_removed: bool) -> Result<()> {
        let kept: Vec<_> =
            self.value.points().filter(|_| !is_removed).map(|it| self.snapshot_name(it)).collect();
        let is_kept = |it: &Snapshot| kept.contains(&it.name);
        for mut volume in agent.volumes(&self.value.volumes).await? {
            volume.snapshots.retain(|it| Point::has_named(&Mirror::prefix(&self.key), it));
            if !is_removed {
                volume
                    .snapshots
                    .truncate(volume.snapshots.iter().rposition(is_kept).map_or(0, |at| at + 1));
            }
            let released = volume.snapshots.iter().filter(|it| it.owner.is_some() && !is_kept(it));
            agent
                .edit(
                    released
                        .map(|it| (volume.id, VolumeEdit::Claim(it.name.clone(), None)))
                        .collect(),
                )
                .await?;
            for it in volume.snapshots.iter().filter(|it| it.is_protected != is_kept(it)) {
                let (volume, snapshot) = (volume.id, it.id);
                agent
                    .tables
                    .0
                    .execute(Command::ProtectSnapshot {
                        volume,
                        snapshot,
                        is_protected: is_kept(it),
                    })
                    .await?;
            }
            agent
                .drop_snapshots(volume.id, volume.snapshots.iter().filter(|it| !is_kept(it)))
                .await?;
        }
        Ok(())
    }
}

pub(crate) async fn run(task: &Task, name: &str) -> Result<()> {
    if let Some(removed) = &task.job.value.removed {
        let (key, revision) = (name.to_owned(), task.job.revision);
        task.agent.leave_store(&Row { key, revision, value: (**removed).clone() }).await?;
        return task.end(Vec::new(), Vec::new()).await;
    }
    let (store, mut taken) = (task.agent.store(task.store()).await?, None);
    loop {
        let row = task.agent.tables.get(name).await?.ok_or(Error::NotNow)?;
        match (Round { task, agent: &task.agent, store: &store, row }).step(&mut taken).await {
            // An order has changed the record.
            Err(error) if error.is_conflict() => sleep(POLL_MIN).await,
            stepped => stepped?,
        }
        task.update(|job| job.failure = None).await?;
    }
}

struct Round<'a> {
    task: &'a Task,
    agent: &'a Agent,
    store: &'a Store,
    row: Row<Mirror>,
}

impl Round<'_> {
    /// `taken`: when this task last took snapshots.
    async fn step(mut self, taken: &mut Option<Instant>) -> Result<()> {
        self.row.adopt(self.agent).await?;
        let (own, other) = (self.row.value.clone(), self.row.other(self.store).await?);
        let step = own.next(other.as_ref());
        // A side must stop writing even if it cannot write to the store.
        if !matches!(step, Step::Become(_)) {
            self.publish().await?;
        }
        // The other half of the time is for the transfer.
        let is_due = taken.is_none_or(|at| at.elapsed() >= Duration::from_millis(own.every_ms / 2));
        match (step, other) {
            (Step::Snapshot, _) if is_due => {
                let point = Point::now();
                *taken = Some(Instant::now());
                let taken = self
                    .agent
                    .snapshot(
                        &own.volumes,
                        &self.row.snapshot_name(&point),
                        point.at_ms,
                        self.row.owner(),
                    )
                    .await;
                self.check_unchanged().await.and(taken)?;
                self.begin(point).await
            }
            (Step::Begin(point), _) => self.begin(point).await,
            (Step::Send(outgoing), _) => {
                self.row.value = tokio::select! {
                    biased;
                    sent = self.send(outgoing) => sent?,
                    seen = self.higher_term() => return seen,
                };
                self.row.commit(self.agent, Vec::new()).await
            }
            (Step::Apply(offer), Some(other)) => {
                let applied = self.apply(&other, &offer).await;
                self.check_unchanged().await.and(applied)
            }
            (Step::Become(next), _) => self.turn(*next).await,
            (Step::Wait, Some(other)) if own.has_parted_from(&other) => Err(self.row.error(
                "the sides have no snapshot in common, as if one was restored from an older copy; \
                 remove it on both, and add it again",
            )),
            (Step::Wait, None) if own.common.is_some() => Err(self.row.error(
                "the other side has left the store; if it was removed there, remove it here too",
            )),
            _ => {
                sleep(own.poll()).await;
                Ok(())
            }
        }
    }

    /// A step that an order has overtaken has not failed.
    async fn check_unchanged(&self) -> Result<()> {
        let now = self.agent.tables.get::<Mirror>(&self.row.key).await?;
        now.filter(|it| it.revision == self.row.revision).map(drop).ok_or(Refusal::Conflict.into())
    }

    /// It compares each time: a peer that had the job before may have written an older record.
    async fn publish(&self) -> Result<()> {
        let (own, name) = (&self.row.value, note_name(&self.row.key, self.row.value.side));
        match self.store.get::<Mirror>(&name).await {
            Ok(Some(stored)) if stored == *own => Ok(()),
            Ok(Some(stored)) if stored.cluster != own.cluster => Err(self
                .row
                .error("another cluster has taken the place of this one; remove the mirror here")),
            Err(error) if !error.is_damage() => Err(error),
            _ => {
                // The job keeps the store open for ever, and must not go on in an empty mount point.
                self.store.check_label().await?;
                self.store.put(&name, own).await
            }
        }
    }

    /// Returns when the other side was promoted.
    async fn higher_term(&self) -> Result<()> {
        loop {
            sleep(POLL_MAX).await;
            if self.row.other(self.store).await?.is_some_and(|it| it.term > self.row.value.term) {
                return Ok(());
            }
        }
    }

    async fn begin(&mut self, point: Point) -> Result<()> {
        self.row.value.outgoing =
            Some(Outgoing { point, number: self.row.revision.0, roots: Vec::new() });
        self.row.commit(self.agent, Vec::new()).await?;
        self.row.tidy_snapshots(self.agent, false).await
    }

    async fn turn(&mut self, next: Mirror) -> Result<()> {
        self.row.value = next;
        if self.row.value.role == Role::Superseded {
            self.row.commit(self.agent, self.row.for_all(&VolumeEdit::Demote(None))).await?;
            self.task
                .event(
                    "superseded",
                    "was promoted by force on the other side; writes are refused here",
                )
                .await;
            return Ok(());
        }
        self.row.commit(self.agent, Vec::new()).await?;
        self.tidy().await
    }

    /// Deletes what is older than the common point. Nothing is being sent.
    async fn tidy(&self) -> Result<()> {
        self.row.tidy_snapshots(self.agent, false).await?;
        let sent = self.store.folder(&self.row.value.folder()).data().await?;
        self.store
            .delete(
                sent.into_iter()
                    .filter(|name| ObjectId::number_in(name) < Some(self.row.revision.0)),
            )
            .await
    }

    /// Returns the record with the offer.
    async fn send(&self, mut outgoing: Outgoing) -> Result<Mirror> {
        let (task, own, mut descriptions) = (self.task, &self.row.value, Vec::new());
        let name = self.row.snapshot_name(&outgoing.point);
        for (at, volume) in self.agent.volumes(&own.volumes).await?.into_iter().enumerate() {
            let base = match &own.common {
                Some(point) => Some(task.reader(&volume, &self.row.snapshot_name(point)).await?),
                None => None,
            };
            let (snapshot, folder) =
                (task.reader(&volume, &name).await?, format!("{}/{at}", own.folder()));
            descriptions.push(Description { size: snapshot.size(), ..Description::of(volume) });
            let sender = Sender {
                task,
                folder: self.store.folder(&folder),
                number: outgoing.number,
                snapshot,
                base,
                former: None,
            };
            outgoing.roots.push(sender.finish().await?.0);
        }
        Ok(Mirror { descriptions, outgoing: Some(outgoing), ..own.clone() })
    }

    /// The snapshots of all volumes appear in one transaction. Nobody can read the heads before that.
    async fn apply(&mut self, other: &Mirror, offer: &Outgoing) -> Result<()> {
        let (agent, count) = (self.agent, self.row.value.volumes.len());
        if [offer.roots.len(), other.descriptions.len()] != [count; 2] {
            return Err(self.row.error(
                "the other side has other volumes; remove it on both sides, and add it again",
            ));
        }
        let resumed = self
            .row
            .value
            .incoming
            .clone()
            .filter(|(point, _)| *point == offer.point)
            .map(|(_, at)| at);
        if resumed.is_none() {
            self.row.value.incoming = Some((offer.point.clone(), (0, 0)));
            self.row.commit(agent, self.row.resets(agent).await?).await?;
        }
        let (mut changed, mut edits) = (Vec::new(), Vec::new());
        for (at, volume) in agent.volumes(&self.row.value.volumes).await?.into_iter().enumerate() {
            self.row.commit(agent, vec![(volume.id, VolumeEdit::Fence(volume.epoch))]).await?;
            let epoch = Epoch(volume.epoch.0 + 1);
            let open = Builder::open(self.task.services(), volume.id, epoch, &agent.options);
            let mut builder = self.task.watch(open).await?;
            if resumed.is_some() {
                builder.sweep().await?;
            }
            if self.receive(&mut builder, other, offer, at).await? {
                changed.push(builder);
            }
            let (Description { size, key, .. }, name) =
                (other.descriptions[at].clone(), self.row.snapshot_name(&offer.point));
            let claim = VolumeEdit::Claim(name.clone(), Some(self.row.owner()));
            edits.extend(agent.owner_edits(&[volume.id], claim).await?);
            edits.push((
                volume.id,
                VolumeEdit::Complete { name, size, created_ms: offer.point.at_ms, key },
            ));
        }
        self.row.value = self.row.value.following(other, Some(&offer.point));
        self.row.commit(agent, edits).await?;
        self.publish().await?;
        self.tidy().await?;
        for builder in changed {
            builder.sweep().await?;
        }
        Ok(())
    }

    /// Writes the changes of one volume to its head. Returns whether there are any.
    async fn receive(
        &mut self,
        builder: &mut Builder,
        other: &Mirror,
        offer: &Outgoing,
        at: usize,
    ) -> Result<bool> {
        let (name, is_encrypted) =
            (format!("{}/{at}", other.folder()), other.descriptions[at].key.is_some());
        let (folder, from) =
            (self.store.folder(&name), self.row.value.incoming.as_ref().map(|it| it.1));
        let (root, mut uncommitted) = (folder.root(offer.roots[at]).await?, 0);
        for (&number, &id) in root.iter().filter(|(number, _)| Some((at, **number)) >= from) {
            let segment = folder.segment(number, id).await?;
            segment.zeros.into_iter().for_each(|pages| builder.zero(pages));
            let mut packs = stream::iter(&segment.packs)
                .map(|pack| folder.pages(pack, is_encrypted))
                .buffered(IN_FLIGHT);
            while let Some(pages) = packs.try_next().await? {
                let count = pages.len() as u64;
                self.task.watch(builder.write(pages)).await?;
                self.task.count(count * u64::from(PAGE));
                uncommitted += count;
            }
            if uncommitted >= SEGMENT_PAGES {
                uncommitted = 0;
                self.task.watch(builder.commit()).await?;
                self.row.value.incoming = Some((offer.point.clone(), (at, number + 1)));
                self.row.commit(self.agent, Vec::new()).await?;
            }
        }
        if !root.is_empty() {
            builder.collect_garbage().await?;
            self.task.watch(builder.commit()).await?;
        }
        Ok(!root.is_empty())
    }
}
