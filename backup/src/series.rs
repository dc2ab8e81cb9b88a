//! The backups of one volume in a store, and the deletion of what none of them needs.
//!
//! | below `index/FOLDER/` | content |
//! |---|---|
//! | `backup-NUMBER` | a [`Manifest`] |
//! | `hold-JOB` | the root of a backup that is being restored |
//! | `state` | [`SeriesState`]; the last name in a list |
//!
//! Any cluster may delete at any time, without a lock:
//!
//! - A backup names only its own objects and those of its base. So garbage stays garbage, however late it is deleted.
//! - A backup or a restore first writes which root it needs, and then checks that the manifest is still there. A
//!   collection first finds a manifest gone, and then reads what is needed. So one of them sees the other.
//! - Objects of a backup that has not ended are left alone. If anything cannot be read, nothing is deleted.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use minicbor::{Decode, Encode};
use torus_base::RateLimit;
use torus_metadata_core::Refusal;
use torus_volume::StoredPage;

use crate::error::Result;
use crate::ids::ObjectId;
use crate::segment::{Pack, Root, Segment};
use crate::store::{IN_FLIGHT, LABEL, Store};
use crate::tables::{decode, retry_on_conflict};
use crate::{Error, Manifest};

const MANIFEST: &str = "backup-";
const HOLD: &str = "hold-";
const NOTE: &str = "segment-";

/// Only the cluster that makes the backups writes it.
#[derive(PartialEq, Eq, Encode, Decode)]
struct SeriesState {
    /// Backups with lower numbers have ended.
    #[n(0)]
    open_from: u64,
    /// The root that the running backup builds on.
    #[n(1)]
    base: Option<ObjectId>,
}

/// What a cluster knows about a series beyond what the store says, which may be too full to take it.
#[derive(Default)]
pub(crate) struct OwnJobs {
    /// Backups with lower numbers have ended or were cancelled.
    pub(crate) open_from: u64,
    /// The roots that it is restoring.
    pub(crate) restored: BTreeSet<ObjectId>,
}

impl OwnJobs {
    /// Whether the cluster knows that no backup of the series is running.
    pub(crate) fn is_idle(&self) -> bool {
        self.open_from > 0
    }
}

/// A series in its store.
#[derive(Clone, Copy)]
pub(crate) struct Folder<'a> {
    pub(crate) store: &'a Store,
    pub(crate) name: &'a str,
}

/// The number in the name of a manifest or a hold. File servers and editors add files whose names are alike.
fn number_of(name: &str, kind: &str) -> Option<u64> {
    let [_, _, last] = name.split('/').collect::<Vec<_>>()[..] else { return None };
    u64::from_str_radix(last.strip_prefix(kind)?, if kind == HOLD { 16 } else { 10 }).ok()
}

/// On average, a backup pays for reading 16 to 32 of the `count` others. Numbers may have any regular distance, so they are
/// spread by Fibonacci hashing.
fn is_collection_due(number: u64, count: u64) -> bool {
    number.wrapping_mul(0x9E37_79B9_7F4A_7C15) <= u64::MAX / (count / 16).max(1)
}

impl Store {
    pub(crate) fn folder<'a>(&'a self, name: &'a str) -> Folder<'a> {
        Folder { store: self, name }
    }

    /// The backups, and the errors of damaged manifests. Those must not keep anybody from the others.
    pub(crate) async fn backups(
        &self,
        only_in: Option<&BTreeSet<String>>,
    ) -> Result<(Vec<Manifest>, Vec<Error>)> {
        let read =
            retry_on_conflict(async || self.read_all(self.manifest_names(only_in).await?).await);
        let (mut backups, mut damaged) = (Vec::new(), Vec::new());
        for found in read.await? {
            match found {
                Err(error) if error.is_damage() => damaged.push(error),
                found => backups.push(found?),
            }
        }
        Ok((backups, damaged))
    }

