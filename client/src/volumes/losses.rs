//! Shows, repairs and acknowledges what a volume has lost.

use schemars::JsonSchema;
use serde::Serialize;
use torus_backup::{BackupRequest, Series};
use torus_health::Cause;
use torus_metadata::{Command, FeatureLevel, Loss, LostRange, Volume};

use crate::census::Inquiry;
use crate::clock::Second;
use crate::cluster::Cluster;
use crate::metadata::{Metadata, names};
use crate::name::by_id;
use crate::observer::Observer;
use crate::{Code, Failure};

/// What a volume and its snapshots have lost.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct LossRecord {
    pub acknowledged: bool,
    /// Whether writes since the last checkpoint are among it. Their ranges are not known.
    pub last_writes: bool,
    pub ranges: Vec<LostRangeRecord>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct LostRangeRecord {
    /// Null for the volume itself.
    pub snapshot: Option<String>,
    pub offset: u64,
    pub length: u64,
    /// How many bytes of the range are lost. Null if its map is lost.
    pub lost: Option<u64>,
    /// The newest backup that is known to have the same data, as `VOLUME@BACKUP`.
    pub backup: Option<String>,
    pub store: Option<String>,
}

/// The result of [`repair`].
#[derive(Debug, Serialize, JsonSchema)]
pub struct Repaired {
    pub name: String,
    /// Bytes of data that came from backups. A job that another daemon has taken over counts from then on.
    pub fetched: u64,
    /// Null if nothing is lost any more.
    pub left: Option<LossRecord>,
}

/// `None` if nothing is lost.
pub async fn describe(
    cluster: &Cluster,
    volume: &Volume,
    metadata: &Metadata,
) -> Result<Option<LossRecord>, Failure> {
    let Some(loss) = volume.loss() else { return Ok(None) };
    let (tables, mut backups) = (cluster.tables().await?, Vec::new());
    for owner in [volume].into_iter().chain(metadata.ancestors(volume)) {
        let rows = match tables.about::<Series>(Some(owner.id)).await.map_err(Failure::from) {
            Err(failure) if failure.code() == Code::Forbidden => break,
            read => read?,
        };
        for series in rows.into_iter().map(|row| row.value) {
            let found = series.snapshot_in(owner).map(|snapshot| snapshot.id).zip(series.last);
            backups.extend(found.map(|(snapshot, last)| (owner, snapshot, last, series.store)));
        }
    }
    let mut ranges = Vec::new();
    for part in &loss.parts {
        let snapshot = volume.listed_snapshots().find(|it| Some(it.id) == part.snapshot);
        if snapshot.is_none() && part.snapshot.is_some() {
            continue;
        }
        for range @ LostRange { span, .. } in &part.ranges {
            let having =
                backups.iter().filter(|(owner, id, ..)| range.backups.contains(&(owner.id, *id)));
            let newest = having.max_by_key(|(_, _, last, _)| last.number);
            ranges.push(LostRangeRecord {
                snapshot: snapshot.map(|it| it.name.clone()),
                offset: span.start,
                length: span.end - span.start,
                lost: (!part.is_map_lost || Some(range) != part.ranges.last())
                    .then_some(range.bytes),
                backup: newest
                    .map(|(owner, _, last, _)| format!("{}@{}", owner.name, last.point.name)),
                store: newest.map(|(.., store)| store.clone()),
            });
        }
    }
    Ok(Some(LossRecord {
        acknowledged: loss.is_acknowledged,
        last_writes: loss.log.is_some(),
        ranges,
    }))
}

/// Fetches the lost ranges from the backups that provably have the same data. The volume may be in use.
pub async fn repair(
    cluster: &Cluster,
    volume: &Volume,
    observer: &dyn Observer,
) -> Result<Repaired, Failure> {
    cluster.require(FeatureLevel::STATES).await?;
    let examine = async || {
        observer.step(format!("checking the blocks of volume {}", volume.name));
        let count = Inquiry::begin(cluster).await?.examine(cluster, volume.id).await?;
        count.ok_or_else(|| Failure::new(Code::Conflict, "the volume was deleted meanwhile"))
    };
    let (count, mut fetched) = (examine().await?, 0);
    if !(count.census.silent.is_empty() || count.lost.is_empty() && count.waiting.is_empty()) {
        let peers = Metadata::without_volumes(cluster).await?.peers;
        let silent = names(peers.iter().filter(|peer| count.census.silent.contains(&peer.id)));
        let hint = "start it, or if it is gone for good, remove it with 'torusctl peer remove'";
        return Err(Failure::new(
            Code::Unavailable,
            format!("disk {silent} does not answer, and may have the data"),
        )
        .with_hint(hint));
    }
    if !count.lost.is_empty() {
        observer.step_of_peers("fetching from backups".to_owned());
        let answer = cluster
            .order(BackupRequest::Repair { volume: volume.id, lost: count.lost.to_bytes() })
            .await?;
        answer.warnings.iter().for_each(|warning| observer.warn(warning));
        fetched = answer.bytes;
        examine().await?;
    }
    let metadata = Metadata::read(cluster).await?;
    let now = metadata.volumes.iter().find(|it| it.id == volume.id).unwrap_or(volume);
    if metadata.verdict(now).causes.contains(&Cause::Unsound) {
        let hint = "if the volume is in use, take a snapshot and try again; otherwise the damage is in its map, \
                    so replace the volume with a copy from a new backup";
        let message = "all data can be read, but some blocks still have only damaged copies";
        return Err(Failure::new(Code::Conflict, message).with_hint(hint));
    }
    if now.has_lost_seconds(Second::now().0) {
        observer.warn(&format!(
            "Some seconds of the history stay lost: 'torusctl volume history {}' shows the others.",
            now.name
        ));
    }
    Ok(Repaired { name: now.name.clone(), fetched, left: describe(cluster, now, &metadata).await? })
}

/// Lets a volume open although the end of its log is in doubt, and records the loss. Returns whether that is new.
pub async fn cut_log(cluster: &Cluster, volume: &Volume) -> Result<bool, Failure> {
    cluster.require(FeatureLevel::CUT_LOG).await?;
    cluster.execute(Command::CutLog(volume.id)).await?;
    let cut_before = |volume: &Volume| volume.findings.as_ref().and_then(|it| it.cut_before);
    Ok(cut_before(&cluster.volume(&by_id(volume)).await?) != cut_before(volume))
}

/// Ends the alarm until more is lost. Returns whether there was one.
pub async fn acknowledge(cluster: &Cluster, volume: &Volume) -> Result<bool, Failure> {
    let is_open = volume.loss().is_some_and(|loss| !loss.is_acknowledged);
    if is_open && volume.is_incomplete {
        let message = "the volume comes from a cancelled restore or import, and gets no backups until it is whole";
        let hint = "overwrite or trim the ranges that 'torusctl volume info' lists, and delete its older snapshots";
        return Err(Failure::new(Code::Conflict, message).with_hint(hint));
    }
    if is_open && volume.loss().and_then(Loss::of_head).is_some_and(|it| it.is_map_lost) {
        return Err(Failure::new(
            Code::Conflict,
            "the volume has lost its map, so it cannot be used",
        )
        .with_hint("clone a snapshot or restore a backup, and delete the volume"));
    }
    if is_open {
        cluster.execute(Command::AcknowledgeLoss(volume.id)).await?;
    }
    Ok(is_open)
}
