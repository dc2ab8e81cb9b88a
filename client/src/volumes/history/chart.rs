//! What was written to a volume when, so that users can find the second to go back to.

use std::ops::RangeInclusive;
use std::time::Duration;

use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};
use torus_backup::BackupRequest;
use torus_blockstore::PoolError;
use torus_metadata::{FeatureLevel, Refusal, Volume};
use torus_volume::{Error, Services, Timeline, Traffic, take_point, traffic};

use super::{coverage, covered, reread};
use crate::clock::Second;
use crate::cluster::Cluster;
use crate::observer::Observer;
use crate::volumes::opening::{interrupted, options};
use crate::volumes::warning::{Warned, Warning, WarningCode};
use crate::{Code, Failure};

/// Round lengths of a step, in seconds.
const STEPS: [u64; 14] = [1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 10_800, 21_600, 43_200];
const DAY: u64 = 86_400;
/// Each step reads a block.
const STEPS_USUAL: u64 = 60;
const STEPS_MAX: u64 = 1000;
const TIMEOUT: Duration = Duration::from_secs(60);

/// The part of a history to show. By default, all of it in up to 60 steps.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extent {
    pub from: Option<Second>,
    /// The last second that is shown.
    pub to: Option<Second>,
    pub step: Option<Duration>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Chart {
    pub name: String,
    /// How far back the history is to reach.
    pub history_ms: u64,
    /// About what it takes beside the present data, in bytes of one copy.
    pub history_bytes: u64,
    /// Whether it has given way for want of space.
    pub shortened: bool,
    /// The seconds as of which the volume can be cloned, or to which it can be rewound.
    pub covered: Vec<Covered>,
    pub step_ms: u64,
    pub steps: Vec<Step>,
    /// The changes that no step has, because their seconds were given up.
    pub gaps: Vec<Gap>,
    /// The last second before each rewind, and before each restore of a snapshot.
    pub rewinds_ms: Vec<u64>,
}

/// The changes between two points.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct Gap {
    pub first_ms: u64,
    pub last_ms: u64,
    pub written: u64,
    pub trimmed: u64,
}

#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct Covered {
    pub first_ms: u64,
    pub last_ms: u64,
}

/// The volume as of `at_ms` lacks these changes.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct Step {
    pub at_ms: u64,
    pub written: u64,
    /// Also counts bytes that were zeroed.
    pub trimmed: u64,
}

/// Returns the chart with the volume that it is of.
pub async fn read(
    cluster: &Cluster,
    volume: Volume,
    extent: Extent,
    observer: &dyn Observer,
) -> Result<Warned<(Volume, Chart)>, Failure> {
    let now = Second::now();
    let borders = |volume: &Volume| {
        volume.history.as_ref().ok_or_else(|| coverage::no_history(volume))?;
        extent.borders(volume.points().map(|it| Second(it.clock().second)).min(), now)
    };
    let (_, seconds) = borders(&volume)?;
    let (connection, stop) = (cluster.connect_for_blocks().await?, observer.stop()?);
    let pointed =
        stop.run_until_cancelled(with_last_writes(&connection.services, volume, &seconds));
    let Warned { value: mut volume, warnings } = pointed.await.ok_or_else(interrupted)?;
    let late = |_| {
        let why = format!("the history could not be read within {} s", TIMEOUT.as_secs());
        Failure::new(Code::Unavailable, why).with_hint(
            "choose a shorter span, or see whether 'torusctl status' names slow or missing disks",
        )
    };
    let deadline = Instant::now() + TIMEOUT;
    let (step, seconds, Timeline { steps, gaps }) = loop {
        let ((step, seconds), options) = (borders(&volume)?, options());
        let counting = traffic(&connection.services, &volume, &seconds, &options);
        match timeout_at(deadline, counting).await.map_err(late)? {
            Err(Error::HistoryGone | Error::Refused(Refusal::NoSuchVolumeId { .. })) => {
                volume = reread(cluster, &volume).await?;
            }
            Err(Error::Read { source: PoolError::Forbidden { .. }, .. }) => {
                let counting = by_a_daemon(cluster, &volume, seconds.clone());
                break (step, seconds, timeout_at(deadline, counting).await.map_err(late)??);
            }
            counted => break (step, seconds, counted?),
        }
    };
    let step_at =
        |(at, Traffic { written, trimmed })| Step { at_ms: Second(at).ms(), written, trimmed };
    let gap = |(seconds, Traffic { written, trimmed }): (RangeInclusive<u64>, _)| {
        let [first_ms, last_ms] = [seconds.start(), seconds.end()].map(|it| Second(*it).ms());
        Gap { first_ms, last_ms, written, trimmed }
    };
    let chart = Chart {
        name: volume.name.clone(),
        history_ms: volume.history_ms(),
        history_bytes: volume.history_bytes(connection.services.pool.block_size()),
        shortened: volume.is_history_shortened(),
        covered: covered(&volume, Second::now())
            .iter()
            .map(|it| Covered { first_ms: it.start().ms(), last_ms: it.end().ms() })
            .collect(),
        step_ms: step * 1000,
        steps: seconds.into_iter().zip(steps).map(step_at).collect(),
        gaps: gaps.into_iter().map(gap).collect(),
        rewinds_ms: volume
            .points()
            .filter_map(|it| Some(Second(it.point()?.until?).ms()))
            .collect(),
    };
    Ok(Warned::new((volume, chart), warnings))
}

