//! Formats the lines of the log, and leaves out most of those that repeat.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::{Writer, format};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use super::LogFormat;

/// This many equal lines are written, and this many warnings of one place in the code.
const EQUAL: u64 = 8;
const SIMILAR: u64 = 32;
/// A series ends after a pause of this length.
const QUIET: Duration = Duration::from_secs(60);
/// A series that goes on is mentioned at least this often.
const REMINDER: Duration = Duration::from_secs(3600);
const SERIES_MAX: usize = 4096;

pub(super) struct Lines {
    format: LogFormat,
    repeats: Mutex<Repeats>,
}

#[derive(Default)]
struct Repeats(BTreeMap<u64, Series>);

struct Series {
    count: u64,
    seen: Instant,
    written: Instant,
}

impl Repeats {
    /// The number of a line in its series, if it is to be written: the first `free`, then powers of two.
    fn admit(&mut self, key: u64, free: u64, now: Instant) -> Option<u64> {
        if self.0.len() >= SERIES_MAX {
            self.0.retain(|_, it| it.count > SIMILAR && now - it.seen < QUIET);
        }
        let series = self.0.entry(key).or_insert(Series { count: 0, seen: now, written: now });
        series.count = if now - series.seen < QUIET { series.count + 1 } else { 1 };
        series.seen = now;
        let is_due = series.count <= free
            || series.count.is_power_of_two()
            || now - series.written >= REMINDER;
        is_due.then(|| {
            series.written = now;
            series.count
        })
    }
}

impl Lines {
    pub(super) fn new(format: LogFormat) -> Self {
        Self { format, repeats: Mutex::default() }
    }

    /// How often the line has come, or 0 while none was left out. `None`: leave it out.
    fn times(&self, event: &Event<'_>) -> Option<u64> {
        let level = *event.metadata().level();
        if level > Level::INFO {
            return Some(0);
        }
        let mut hasher = DefaultHasher::new();
        event.metadata().callsite().hash(&mut hasher);
        let place = hasher.finish();
        event.record(&mut |_: &Field, value: &dyn Debug| format!("{value:?}").hash(&mut hasher));
        let (mut repeats, now) = (self.repeats.lock(), Instant::now());
        let equal = repeats.admit(hasher.finish(), EQUAL, now)?;
        let similar = if level == Level::INFO { 0 } else { repeats.admit(place, SIMILAR, now)? };
        Some(if equal > EQUAL || similar > SIMILAR { equal.max(similar) } else { 0 })
    }
}

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut to: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let Some(times) = self.times(event) else { return Ok(()) };
        let mut line = String::new();
        let json =
            format().json().flatten_event(true).with_current_span(false).with_span_list(false);
        match self.format {
            LogFormat::Text => format().format_event(context, Writer::new(&mut line), event)?,
            LogFormat::Json => json.format_event(context, Writer::new(&mut line), event)?,
        }
        match (times, self.format) {
            (0, _) => to.write_str(&line),
            (_, LogFormat::Text) => writeln!(to, "{} times={times}", line.trim_end()),
            (_, LogFormat::Json) => {
                writeln!(to, "{},\"times\":{times}}}", line.trim_end_matches("}\n"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_each_second_for_two_hours_is_written_fifteen_times() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        let mut admit = |second| repeats.admit(7, 3, start + Duration::from_secs(second));
        let written: Vec<_> = (1..8000).filter_map(&mut admit).collect();
        assert_eq!(written, [1, 2, 3, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096, 7696]);
        assert_eq!(admit(8100), Some(1), "a new series");
    }
}
