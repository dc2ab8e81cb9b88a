//! Uses a volume as its owner would, and compares the outcome with its state.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};
use torus_blockstore::{Space, VolumeId};
use torus_health::{Cause, VolumeHealth};
use torus_metadata::{Command, Gap, SnapshotId, Volume, VolumeState};
use torus_volume::{Error, PAGE, Volume as Open, page_ranges};

use super::Court;
use crate::features::{Checked, line, require};

pub(super) const PAGES: u64 = 48;
pub(super) const SIZE: u64 = PAGES * PAGE as u64;
/// Longer than reads look for a block that no peer has.
const WAIT_TIMEOUT: Duration = Duration::from_secs(14);
/// How long a write may wait after the peers have last had more room than before. It is refused after ten seconds, but what
/// comes back of the space that its own writer has taken counts too, and early cooling takes a few steps.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the trial looks at the free space while its write is pending. A write that waits for nothing is done sooner.
const LOOK: Duration = Duration::from_millis(100);

/// The number that fills each page.
type Content = BTreeMap<u64, u64>;

/// A volume, and what was written to it.
pub(super) struct Subject {
    pub(super) id: VolumeId,
    pub(super) name: String,
    /// Of the head and of each snapshot.
    contents: RefCell<BTreeMap<Option<SnapshotId>, Content>>,
    /// The pages that only the log of a dead client has had.
    in_log: RefCell<BTreeSet<u64>>,
}

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Works,
    /// The write succeeds after it has waited on full peers.
    WaitsForSpace,
    NoSpace,
    Fails(String),
}

impl Subject {
    pub(super) fn new(id: VolumeId, name: &str) -> Self {
        Self { id, name: name.to_owned(), contents: RefCell::default(), in_log: RefCell::default() }
    }

    fn bytes(&self, of: Option<SnapshotId>, pages: Range<u64>) -> Bytes {
        let content = &self.contents.borrow()[&of];
        pages
            .map(|page| content[&page].to_le_bytes().repeat(PAGE as usize / 8))
            .collect::<Vec<_>>()
            .concat()
            .into()
    }

    /// Writes what the pages have already, so it does not matter whether that takes effect.
    pub(super) async fn rewrite(&self, open: &Open, pages: Range<u64>) -> Result<(), Error> {
        open.write(pages.start * u64::from(PAGE), self.bytes(None, pages), false).await?;
        open.flush().await
    }
}

/// The pages that a volume says are lost in its head or a snapshot.
pub(super) fn lost_pages(volume: &Volume, of: Option<SnapshotId>) -> Vec<u64> {
    let parts =
        volume.loss().into_iter().flat_map(|loss| &loss.parts).filter(|it| it.snapshot == of);
    parts
        .flat_map(|part| &part.ranges)
        .flat_map(|it| it.span.start / u64::from(PAGE)..it.span.end / u64::from(PAGE))
        .collect()
}

pub(super) fn has_lost_map(volume: &Volume) -> bool {
    volume.loss().is_some_and(|loss| loss.parts.iter().any(|part| part.is_map_lost))
}

fn has_lost_all_data(volume: &Volume) -> bool {
    let mut maps = volume.snapshots.iter().map(|it| Some(it.id)).chain([None]);
    maps.all(|of| lost_pages(volume, of).len() as u64 == PAGES)
}

pub(super) async fn in_time<T, E: std::error::Error>(
    work: impl Future<Output = Result<T, E>>,
) -> Checked<T> {
    timeout(WAIT_TIMEOUT, work).await.map_err(|_| "it waits")?.map_err(line)
}

impl Court {
    async fn write(&self, subject: &Subject, open: &Open, pages: Range<u64>) -> Checked {
        let new = pages.clone().map(|page| (page, self.chance.draw()));
        subject.contents.borrow_mut().entry(None).or_default().extend(new);
        in_time(subject.rewrite(open, pages)).await
    }

    fn some_pages(&self, most: u64) -> Range<u64> {
        let first = self.chance.within(0..PAGES);
        first..PAGES.min(first + self.chance.within(1..most))
    }

    /// A snapshot, mostly a backup, and the head each get some pages of their own.
    pub(super) async fn write_history(&self, subject: &Subject) -> Checked {
        let client = self.cluster.client(0);
        let open = in_time(client.open(&subject.name)).await?;
        let keep = |id| {
            let mut contents = subject.contents.borrow_mut();
            let now = contents[&None].clone();
            contents.insert(Some(SnapshotId(id)), now);
        };
        self.write(subject, &open, 0..PAGES).await?;
        keep(in_time(open.snapshot("base", 1)).await?.0);
        self.write(subject, &open, self.some_pages(30)).await?;
        if self.chance.percent(80) {
            self.back_up(subject).await?;
            keep(2);
        }
        self.write(subject, &open, self.some_pages(30)).await?;
        in_time(open.close()).await
    }

