//! Clones and keeps volumes as they were at some second, and rewinds them. A peer replays the log, so that goes on if this program ends.

pub mod bisection;
pub mod chart;
mod coverage;

use std::slice;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use torus_base::Backoff;
use torus_blockstore::VolumeId;
use torus_metadata::{Command, FeatureLevel, Moment, Past, Replay, Volume};
use torus_volume::{REPLAY_WORKER, Services, locate, rewind_to_size, size_at};

pub use self::coverage::{covered, covered_text};
use super::opening::{cannot_open, interrupted, options};
use super::warning::{Warned, Warning};
use crate::clock::Second;
use crate::cluster::{Cluster, now};
use crate::observer::Observer;
use crate::status::problems::workers::await_worker;
use crate::{Code, Failure};

const POLL: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(250));
/// A replay that takes longer may be waiting for peers.
const WARNING_DELAY: Duration = Duration::from_secs(60);

/// A clone or a rewind that was ordered. Other versions of the daemon may read its JSON.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Ordered {
    volume: u64,
    source: u64,
    /// `None` if it needs no replay.
    request: Option<u64>,
}

impl Ordered {
    /// For a volume that was just [cloned as of a second](super::operations::Origin::AsOf).
    pub fn of_clone(clone: &Volume) -> Self {
        let source = clone.parent.map_or(clone.id, |it| it.volume).get();
        Self { volume: clone.id.get(), source, request: clone.replay().map(|it| it.request.0) }
    }

    /// Waits until the volume can be used, and returns it.
    pub async fn finish(
        &self,
        cluster: &Cluster,
        observer: &dyn Observer,
    ) -> Result<Volume, Failure> {
        let replayed = self.await_replay(cluster, observer);
        let volume = await_worker(REPLAY_WORKER, cluster, observer, replayed).await?;
        let is_rewind = self.volume == self.source;
        let source = if is_rewind { volume.clone() } else { find(cluster, self.source).await? };
        let answers = source.map(|it| it.answers).unwrap_or_default();
        match answers.into_iter().find(|it| Some(it.id.0) == self.request).map(|it| it.error) {
            Some(Some(why)) => {
                let effect = if is_rewind { "rewound" } else { "cloned" };
                return Err(Failure::failed(format!("the volume was not {effect}: {why}")));
            }
            // A clone that fails is deleted.
            None if is_rewind && volume.is_some() => {
                return Err(Failure::failed("the result of the rewind is no longer known")
                    .with_hint("'torusctl events' has it if it has failed"));
            }
            _ => {}
        }
        volume.ok_or_else(|| Failure::new(Code::Conflict, "the volume was deleted meanwhile"))
    }

    async fn await_replay(
        &self,
        cluster: &Cluster,
        observer: &dyn Observer,
    ) -> Result<Option<Volume>, Failure> {
        let (stop, mut poll, mut began) = (observer.stop()?, POLL, Some(now()));
        let is_ours = |it: Replay| Some(it.request.0) == self.request;
        loop {
            let name = match find(cluster, self.volume).await? {
                Some(volume) if volume.replay().is_some_and(is_ours) => volume.name,
                done => return Ok(done),
            };
            observer.step_of_peers(format!("replaying the history into {name}"));
            if began.take_if(|it| it.elapsed() >= WARNING_DELAY).is_some() {
                observer.warn("This takes long. 'torusctl status' says if it waits for a disk.");
            }
            if stop.run_until_cancelled(sleep(poll.pause())).await.is_none() {
                let hint = format!("'torusctl volume info {name}' shows it, and how to cancel it");
                let what = "interrupted; the cluster goes on with the replay";
                return Err(Failure::new(Code::Interrupted, what).with_hint(hint));
            }
        }
    }
}

async fn find(cluster: &Cluster, id: u64) -> Result<Option<Volume>, Failure> {
    match VolumeId::new(id) {
        Some(id) => cluster.find_volume(id).await,
        None => Ok(None),
    }
}

async fn reread(cluster: &Cluster, volume: &Volume) -> Result<Volume, Failure> {
    let gone =
        || Failure::new(Code::NotFound, format!("volume {} was deleted meanwhile", volume.name));
    cluster.find_volume(volume.id).await?.ok_or_else(gone)
}

/// The second that `VOLUME@name` stands for, if it is a kept one or a time.
pub fn second_named(volume: &Volume, name: &str) -> Option<Second> {
    volume.second_named(name, Second::in_name).map(Second)
}

/// What a volume as of a second is made of, with the volume that has it. If no point has the writes up to it yet, this
/// takes one.
pub(super) async fn prepare(
    services: &Services,
    volume: &Volume,
    second: Second,
    observer: &dyn Observer,
) -> Result<Warned<(Volume, Moment)>, Failure> {
    let (warnings, began) = (check(slice::from_ref(volume), second)?.warnings, Second::now());
    let (stop, options) = (observer.stop()?, options());
    let found = stop.run_until_cancelled(locate(services, volume, second.0, &options));
    let (after, moment) = found.await.ok_or_else(interrupted)??;
    let behind = coverage::clock_behind(volume, &after, began);
    let ahead = coverage::clock_ahead(&after, Second::now());
    let is_new = |it: &Warning| warnings.iter().all(|known| known.code != it.code);
    let more = ahead.or(behind).filter(is_new);
    Ok(Warned::new((after, moment), warnings.into_iter().chain(more)))
}