    async fn manifest_names(&self, only_in: Option<&BTreeSet<String>>) -> Result<Vec<String>> {
        let Some(folders) = only_in else { return self.index_names(LABEL, MANIFEST).await };
        if folders.len() <= IN_FLIGHT {
            let list = async |it: &String| {
                self.index_names(&self.folder(it).index("state"), MANIFEST).await
            };
            match try_join_all(folders.iter().map(list)).await {
                // The folder may have lost its state. Only the list of the whole index has another end.
                Err(Error::IncompleteList { .. }) => {}
                lists => return Ok(lists?.concat()),
            }
        }
        let mut names = self.index_names(LABEL, MANIFEST).await?;
        names.retain(|name| name.split('/').nth(1).is_some_and(|folder| folders.contains(folder)));
        Ok(names)
    }

    /// Reads the objects of one kind in the folder of `last`.
    async fn read_index<T: for<'b> Decode<'b, ()>>(
        &self,
        last: &str,
        kind: &str,
    ) -> Result<Vec<Result<T>>> {
        retry_on_conflict(async || self.read_all(self.index_names(last, kind).await?).await).await
    }

    async fn index_names(&self, last: &str, kind: &str) -> Result<Vec<String>> {
        let mut names = self.list_up_to(last).await?;
        names.retain(|name| number_of(name, kind).is_some());
        Ok(names)
    }

    /// Fails with a conflict if an object is gone: it counts as deleted only when the list says so too.
    async fn read_all<T: for<'b> Decode<'b, ()>>(
        &self,
        names: Vec<String>,
    ) -> Result<Vec<Result<T>>> {
        let reads = stream::iter(names).map(async |name| match self.get(&name).await {
            Err(error) if error.is_damage() => Ok(Err(error)),
            found => found?.map(Ok).ok_or(Error::from(Refusal::Conflict)),
        });
        reads.buffered(IN_FLIGHT).try_collect().await
    }
}

