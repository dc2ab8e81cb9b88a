//! Finds the points around a second. Only a point lists the log before it, so the newest seconds need a new one.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};
use torus_metadata_core::{
    Command, Error as MetadataError, Moment, Outcome, Refusal, Snapshot, SpanLog, Task, Volume,
};

use crate::restore::{RACES, close, reread};
use crate::{OpenError, Options, Services};

/// How far the clocks of two clients may differ, after both have taken the time from the cluster.
const SKEW_MS: u64 = 250;
/// A user whose clock is a little ahead waits for `now`.
const AHEAD_SECONDS: u64 = 2;
const POLL: Duration = Duration::from_millis(20);

/// What a volume as of this second is made of, with the volume that has it.
///
/// # Errors
/// [`OpenError::NotCovered`], or those of [`take_point`].
pub fn locate<'a>(
    services: &'a Services,
    volume: &'a Volume,
    second: u64,
    options: &'a Options,
) -> BoxFuture<'a, Result<(Volume, Moment), OpenError>> {
    Box::pin(async move {
        let not_covered = || OpenError::NotCovered { name: volume.name.clone(), second };
        let is_kept = volume.kept_seconds().any(|(_, it)| it.second == second);
        let mut volume = volume.clone();
        if !is_kept && volume.span_at(second).is_some_and(|it| it.log == SpanLog::Open) {
            let now_ms = (options.wall_clock)();
            if second > now_ms / 1000 + AHEAD_SECONDS {
                return Err(not_covered());
            }
            // No writer may date a write before the second once the point is taken.
            sleep(Duration::from_millis((second * 1000 + SKEW_MS).saturating_sub(now_ms))).await;
            volume = take_point(services, &volume, options).await?;
        }
        let moment = volume.moment_at(second).ok_or_else(not_covered)?;
        Ok((volume, moment))
    })
}

/// Returns the volume with a point that has all its writes. If its last client has died, it is recovered first.
///
/// # Errors
/// [`OpenError::NoPoint`], a refusal of the metadata, or an error of the recovery.
pub fn take_point<'a>(
    services: &'a Services,
    volume: &'a Volume,
    options: &'a Options,
) -> BoxFuture<'a, Result<Volume, OpenError>> {
    Box::pin(async move {
        for _ in 0..RACES {
            let now = reread(services, volume.id).await?;
            match try_point(services, &now, options).await {
                Ok(true) => return reread(services, volume.id).await,
                Ok(false)
                | Err(OpenError::InUse { .. } | OpenError::TakenOver { .. })
                | Err(OpenError::Metadata(MetadataError::Refused(
                    Refusal::HeadOrder | Refusal::NoWriter { .. } | Refusal::SnapshotExists { .. },
                ))) => sleep(POLL).await,
                Err(error) => return Err(error),
            }
        }
        let why = "other programs keep opening and closing it".to_owned();
        Err(OpenError::NoPoint { name: volume.name.clone(), why })
    })
}

/// `false` if the next attempt may succeed.
async fn try_point(
    services: &Services,
    volume: &Volume,
    options: &Options,
) -> Result<bool, OpenError> {
    let created_ms = (options.wall_clock)();
    let name = format!("{}{created_ms}-{}", Snapshot::POINT, options.holder.0);
    match (&volume.lock, volume.closed_head().cloned()) {
        (Some(lock), _) => {
            ask_writer(services, volume, &lock.owner, Task::Snapshot { name, created_ms }, options)
                .await
        }
        (None, Some(head)) if head.clock == volume.last_point().and_then(|it| it.head.clock) => {
            Ok(true)
        }
        (None, Some(head)) => {
            services
                .meta
                .execute(Command::SnapshotClosed { volume: volume.id, head, name, created_ms })
                .await?;
            Ok(true)
        }
        (None, None) => {
            // Its client may return with the writes in its journal.
            let options =
                Options { keeps_writer: true, journal: None, meter: None, ..options.clone() };
            let options =
                Options { must_continue: false, attracts_home: false, is_shared: false, ..options };
            close(services, volume.id, &options).await.map(|_| false)
        }
    }
}

async fn ask_writer(
    services: &Services,
    volume: &Volume,
    owner: &str,
    task: Task,
    options: &Options,
) -> Result<bool, OpenError> {
    let ask = Command::AskWriters { volumes: vec![volume.id], task };
    let Outcome::Requested(request) = services.meta.execute(ask).await?.outcome else {
        return Err(MetadataError::Protocol { what: "a request to a writer" }.into());
    };
    let failed = |why| OpenError::NoPoint { name: volume.name.clone(), why };
    let answered = async {
        loop {
            sleep(POLL).await;
            let now = reread(services, volume.id).await?;
            let is_there = now.lock.is_some() && now.epoch == volume.epoch;
            match now.answers.into_iter().find(|it| it.id == request).map(|it| it.error) {
                Some(Some(why)) if is_there => return Err(failed(why)),
                Some(error) => return Ok(error.is_none()),
                None => {}
            }
        }
    };
    match timeout(options.attach_timeout, answered).await {
        Ok(answer) => answer,
        Err(_) => {
            services.meta.execute(Command::WithdrawRequest { request }).await?;
            Err(failed(format!("{owner} has it in use, and does not answer")))
        }
    }
}