    pub(super) async fn add_clone(&self, parent: &Subject) -> Checked {
        let (volume, snapshot) = (parent.id, SnapshotId(1));
        self.site
            .execute(Command::CloneVolume { volume, snapshot, name: "clone".to_owned() })
            .await?;
        let clone = Subject::new(self.site.volume("clone").await?.id, "clone");
        clone.contents.borrow_mut().insert(None, parent.contents.borrow()[&Some(snapshot)].clone());
        let client = self.cluster.client(0);
        let open = in_time(client.open("clone")).await?;
        self.write(&clone, &open, self.some_pages(10)).await?;
        self.subjects.borrow_mut().push(Rc::new(clone));
        in_time(open.close()).await
    }

    pub(super) async fn trash(&self, volume: VolumeId) -> Checked {
        let command = Command::TrashVolume { volume, force: true, now_ms: 1 };
        crate::features::persist("deleting", async || {
            self.site.execute(command.clone()).await.map(drop)
        })
        .await
    }

    /// A client frees blocks while the peers count them. Then it dies, and leaves flushed writes in its log.
    pub(super) async fn use_a_volume(&self) -> Checked {
        self.settle().await;
        let subject = Rc::clone(self.chance.pick(&self.subjects()));
        let (volume, verdict) = self.claim(&subject).await?;
        if verdict.state().is_critical()
            || volume.trashed.is_some()
            || !self.full.borrow().is_empty()
        {
            return Ok(());
        }
        let client = self.cluster.client(0);
        let used = async {
            let open = in_time(client.open(&subject.name)).await?;
            for _ in 0..self.chance.within(0..8) {
                self.write(&subject, &open, self.some_pages(6)).await?;
                in_time(open.checkpoint()).await?;
                tokio::time::sleep(self.chance.millis(0..600)).await;
            }
            let pages = self.some_pages(10);
            subject.in_log.borrow_mut().extend(pages.clone());
            let written = self.write(&subject, &open, pages).await;
            client.kill();
            written
        };
        used.await.map_err(|why| format!("{} is {verdict:?}, but {why}", subject.name))
    }

    pub(super) async fn try_all(&self) -> Checked {
        let mut claims = Vec::new();
        for subject in self.subjects() {
            let (volume, verdict) = self.claim(&subject).await?;
            self.sometimes(verdict.state().name());
            let promised = if volume.classes.cold_code.is_some() || volume.parent.is_some() {
                0
            } else {
                volume.block_spec.copies().unwrap_or(3) as usize - 1
            };
            let is_true = match verdict.state() {
                VolumeState::Unknown => false,
                VolumeState::Healthy => verdict.margin.is_some_and(|it| it.hosts >= promised),
                _ => true,
            };
            require(
                is_true && verdict.since_ms.is_some(),
                format!("{} stays {verdict:?} with {:?}", subject.name, volume.findings),
            )?;
            claims.push((subject, volume, verdict));
        }
        self.try_claims(claims).await
    }

    /// Why each volume outside of the trash does not work, if it does not.
    pub(super) async fn find_failures(&self) -> Checked<BTreeMap<VolumeId, Option<String>>> {
        let trials = self.subjects().into_iter().map(async |subject| {
            let (volume, verdict) = self.claim(&subject).await?;
            if volume.trashed.is_some() {
                return Ok(None);
            }
            let failure = match self.attempt(&subject, &volume).await.unwrap_or_else(Outcome::Fails)
            {
                Outcome::Works => None,
                outcome => Some(format!("{} is {verdict:?}, and gives {outcome:?}", subject.name)),
            };
            Checked::Ok(Some((subject.id, failure)))
        });
        Ok(try_join_all(trials).await?.into_iter().flatten().collect())
    }

    pub(super) async fn try_claims(
        &self,
        claims: Vec<(Rc<Subject>, Volume, VolumeHealth)>,
    ) -> Checked {
        let trials = claims.iter().map(async |(subject, volume, verdict)| {
            let tried = self.try_claim(subject, volume, verdict).await;
            tried.map_err(|why| {
                format!("{} is {verdict:?} with {:?}, but {why}", subject.name, volume.findings)
            })
        });
        try_join_all(trials).await.map(drop)
    }

    async fn try_claim(
        &self,
        subject: &Subject,
        volume: &Volume,
        verdict: &VolumeHealth,
    ) -> Checked {
        if volume.trashed.is_some() {
            self.site
                .execute(Command::UndeleteVolume { volume: volume.id, name: subject.name.clone() })
                .await?;
        }
        self.sometimes("a claim was tried");
        let outcome = self.attempt(subject, volume).await.unwrap_or_else(Outcome::Fails);
        if volume.trashed.is_some() {
            self.trash(volume.id).await?;
        }
        let is_out = verdict.causes.iter().any(|it| it.state() == VolumeState::Unavailable);
        let is_full = verdict.causes.contains(&Cause::NoSpace);
        // Nobody tries which pages of a damaged block are left while peers are down.
        let is_vague = volume.census().is_some_and(|it| it.lost != 0) && !self.are_all_up();
        let is_true = match &outcome {
            Outcome::Fails(_) => {
                is_out || has_lost_map(volume) || (is_vague && volume.loss().is_some())
            }
            // The trial skips the ranges of a lost map.
            _ if is_out => has_lost_map(volume) || self.may_be_cautious(volume, verdict),
            Outcome::NoSpace => is_full,
            // Writes to a full volume wait for garbage collection, and may use up at once what that has freed.
            Outcome::WaitsForSpace => true,
            Outcome::Works => !is_full || self.has_gained_space(subject).await?,
        };
        require(is_true, format!("the trial gives {outcome:?}"))
    }