impl Folder<'_> {
    pub(crate) fn index(self, name: &str) -> String {
        format!("index/{}/{name}", self.name)
    }

    pub(crate) fn manifest_name(self, number: u64) -> String {
        self.index(&format!("{MANIFEST}{number}"))
    }

    fn hold_name(self, job: u64) -> String {
        self.index(&format!("{HOLD}{job:016x}"))
    }

    pub(crate) async fn manifest(self, number: u64) -> Result<Option<Manifest>> {
        self.store.get(&self.manifest_name(number)).await
    }

    /// The oldest first.
    async fn manifests(self) -> Result<Vec<Result<Manifest>>> {
        let mut found = self.store.read_index::<Manifest>(&self.index("state"), MANIFEST).await?;
        found.sort_by_key(|it| it.as_ref().map(|it| it.number).ok());
        Ok(found)
    }

    /// The oldest first.
    pub(crate) async fn backups(self) -> Result<Vec<Manifest>> {
        self.manifests().await?.into_iter().collect()
    }

    /// The same, without those whose manifests are damaged.
    pub(crate) async fn readable_backups(self) -> Result<Vec<Manifest>> {
        Ok(self.manifests().await?.into_iter().flatten().collect())
    }

    /// The numbers of its backups. No manifest is read.
    pub(crate) async fn numbers(self) -> Result<BTreeSet<u64>> {
        let names = self.store.list_up_to(&self.index("state")).await?;
        Ok(names.iter().filter_map(|name| number_of(name, MANIFEST)).collect())
    }

    /// The [`Manifest::series_names`] for a new backup of a volume with the name `own`.
    pub(crate) async fn volume_names(self, own: &str) -> Result<Option<BTreeSet<String>>> {
        if let Some(last) = self.numbers().await?.pop_last()
            && let Ok(Some(Manifest { series_names: Some(names), .. })) = self.manifest(last).await
            && names.contains(own)
        {
            return Ok(Some(names));
        }
        let earlier = self.manifests().await?.into_iter().map(|it| Some(it.ok()?.volume.name));
        Ok(earlier.chain([Some(own.to_owned())]).collect())
    }

    pub(crate) async fn root(self, id: ObjectId) -> Result<Root> {
        decode(&id.name(self.name), &self.store.content(self.name, id).await?)
    }

    pub(crate) async fn segment(self, number: u64, id: ObjectId) -> Result<Segment> {
        let name = id.name(self.name);
        let segment: Segment = decode(&name, &self.store.content(self.name, id).await?)?;
        if segment.is_valid(number) { Ok(segment) } else { Err(Error::Damaged { name }) }
    }

    pub(crate) async fn pages(self, pack: &Pack, is_encrypted: bool) -> Result<Vec<StoredPage>> {
        let content = self.store.content(self.name, pack.id).await?;
        pack.unpack(&content, is_encrypted)
            .ok_or_else(|| Error::Damaged { name: pack.id.name(self.name) })
    }

    /// Whether a backup with this number or a higher one has begun.
    pub(crate) async fn has_reached(self, number: u64) -> Result<bool> {
        let state = match self.store.get::<SeriesState>(&self.index("state")).await {
            // The next backup replaces it.
            Err(error) if error.is_damage() => None,
            state => state?,
        };
        let names = self.store.list(&format!("index/{}", self.name)).await?;
        let numbers = names.iter().filter_map(|name| number_of(name, MANIFEST));
        Ok(numbers.chain(state.map(|it| it.open_from)).any(|found| found >= number))
    }

    /// Begins a backup. Returns the root of the backup `base`, if that exists. It stays until the [end](Self::end).
    pub(crate) async fn begin(self, number: u64, base: Option<u64>) -> Result<Option<ObjectId>> {
        let find = async || match base {
            Some(base) => self.manifest(base).await.map(|found| found.map(|it| it.root)),
            None => Ok(None),
        };
        let base = find().await?;
        self.store.put(&self.index("state"), &SeriesState { open_from: number, base }).await?;
        Ok(base.and(find().await?))
    }

    pub(crate) async fn end(self, manifest: &Manifest) -> Result<()> {
        self.store.put(&self.manifest_name(manifest.number), manifest).await?;
        self.store
            .put(&self.index("state"), &SeriesState { open_from: manifest.number + 1, base: None })
            .await?;
        self.store.check_label().await
    }

    /// The folder of the objects that a backup has added.
    pub(crate) fn objects_of(self, number: u64) -> String {
        format!("data/{}/{number}", self.name)
    }

    /// The note that a backup has sent a segment.
    pub(crate) fn note_name(self, number: u64, segment: u64) -> String {
        format!("{}/{NOTE}{segment}", self.objects_of(number))
    }

    /// Makes the next attempt of a running backup look at every segment again, and send what the store has lost.
    pub(crate) async fn forget_progress(self, number: u64, damaged: &str) -> Result<()> {
        let own = self.store.list(&self.objects_of(number)).await?;
        let is_note = |name: &str| name.rsplit('/').next().is_some_and(|it| it.starts_with(NOTE));
        let names = own.into_iter().chain([self.manifest_name(number)]);
        self.store.delete(names.filter(|name| name == damaged || is_note(name))).await
    }

    /// Keeps the data of a backup for a job, even if the backup is deleted. Returns why the store refuses that, if it does: a
    /// full one can still be read.
    pub(crate) async fn hold(self, job: u64, backup: &Manifest) -> Result<Option<Error>> {
        let mut refusal = None;
        // One that cannot be deleted would keep the data for ever.
        if self.store.check_deletable().is_ok() {
            let put = async || self.store.put(&self.hold_name(job), &backup.root).await;
            refusal = self.store.confirm(put, Result::is_ok).await?.err();
        }
        match self.manifest(backup.number).await? {
            Some(_) => Ok(refusal),
            None => Err(Error::NoSuchBackup { name: backup.name() }),
        }
    }

    pub(crate) async fn release(self, job: u64) -> Result<()> {
        let name = self.hold_name(job);
        match self.store.check_deletable().is_err()
            || matches!(self.store.get::<ObjectId>(&name).await, Ok(None))
        {
            true => Ok(()),
            false => self.store.delete([name]).await,
        }
    }

    /// Deletes manifests. A [collection](Self::collect) frees their space.
    pub(crate) async fn forget(self, backups: &[Manifest]) -> Result<()> {
        self.store.delete(backups.iter().map(|it| self.manifest_name(it.number))).await
    }

    /// The roots that are needed, and the number from which on all objects are.
    async fn roots(self) -> Result<(BTreeSet<ObjectId>, u64)> {
        let name = self.index("state");
        let state: SeriesState =
            self.store.get(&name).await?.ok_or_else(|| Error::Damaged { name: name.clone() })?;
        let mut roots: BTreeSet<_> =
            self.backups().await?.iter().map(|it| it.root).chain(state.base).collect();
        for held in self.store.read_index(&name, HOLD).await? {
            roots.insert(held?);
        }
        match self.store.get(&name).await?.as_ref() == Some(&state) {
            true => Ok((roots, state.open_from)),
            false => Err(Refusal::Conflict.into()),
        }
    }

    /// The segments and the packs below these roots, and the roots themselves.
    pub(crate) async fn objects(self, roots: &BTreeSet<ObjectId>) -> Result<BTreeSet<ObjectId>> {
        let (mut objects, mut segments) = (roots.clone(), BTreeSet::new());
        for root in roots {
            segments.extend(self.root(*root).await?);
        }
        objects.extend(segments.iter().map(|(_, id)| id));
        let mut segments = stream::iter(segments)
            .map(|(number, id)| self.segment(number, id))
            .buffer_unordered(IN_FLIGHT);
        while let Some(segment) = segments.try_next().await? {
            objects.extend(segment.packs.iter().map(|pack| pack.id));
        }
        Ok(objects)
    }

    /// By the number of each backup, the bytes of the pages in the packs that no other one needs. It reads all segments.
    pub(crate) async fn own_bytes(self) -> Result<BTreeMap<u64, u64>> {
        /// The owner of an object is the only backup that needs it.
        fn claim<K: Ord>(owners: &mut BTreeMap<K, Option<u64>>, object: K, by: Option<u64>) {
            let owner = owners.entry(object).or_insert(by);
            *owner = owner.filter(|_| *owner == by);
        }
        let (mut own, mut segments, mut packs) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for backup in self.backups().await? {
            own.insert(backup.number, 0);
            for segment in self.root(backup.root).await? {
                claim(&mut segments, segment, Some(backup.number));
            }
        }
        let mut segments = stream::iter(segments)
            .map(async |((number, id), owner)| self.segment(number, id).await.map(|it| (it, owner)))
            .buffer_unordered(IN_FLIGHT);
        while let Some((segment, owner)) = segments.try_next().await? {
            segment.packs.iter().for_each(|it| claim(&mut packs, (it.id, it.bytes()), owner));
        }
        for (owner, bytes) in packs.into_iter().filter_map(|((_, bytes), it)| Some((it?, bytes))) {
            *own.entry(owner).or_default() += bytes;
        }
        Ok(own)
    }

    /// Deletes the objects that nothing needs.
    pub(crate) async fn collect(self, own: &OwnJobs) -> Result<()> {
        let (needed, open_from) = retry_on_conflict(async || {
            let (roots, open_from) = self.roots().await?;
            match self.objects(&(&roots | &own.restored)).await {
                // Another collection was faster.
                Err(error) if error.is_damage() && self.roots().await?.0 != roots => {
                    Err(Refusal::Conflict.into())
                }
                needed => Ok((needed?, open_from.max(own.open_from))),
            }
        })
        .await?;
        let mut names = self.data().await?;
        needed.iter().for_each(|id| _ = names.remove(&id.name(self.name)));
        names.retain(|name| ObjectId::number_in(name).is_some_and(|number| number < open_from));
        self.store.delete(names).await
    }

    /// Follows the backup with this number. A collection reads the indexes of all backups, so the more there are, the rarer it is.
    pub(crate) async fn collect_if_due(self, number: u64, own: &OwnJobs) -> Result<()> {
        let count = self.store.list_up_to(&self.index("state")).await?.len() as u64;
        if is_collection_due(number, count) { self.collect(own).await } else { Ok(()) }
    }

    pub(crate) async fn data(self) -> Result<BTreeSet<String>> {
        Ok(self.store.list(&format!("data/{}", self.name)).await?.into_iter().collect())
    }

    /// Fails if an object below a root is gone, for example by a rule of the bucket that deletes old ones.
    pub(crate) async fn check_present(self, root: ObjectId) -> Result<()> {
        let (objects, names) = (self.objects(&[root].into()).await?, self.data().await?);
        for id in objects.into_iter().filter(|id| !names.contains(&id.name(self.name))) {
            self.store.content(self.name, id).await?;
        }
        Ok(())
    }

    /// Locks what a restore would read, except what is `locked`, and adds it. After damage, it locks the rest before it fails.
    pub(crate) async fn lock(
        self,
        backup: &Manifest,
        until_ms: u64,
        locked: &mut BTreeSet<ObjectId>,
    ) -> Result<()> {
        self.store.lock(self.manifest_name(backup.number), until_ms).await?;
        self.store.lock(backup.root.name(self.name), until_ms).await?;
        let announcement = self.store.announcement(self.name, backup.series_names.as_ref());
        match self.store.lock(announcement, until_ms).await {
            // Older releases make none.
            Err(Error::Damaged { .. }) => {}
            locked => locked?,
        }
        let mut damage = Ok(());
        for (number, id) in self.root(backup.root).await? {
            match self.lock_segment(number, id, until_ms, locked).await {
                Err(error) if error.is_damage() => damage = Err(error),
                done => done?,
            }
        }
        damage
    }

    async fn lock_segment(
        self,
        number: u64,
        id: ObjectId,
        until_ms: u64,
        locked: &mut BTreeSet<ObjectId>,
    ) -> Result<()> {
        if locked.contains(&id) {
            return Ok(());
        }
        let packs = self.segment(number, id).await?.packs.into_iter().map(|pack| pack.id);
        let new: Vec<_> = packs.filter(|id| !locked.contains(id)).chain([id]).collect();
        let locks = stream::iter(&new).map(|id| self.store.lock(id.name(self.name), until_ms));
        let results: Vec<_> = locks.buffer_unordered(IN_FLIGHT).collect().await;
        results.into_iter().collect::<Result<()>>()?;
        locked.extend(new);
        Ok(())
    }

    /// Reads everything that a restore would read, except what is known to be `good`. Adds that, with its bytes.
    pub(crate) async fn verify(
        self,
        backup: &Manifest,
        good: &mut BTreeMap<ObjectId, u64>,
        rate: &RateLimit,
    ) -> Result<()> {
        for (number, id) in self.root(backup.root).await? {
            if !good.contains_key(&id) {
                let mut packs = self.segment(number, id).await?.packs;
                packs.retain(|pack| !good.contains_key(&pack.id));
                let reads = stream::iter(packs).map(async |pack| {
                    let pages = self.pages(&pack, backup.volume.key.is_some()).await?;
                    let bytes = pages.iter().map(|page| page.data.len() as u64).sum();
                    rate.admit(bytes, || true).await;
                    Ok::<_, Error>((pack.id, bytes))
                });
                good.extend(reads.buffer_unordered(IN_FLIGHT).try_collect::<Vec<_>>().await?);
                good.insert(id, 0);
            }
        }
        Ok(())
    }
}