/// Only a point shows the log. A volume whose client has died is not recovered for a mere look.
async fn with_last_writes(services: &Services, volume: Volume, seconds: &[u64]) -> Warned<Volume> {
    let last = volume.last_point().map(|it| it.clock().second);
    if volume.kept_log().is_none() || seconds.last().copied() <= last {
        let warning = coverage::clock_ahead(&volume, Second::now());
        return Warned::new(volume, warning);
    }
    let why = match volume.lock.is_some() || volume.windows.is_empty() {
        true => match take_point(services, &volume, &options()).await {
            Ok(taken) => {
                let warning = coverage::clock_ahead(&taken, Second::now());
                return Warned::new(taken, warning);
            }
            Err(error) => Failure::from(error).line(),
        },
        false => "its last client has not closed it".to_owned(),
    };
    let fact = format!("the writes since {} are not shown: {why}", Second(last.unwrap_or(0)));
    Warned::new(volume, Some(Warning::new(WarningCode::LastWritesNotShown, fact)))
}

/// For a user who may see the volume, but not its content.
async fn by_a_daemon(
    cluster: &Cluster,
    volume: &Volume,
    seconds: Vec<u64>,
) -> Result<Timeline, Failure> {
    cluster.require(FeatureLevel::ACCESS).await?;
    let answer = cluster.order(BackupRequest::Traffic(volume.id, seconds)).await?;
    answer.timeline.ok_or_else(|| torus_metadata::Error::Protocol { what: "a timeline" }.into())
}

impl Extent {
    /// The length of a step in seconds, and the seconds at which the steps begin and the last one ends.
    fn borders(&self, first: Option<Second>, now: Second) -> Result<(u64, Vec<u64>), Failure> {
        if self.from > self.to.or(Some(now)) {
            let why = self.to.map_or("begins in the future", |_| "ends before it begins");
            return Err(Failure::usage(format!("the span {why}")));
        }
        let from = self.from.max(first).filter(|_| first.is_some()).unwrap_or(now).0;
        let to = self.to.unwrap_or(now).min(now).0;
        let count = |step: u64| (to / step + 1).saturating_sub(from / step);
        let round = STEPS.into_iter().chain((1..).map(|days| days * DAY));
        let usual = round.into_iter().find(|step| count(*step) <= STEPS_USUAL).unwrap_or(DAY);
        let step = self.step.map_or(usual, |it| it.as_secs().clamp(1, 366 * DAY));
        if count(step) > STEPS_MAX {
            let why = format!("that makes {} steps, and the limit is {STEPS_MAX}", count(step));
            return Err(Failure::usage(why).with_hint("choose a shorter span, or longer steps"));
        }
        let is_empty = first.is_none() || from > to;
        let borders = (from / step..=to / step + 1).map(|it| it * step);
        Ok((step, borders.filter(|_| !is_empty).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_are_round_and_cover_the_span() {
        let borders = |from: Option<u64>, to: Option<u64>, step: Option<u64>| {
            let extent = Extent {
                from: from.map(Second),
                to: to.map(Second),
                step: step.map(Duration::from_secs),
            };
            let (step, all) =
                extent.borders(Some(Second(1007)), Second(90_000)).map_err(|it| it.line())?;
            Ok::<_, String>((step, all.first().copied(), all.last().copied()))
        };
        assert_eq!(borders(None, None, None), Ok((1800, Some(0), Some(91_800))));
        assert_eq!(borders(Some(5), Some(1030), None), Ok((1, Some(1007), Some(1031))));
        assert_eq!(
            borders(Some(89_000), Some(99_999), Some(2)),
            Ok((2, Some(89_000), Some(90_002)))
        );
        assert_eq!(borders(Some(1), Some(2), None), Ok((1, None, None)));
        assert!(borders(None, None, Some(1)).unwrap_err().contains("88994 steps"));
        assert!(borders(Some(90_001), None, None).unwrap_err().contains("in the future"));
    }
}
