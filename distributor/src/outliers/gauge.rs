//! Measures how quickly a peer serves one kind of request. Pure.
//!
//! A request that is queued behind whole blocks is timed from the previous answer, so that its wait in the queue does
//! not count. A busy client has its whole queue at the slowest peer, however little slower that is.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Without requests, the expected wait halves in this time. So a peer that was slow is tried again.
const HALF_LIFE: Duration = Duration::from_secs(2);
/// The minimum number of requests for a period to be evaluated.
const SAMPLES_MIN: u32 = 6;
/// The number of answers that are remembered. A peer that gives more while a request waits is busy, not slow.
const ANSWERS_MAX: usize = 16;
/// How long latencies are remembered. Older ones say nothing about the current load.
pub(super) const MEMORY: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Read,
    /// A small write that waits for a sync.
    Flush,
    /// A large write, or the seal that follows the data of a block.
    Bulk,
}

/// An open request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub(super) work: Work,
    sent: Instant,
    is_queued: bool,
}

#[derive(Debug, Default)]
pub(super) struct Gauge {
    open: u32,
    open_bulk: u32,
    /// The time of the last answer, or of the request that ended an idle period.
    progress: Option<Instant>,
    /// Since when requests have been open without a break.
    busy_since: Option<Instant>,
    /// The times of the last answers that were counted, oldest first.
    answers: VecDeque<Instant>,
    /// The moving average of the time between answers.
    recent: Duration,
    /// The end time and latency of each recent request that no later one has exceeded, oldest first.
    peaks: VecDeque<(Instant, Duration)>,
    period: Period,
    last_period: Period,
}

#[derive(Clone, Copy, Debug, Default)]
struct Period {
    count: u32,
    sum: Duration,
    longest: Duration,
}

impl Gauge {
    pub(super) fn sent(&mut self, work: Work, now: Instant) -> Ticket {
        if self.open == 0 {
            self.recent = self.faded(now);
            self.progress = Some(now);
            self.busy_since = Some(now);
        }
        self.open += 1;
        self.open_bulk += u32::from(work == Work::Bulk);
        Ticket { work, sent: now, is_queued: self.open_bulk > 0 || work == Work::Read }
    }

    pub(super) fn answered(&mut self, ticket: Ticket, now: Instant) {
        let gap = self.silence(now);
        self.recent = (self.recent * 7 + gap) / 8;
        self.progress = Some(now);
        self.abandoned(ticket);
        // The requests that share a sync are answered together, and count once.
        let last = self.peaks.back();
        if last.is_some_and(|&(ended, took)| ticket.sent < ended && now < ended + took / 8) {
            return;
        }
        let took = if ticket.is_queued { gap } else { now - ticket.sent };
        if self.answers.len() == ANSWERS_MAX {
            self.answers.pop_front();
        }
        self.answers.push_back(now);
        let period = &mut self.period;
        period.count = period.count.saturating_add(1);
        period.sum += took;
        period.longest = period.longest.max(took);
        self.peaks.retain(|(end, peak)| *peak > took && now < *end + MEMORY);
        self.peaks.push_back((now, took));
    }

    /// Ends a request without counting its latency.
    pub(super) fn abandoned(&mut self, ticket: Ticket) {
        self.open = self.open.saturating_sub(1);
        self.open_bulk = self.open_bulk.saturating_sub((ticket.work == Work::Bulk).into());
    }

    /// For how long requests have been open without any answer.
    fn silence(&self, now: Instant) -> Duration {
        if self.open > 0 { self.age(now) } else { Duration::ZERO }
    }

    /// The mean time between the answers of the last `span`, or the silence if that is longer. `None` if the peer was
    /// idle meanwhile, or has answered often.
    pub(super) fn gap_within(&self, span: Duration, now: Instant) -> Option<Duration> {
        self.busy_since.filter(|since| self.open > 0 && *since + span <= now)?;
        let count = self.answers.iter().filter(|end| now < **end + span).count();
        (count < ANSWERS_MAX).then(|| span.div_f64((count + 1) as f64).max(self.silence(now)))
    }

    pub(super) fn last_answer(&self) -> Option<Instant> {
        self.answers.back().copied()
    }

    pub(super) fn idle_for(&self, now: Instant) -> Duration {
        match self.progress {
            None => Duration::MAX,
            Some(_) if self.open > 0 => Duration::ZERO,
            Some(_) => self.age(now),
        }
    }

    /// How long a new request would take.
    pub(super) fn expected_wait(&self, now: Instant) -> Duration {
        match self.open {
            0 => self.faded(now),
            open => (self.recent * (open + 1)).max(self.silence(now)),
        }
    }

    /// The highest recent latency, including that of an open request.
    pub(super) fn worst(&self, now: Instant) -> Duration {
        let peak = self.peaks.iter().find(|(end, _)| now < *end + MEMORY);
        self.silence(now).max(peak.map_or(Duration::ZERO, |(_, took)| *took))
    }

    /// The mean latency, or the latest if that is higher: a load may have just begun. `None` before the first answer.
    pub(super) fn usual(&self, now: Instant) -> Option<Duration> {
        let mean = |it: Period| it.sum.checked_div(it.count);
        Some(mean(self.period).max(mean(self.last_period))?.max(self.latest(now)))
    }

    fn latest(&self, now: Instant) -> Duration {
        self.silence(now).max(self.peaks.back().map_or(Duration::ZERO, |(_, took)| *took))
    }

    /// Ends the period if it has enough requests. Returns their mean latency without the highest, a possible outlier.
    pub(super) fn end_period(&mut self) -> Option<Duration> {
        let Period { count, sum, longest } = self.period;
        (count >= SAMPLES_MIN).then(|| {
            self.last_period = std::mem::take(&mut self.period);
            sum.saturating_sub(longest) / (count - 1)
        })
    }

    pub(super) fn forget_times(&mut self) {
        (self.peaks, self.period, self.last_period) = Default::default();
    }

    fn age(&self, now: Instant) -> Duration {
        self.progress.map_or(Duration::ZERO, |then| now.saturating_duration_since(then))
    }

    fn faded(&self, now: Instant) -> Duration {
        self.recent / (1 << (self.age(now).as_secs() / HALF_LIFE.as_secs()).min(31))
    }
}
