//! Snapshots that are open for reading. Any number of clients can read one at the same time.

use futures::future::BoxFuture;
use tokio::sync::mpsc;
use torus_metadata_core::{Followed, Head, SessionId, Snapshot, Volume as Metadata};

use crate::checkpoint::LeafPlace;
use crate::cluster::{Cluster, Services};
use crate::extent::{LEAF_PAGES, StoredRun};
use crate::key::VolumeKey;
use crate::log::WindowBlocks;
use crate::map::Map;
use crate::open::QUEUE;
use crate::record::PAGE;
use crate::session::{Held, Lease, close_session, keep, open_session};
use crate::status::Status;
use crate::writer::{Phase, Start, Writer};
use crate::{Error, OpenError, Options, Volume};

/// How a range changed between two snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// It may have other data.
    Data,
    /// It was mapped and reads as zeros now.
    Zero,
}

/// Boxed, because an async function is compiled again in each crate that awaits it.
#[inline(never)]
pub(crate) fn open_found<'a>(
    services: &'a Services,
    volume: &'a Metadata,
    found: &'a Snapshot,
    options: &'a Options,
    cipher: Option<VolumeKey>,
) -> BoxFuture<'a, Result<Volume, OpenError>> {
    Box::pin(async move {
        let held = Held::Pin { volume: volume.id, snapshot: found.id };
        let reader = Reader::open(services, (volume, found), held, options, cipher).await?;
        Ok(reader.start(volume, found.size, found.created_ms, options))
    })
}

/// The map of a snapshot, and the session that keeps what it needs.
pub(crate) struct Reader {
    pub(crate) cluster: Cluster,
    pub(crate) map: Map,
    head: Head,
    services: Services,
    session: SessionId,
    lost: BoxFuture<'static, Error>,
    followed: Followed,
}

impl Reader {
    pub(crate) async fn open(
        services: &Services,
        (volume, snapshot): (&Metadata, &Snapshot),
        held: Held,
        options: &Options,
        cipher: Option<VolumeKey>,
    ) -> Result<Self, OpenError> {
        let session = open_session(&services.meta, options).await?;
        let opened = async {
            services.meta.execute(held.command(&*services.meta, session).await?).await?;
            let lost = Box::pin(keep(&services.meta, options, session, held, Lease::default()));
            let cluster = Cluster::of_snapshot(services, volume, snapshot, options, cipher);
            let (followed, head) = (services.view.follow(volume.id).await?, snapshot.head.clone());
            let map = Map::stored(
                volume.id,
                volume.block_spec.clone(),
                head.volume,
                &cluster.inodes().root(&head).await?,
            );
            Ok(Self { cluster, map, head, services: services.clone(), session, lost, followed })
        };
        let opened = opened.await;
        if opened.is_err() {
            close_session(&services.meta, session).await;
        }
        opened
    }

    pub(crate) async fn fail(self, error: OpenError) -> OpenError {
        close_session(&self.services.meta, self.session).await;
        error
    }

    pub(crate) fn start(
        self,
        volume: &Metadata,
        size: u64,
        taken_ms: u64,
        options: &Options,
    ) -> Volume {
        let Self { cluster, map, head, services, session, lost, mut followed } = self;
        let status = Status::new(size, Error::ReadOnly);
        let start = Start {
            map,
            head,
            is_map_ahead: false,
            is_first_writer: false,
            tail: None,
            time: None,
            journal: None,
            window: WindowBlocks::default(),
            inodes: Vec::new(),
            status: status.clone(),
            phase: Phase::ReadOnly,
            metadata: volume.clone(),
            groups: services.groups.clone(),
        };
        let (sender, requests) = mpsc::channel(QUEUE);
        let task = Writer::new(cluster, options, start, lost);
        tokio::spawn(async move {
            let closer = task.serve(requests, &mut followed).await.map(|(_, closer)| closer);
            close_session(&services.meta, session).await;
            // The caller may be gone.
            let _ = closer.map(|closer| closer.send(Ok(())));
        });
        Volume::new(volume, sender, status, Some(taken_ms))
    }
}

