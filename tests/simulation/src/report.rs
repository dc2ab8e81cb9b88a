//! The result of a run, and the text in which a child process passes it on.

use std::collections::BTreeMap;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub seed: u64,
    /// A hash of all events in order, with their times.
    pub hash: u64,
    pub events: u64,
    pub simulated_ms: u64,
    /// How often each event occurred.
    pub counters: BTreeMap<String, u64>,
    /// The first violation.
    pub violation: Option<String>,
}

impl Report {
    /// Formats the report for the parent process.
    pub(crate) fn lines(&self) -> String {
        let mut text = format!("report\t{}\t{}\t{}\n", self.hash, self.events, self.simulated_ms);
        for (event, count) in &self.counters {
            text += &format!("count\t{event}\t{count}\n");
        }
        if let Some(violation) = &self.violation {
            text += &format!("violation\t{}\n", violation.replace('\n', " "));
        }
        text + "end\n"
    }

    /// Reads what [`lines`](Self::lines) wrote, if it is complete.
    pub(crate) fn parse(seed: u64, text: &str) -> Option<Self> {
        let mut report = Self { seed, ..Self::default() };
        let mut is_whole = false;
        for line in text.lines() {
            let parts: Vec<&str> = line.split('\t').collect();
            match parts[..] {
                ["report", hash, events, simulated_ms] => {
                    report.hash = hash.parse().ok()?;
                    report.events = events.parse().ok()?;
                    report.simulated_ms = simulated_ms.parse().ok()?;
                }
                ["count", event, count] => {
                    report.counters.insert(event.to_owned(), count.parse().ok()?);
                }
                ["violation", violation] => report.violation = Some(violation.to_owned()),
                ["end"] => is_whole = true,
                _ => return None,
            }
        }
        is_whole.then_some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_round_trip() {
        let report = Report {
            seed: 7,
            hash: u64::MAX,
            events: 3,
            simulated_ms: 5,
            counters: [("a thing happened".to_owned(), 2)].into(),
            violation: Some("this\nand that".to_owned()),
        };
        let parsed = Report::parse(7, &report.lines()).unwrap();
        assert_eq!((parsed.hash, parsed.events, parsed.counters), (u64::MAX, 3, report.counters));
        assert_eq!(parsed.violation.as_deref(), Some("this and that"));
        assert!(Report::parse(7, "report\t1\t2\t3\n").is_none());
    }
}