/// Checks that the histories of all these volumes cover a second.
pub fn check(volumes: &[Volume], second: Second) -> Result<Warned<()>, Failure> {
    let now = Second::now();
    volumes.iter().try_for_each(|it| coverage::check(it, second, now))?;
    let warnings = |it| [coverage::clock_ahead(it, now), coverage::damage(it, second)];
    Ok(Warned::new((), volumes.iter().flat_map(warnings).flatten()))
}

/// Keeps a second of all these volumes, or of none, as a snapshot with this name.
pub(super) async fn keep(
    cluster: &Cluster,
    volumes: &[Volume],
    (name, second): (&str, Second),
    observer: &dyn Observer,
) -> Result<Warned<()>, Failure> {
    cluster.require(FeatureLevel::HOLDS).await?;
    let (connection, options) = (cluster.connect_for_blocks().await?, options());
    let (mut moments, mut all) = (Vec::new(), Vec::new());
    for volume in volumes {
        let Warned { value: (volume, moment), warnings } =
            prepare(&connection.services, volume, second, observer).await?;
        moments.push((
            volume.id,
            moment,
            size_at(&connection.services, &volume, moment, &options).await?,
        ));
        all.extend(warnings);
    }
    cluster.execute(Command::KeepMoments(name.to_owned(), moments)).await?;
    Ok(Warned::new((), all))
}

/// Orders the rewind of all these volumes, or of none. They must not be in use. One that has grown since keeps its size.
pub async fn rewind(
    cluster: &Cluster,
    volumes: &[Volume],
    second: Second,
    observer: &dyn Observer,
) -> Result<Warned<Vec<Ordered>>, Failure> {
    rewind_or_shrink(cluster, volumes, second, false, observer).await
}

/// Whether a rewind keeps the size of a volume that has grown. Older daemons cannot do that.
pub async fn keeps_size(cluster: &Cluster, shrinks: bool) -> Result<bool, Failure> {
    Ok(!shrinks && cluster.check_level(FeatureLevel::HOLDS).await?.is_ok())
}

/// Like [`rewind`]. With `shrinks`, the volumes get the sizes that they had then.
pub async fn rewind_or_shrink(
    cluster: &Cluster,
    volumes: &[Volume],
    second: Second,
    shrinks: bool,
    observer: &dyn Observer,
) -> Result<Warned<Vec<Ordered>>, Failure> {
    let (warnings, keeps_size) =
        (check(volumes, second)?.warnings, keeps_size(cluster, shrinks).await?);
    let (connection, stop) = (cluster.connect_for_blocks().await?, observer.stop()?);
    let targets: Vec<_> = volumes.iter().map(|it| (it.id, Past::Second(second.0))).collect();
    // A client that has died keeps its journal until the rewind is certain.
    let options = torus_volume::Options { keeps_writer: true, ..options() };
    let ordering = Box::pin(rewind_to_size(&connection.services, &targets, keeps_size, &options));
    let request = stop.run_until_cancelled(ordering).await.ok_or_else(interrupted)?;
    let request = Some(request.map_err(cannot_open)?.0);
    let ordered = |it: &Volume| Ordered { volume: it.id.get(), source: it.id.get(), request };
    Ok(Warned::new(volumes.iter().map(ordered).collect(), warnings))
}

/// What a peer is making of a volume, and how to cancel that.
pub fn replay_text(volume: &Volume) -> Option<String> {
    let (replay, name) = (volume.replay()?, &volume.name);
    let cancel = match volume.last_point().filter(|_| replay.source == volume.id) {
        Some(last) => format!("rewind {name} --to @{}", last.clock().second.saturating_add(1)),
        None => format!("delete {name} --now"),
    };
    Some(format!("to {}; 'torusctl volume {cancel}' cancels it", Second(replay.second)))
}

/// A second as of which all these volumes have the content from before their last rewind. There is none if the clock of
/// one was ahead.
pub fn before_rewind(volumes: &[Volume]) -> Option<Second> {
    let seconds = |volume: &Volume| {
        let (point, until) = volume.points().rev().find_map(|it| Some((it, it.point()?.until?)))?;
        Some((point.clock().second.saturating_add(1), until))
    };
    let (first, last) =
        volumes.iter().filter_map(seconds).reduce(|a, b| (a.0.max(b.0), a.1.min(b.1)))?;
    // The last one is by the clock of the peer that has replayed the log.
    (first <= last).then(|| Second(Second::now().0.clamp(first, last)))
}

/// The lines that say how to undo the last rewind of these volumes, if there was one.
pub fn undo_text(volumes: &[Volume]) -> String {
    let line = |volumes: &[Volume]| {
        let names = Vec::from_iter(volumes.iter().map(|it| &*it.name)).join(" ");
        let before = before_rewind(volumes)?;
        let has_grown =
            |it: &Volume| it.span_at(before.0).is_some_and(|span| span.base.size < it.size);
        let shrink = if volumes.iter().any(has_grown) { " --shrink" } else { "" };
        Some(format!("To undo that: torusctl volume rewind {names} --to '{before}'{shrink}\n"))
    };
    line(volumes).unwrap_or_else(|| volumes.chunks(1).filter_map(line).collect())
}