/// How a range changed from `base` to `now`: runs in bytes that add up to `length`, `None` for
/// unchanged ones. `base` must be a snapshot of the same volume, or of the parent of a clone: data at
/// the same place is the same.
///
/// # Errors
/// If the map of either cannot be read.
pub async fn changes(base: &Volume, now: &Volume, offset: u64, length: u32) -> Result<Runs, Error> {
    // Buffered writes have no place yet.
    now.flush().await?;
    // What both maps have in common is not loaded.
    let before = base.leaves(offset, length).await?;
    let after = now.leaves(offset, length).await?;
    let is_same = |(before, after): (&Option<LeafPlace>, _)| before.is_some() && before == after;
    let same: Vec<bool> = before.iter().zip(&after).map(is_same).collect();
    let mut at = offset;
    let end = offset + u64::from(length);
    let mut runs = Vec::new();
    for leaves in same.chunk_by(bool::eq) {
        let part_end = end.min((at / LEAF_BYTES + leaves.len() as u64) * LEAF_BYTES);
        match leaves[0] {
            true => add(&mut runs, part_end - at, None),
            false => compare(base, now, at, (part_end - at) as u32, &mut runs).await?,
        }
        at = part_end;
    }
    Ok(runs)
}

/// Bytes of a volume whose places are in one leaf of the map.
const LEAF_BYTES: u64 = LEAF_PAGES * PAGE as u64;

type Runs = Vec<(u64, Option<Change>)>;

fn add(runs: &mut Runs, bytes: u64, change: Option<Change>) {
    match runs.last_mut() {
        Some((length, last)) if *last == change => *length += bytes,
        _ => runs.push((bytes, change)),
    }
}

/// Where the pages of a range are stored after all compactions, so that a moved page is no change.
async fn places_now(
    volume: &Volume,
    offset: u64,
    length: u32,
) -> Result<Vec<(u32, Option<StoredRun>)>, Error> {
    let cluster = volume.cluster().await?;
    let places = volume.places(offset, length).await?;
    let runs: Vec<_> = places.iter().filter_map(|(_, run)| *run).collect();
    let resolved = cluster.resolve(&runs).await?;
    let mut resolved = resolved.iter().peekable();
    let mut now = Vec::with_capacity(places.len());
    for (count, run) in places {
        let Some(run) = run else {
            now.push((count, None));
            continue;
        };
        while let Some(part) = resolved.next_if(|part| part.page < run.page + u64::from(count)) {
            now.push((part.count, Some(*part)));
        }
    }
    Ok(now)
}

/// Compares where the pages of a range are stored.
async fn compare(
    base: &Volume,
    now: &Volume,
    offset: u64,
    length: u32,
    runs: &mut Runs,
) -> Result<(), Error> {
    let before = places_now(base, offset, length).await?;
    let after = places_now(now, offset, length).await?;
    let mut before = before.into_iter();
    let mut after = after.into_iter();
    let mut left = before.next();
    let mut right = after.next();
    // The volume may end within its last page.
    let mut rest = u64::from(length);
    while let (Some((have, was)), Some((want, is))) = (&mut left, &mut right) {
        let count = (*have).min(*want);
        let change = match (was.map(|it| it.part(0, count)), is.map(|it| it.part(0, count))) {
            (was, is) if was == is => None,
            (_, Some(_)) => Some(Change::Data),
            (_, None) => Some(Change::Zero),
        };
        let bytes = rest.min(u64::from(count) * u64::from(PAGE));
        add(runs, bytes, change);
        rest -= bytes;
        for (pages, place) in [(&mut *have, was), (&mut *want, is)] {
            *pages -= count;
            *place = place.map(|it| it.part(count, *pages));
        }
        if *have == 0 {
            left = before.next();
        }
        if *want == 0 {
            right = after.next();
        }
    }
    Ok(())
}
