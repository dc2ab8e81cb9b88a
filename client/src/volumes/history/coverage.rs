//! Says which times a history covers, and why it does not cover another. Pure.

use std::ops::RangeInclusive;

use torus_metadata::{Feed, Span, SpanLog, Volume};

use crate::clock::{Second, span};
use crate::volumes::warning::{Warning, WarningCode};
use crate::{Code, Failure};

/// Clocks that differ by more seconds are worth a warning.
const SKEW_MAX: u64 = 2;

/// Oldest first.
pub fn covered(volume: &Volume, now: Second) -> Vec<RangeInclusive<Second>> {
    volume.covered(now.0).iter().map(|it| Second(*it.start())..=Second(*it.end())).collect()
}

/// The same for people: one line for each range, or else why there is none.
pub fn covered_text(volume: &Volume, now: Second) -> Vec<String> {
    let line = |range: RangeInclusive<Second>| match range.into_inner() {
        (first, last) if last == now => format!("{first} until now"),
        (first, last) if first == last => format!("only {first}"),
        (first, last) => format!("{first} until {last}"),
    };
    let lines: Vec<_> = covered(volume, now).into_iter().map(line).collect();
    if lines.is_empty() {
        vec![format!("nothing, as it {}", why_empty(volume, now))]
    } else {
        lines
    }
}

fn why_empty(volume: &Volume, now: Second) -> &'static str {
    match (&volume.history, &volume.feed) {
        (None, _) => "is off",
        (_, Some(Feed::Standby)) => "begins when the standby is promoted",
        (_, Some(_)) => "begins when the volume has all its data",
        (Some(history), None) if history.is_paused => "has given way for want of space",
        _ if volume.points().any(|it| it.clock().second > now.0) => {
            "has only times from a clock that was ahead"
        }
        _ if volume.lock.is_some() || volume.points().next().is_some() => "is about to begin",
        _ => "begins when the volume is next opened",
    }
}

/// Fails unless the volume can go back to this second.
pub(super) fn check(volume: &Volume, second: Second, now: Second) -> Result<(), Failure> {
    let name = &volume.name;
    if volume.kept_seconds().any(|(_, it)| it.second == second.0) {
        return Ok(());
    }
    if volume.history.is_none() {
        return Err(no_history(volume));
    }
    // The second that undoes or cancels a rewind is by the clock of the volume, which may be ahead.
    let is_settled = |it: &Span<'_>| match it.log {
        SpanLog::Open if volume.replay().is_some() => second.0 - 1 == it.base.clock().second,
        _ => it.ends_with_rewind(),
    };
    // A time like `now` is by the clock of this host.
    if volume.span_at(second.0).is_some_and(|it| second.0 <= now.0 + SKEW_MAX || is_settled(&it)) {
        return Ok(());
    }
    let covered = covered(volume, now);
    let before = covered.iter().map(|it| *it.end()).rfind(|it| *it < second);
    let after = covered.iter().map(|it| *it.start()).find(|it| *it > second);
    let mut hint = match (before, after) {
        (Some(before), Some(after)) => {
            format!("the nearest covered times are '{before}' and '{after}'")
        }
        (Some(last), None) => format!("the last covered time is '{last}'"),
        (None, Some(first)) => format!("the first covered time is '{first}'"),
        (None, None) => format!("its history {}", why_empty(volume, now)),
    };
    if second <= now {
        let why = format!("the history of volume {name} does not cover {second}");
        return Err(Failure::new(Code::NotFound, why).with_hint(hint));
    }
    if second.0 < now.0 + 24 * 3600 {
        hint += "; a time of yesterday is written like 'yesterday 23:50'";
    }
    Err(Failure::usage(format!("{second} is in the future")).with_hint(hint))
}

pub(super) fn no_history(Volume { name, .. }: &Volume) -> Failure {
    Failure::new(Code::WrongState, format!("volume {name} has no history"))
        .with_hint(format!("'torusctl volume set {name} --history 24h' begins one"))
}

pub(super) fn damage(volume: &Volume, second: Second) -> Option<Warning> {
    volume.lost_seconds().iter().any(|it| it.contains(&second.0)).then(|| {
        let name = &volume.name;
        let lead = format!(
            "volume {name} as of {second} needs data that is lost, and reading that fails;"
        );
        Warning::with_hint(
            WarningCode::HistoryDamaged,
            lead,
            format!("'torusctl volume history {name}' shows the intact times"),
        )
    })
}

/// For a volume whose log has a time that has not come yet.
pub(super) fn clock_ahead(volume: &Volume, now: Second) -> Option<Warning> {
    let last = Second(volume.head.as_ref()?.clock?.second);
    (last.0 > now.0 + SKEW_MAX).then(|| {
        wrong_clock(format!(
            "the last writes to {} have the time {last}, so recent times may lack writes;",
            volume.name
        ))
    })
}

/// For a volume whose client has made a checkpoint since it was read as `before`, in the second `asked` or later.
pub(super) fn clock_behind(before: &Volume, after: &Volume, asked: Second) -> Option<Warning> {
    let head =
        after.head.as_ref().filter(|it| before.head.iter().all(|old| !old.has_inode_of(it)))?;
    let behind = asked.0.saturating_sub(head.clock?.second);
    (behind > SKEW_MAX).then(|| {
        wrong_clock(format!(
            "the client of {} dates its writes {} too early;",
            after.name,
            span(behind.saturating_mul(1000))
        ))
    })
}

fn wrong_clock(lead: String) -> Warning {
    Warning::with_hint(
        WarningCode::ClockDiffers,
        lead,
        "check the clocks of its host and of this one",
    )
}