    /// The trials open volumes, whose writers then collect garbage. If that makes room, the state must say so with the
    /// next reports of the stores, which come each second.
    async fn has_gained_space(&self, subject: &Subject) -> Checked<bool> {
        for _ in 0..8 {
            if !self.claim(subject).await?.1.causes.contains(&Cause::NoSpace) {
                self.sometimes("a trial has made room");
                return Ok(true);
            }
            sleep(Duration::from_millis(250)).await;
        }
        Ok(false)
    }

    /// The census is of whole blocks. So a volume may wait for one of which it needs only sound pages, only one piece, or
    /// no page: the log may have replaced them, and a forwarding has the pages of several maps.
    fn may_be_cautious(&self, volume: &Volume, verdict: &VolumeHealth) -> bool {
        let is_inexact = !volume.windows.is_empty()
            || !volume.compaction.forwardings.is_empty()
            || volume.parent.is_some()
            || verdict.causes.contains(&Cause::Unsound)
            || volume.loss().is_some();
        let is_excused = |cause: &Cause| match cause {
            Cause::Gap(Gap::IntactCopy | Gap::Pieces) => true,
            Cause::Gap(Gap::Blocks) => is_inexact,
            // Only reads need the list of a forwarding, and the trial skips what is lost.
            Cause::Gap(Gap::List) => {
                !volume.compaction.forwardings.is_empty() && has_lost_all_data(volume)
            }
            cause => cause.state() != VolumeState::Unavailable,
        };
        self.sometimes("a volume waited for a block that no read needed");
        !self.are_all_up() && verdict.causes.iter().all(is_excused)
    }

    /// Reads all snapshots and the head, writes and flushes.
    async fn attempt(&self, subject: &Subject, volume: &Volume) -> Checked<Outcome> {
        let client = self.cluster.client(0);
        for snapshot in &volume.snapshots {
            let open = in_time(client.open_snapshot(&subject.name, &snapshot.name)).await?;
            self.read(subject, volume, Some(snapshot.id), &open).await?;
            in_time(open.close()).await?;
        }
        let open = in_time(client.open(&subject.name)).await?;
        self.read(subject, volume, None, &open).await?;
        let outcome =
            self.try_write(subject, &open, || client.services.pool.space(volume.id)).await;
        in_time(open.close()).await?;
        outcome
    }

    async fn try_write(
        &self,
        subject: &Subject,
        open: &Open,
        space: impl Fn() -> Space,
    ) -> Checked<Outcome> {
        let mut write = pin!(subject.rewrite(open, self.some_pages(2)));
        let (mut success, mut most_room, mut gained_at) = (Outcome::Works, 0, Instant::now());
        while gained_at.elapsed() < WRITE_TIMEOUT {
            match timeout(LOOK, &mut write).await {
                Ok(Err(Error::NoSpace)) => return Ok(Outcome::NoSpace),
                Ok(written) => return written.map(|()| success).map_err(line),
                Err(_) => {}
            }
            let Space { free, for_log, .. } = space();
            if free == 0 {
                success = Outcome::WaitsForSpace;
            }
            if for_log > most_room {
                (most_room, gained_at) = (for_log, Instant::now());
            }
        }
        Err("a write waits".to_owned())
    }

    /// All pages must be right that are not said to be lost, and one of the others must fail.
    async fn read(
        &self,
        subject: &Subject,
        volume: &Volume,
        of: Option<SnapshotId>,
        open: &Open,
    ) -> Checked {
        let read = async |Range { start, end }: Range<u64>| {
            let length = u32::try_from(end - start).map_err(line)? * PAGE;
            in_time(open.read(start * u64::from(PAGE), length)).await.map(|parts| parts.concat())
        };
        let (mut lost, trace) = (lost_pages(volume, of), &self.cluster.context.trace);
        let is_cut = of.is_none() && volume.loss().is_some_and(|loss| loss.log.is_some());
        let is_sure =
            |page: &u64| !(lost.contains(page) || is_cut && subject.in_log.borrow().contains(page));
        for pages in page_ranges(&(0..PAGES).filter(is_sure).collect::<Vec<_>>()) {
            if read(pages.clone()).await? != subject.bytes(of, pages.clone()) {
                trace.violation(format!("{} has wrong data in {of:?} at {pages:?}", subject.name));
            }
        }
        // Only a checkpoint, and a census with all peers, shows what was overwritten.
        lost.retain(|_| of.is_some() || volume.windows.is_empty());
        if !lost.is_empty() && self.are_all_up() {
            let page = *self.chance.pick(&lost);
            if read(page..page + 1).await.is_ok() && !has_lost_map(volume) {
                trace.violation(format!("{} has not lost page {page} in {of:?}", subject.name));
            }
        }
        Ok(())
    }
}
