//! Finds the last second at which a test succeeds, if it fails at all later ones. Pure.

use std::ops::RangeInclusive;

use rangemap::RangeInclusiveSet;
use torus_metadata::Volume;

use super::coverage;
use crate::clock::Second;
use crate::{Code, Failure};

#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Verdict {
    Good,
    Bad,
    /// The test cannot tell.
    Skipped,
}

#[derive(Debug)]
pub struct Bisection {
    /// The untested seconds between the last good one and the first bad one.
    left: RangeInclusiveSet<u64>,
    pub last_good: Option<Second>,
    pub first_bad: Option<Second>,
    pub tries: u32,
}

impl Bisection {
    /// Among the seconds in a range that all these volumes cover.
    pub fn new(volumes: &[Volume], range: RangeInclusive<Second>) -> Result<Self, Failure> {
        let (first, last) = range.into_inner();
        if first > last {
            return Err(Failure::usage(format!(
                "the search would begin at {first}, after its end"
            )));
        }
        let mut left = RangeInclusiveSet::from_iter([first.0..=last.0]);
        for volume in volumes {
            volume.history.as_ref().ok_or_else(|| coverage::no_history(volume))?;
            left = left.intersection(&volume.covered(last.0).into_iter().collect()).collect();
            if left.is_empty() {
                let name = &volume.name;
                let why =
                    format!("the history of volume {name} covers none of the seconds to search");
                return Err(Failure::new(Code::NotFound, why)
                    .with_hint(format!("see 'torusctl volume history {name}'")));
            }
        }
        Ok(Self { left, last_good: None, first_bad: None, tries: 0 })
    }

    /// How many seconds may still be the answer.
    pub fn left(&self) -> u64 {
        self.left.iter().map(|it| it.end() - it.start() + 1).sum()
    }

    /// The second to test. `None` at the end.
    pub fn middle(&self) -> Option<Second> {
        let before = usize::try_from(self.left() / 2).ok()?;
        self.left.iter().cloned().flatten().nth(before).map(Second)
    }

    pub fn record(&mut self, second: Second, verdict: Verdict) {
        self.tries += 1;
        self.left.remove(match verdict {
            Verdict::Good => 0..=self.last_good.insert(second).0,
            Verdict::Bad => self.first_bad.insert(second).0..=u64::MAX,
            Verdict::Skipped => second.0..=second.0,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search(
        seconds: RangeInclusive<u64>,
        test: impl Fn(u64) -> Verdict,
    ) -> (Option<u64>, Option<u64>, u32) {
        let mut it =
            Bisection::new(&[], Second(*seconds.start())..=Second(*seconds.end())).unwrap();
        while let Some(second) = it.middle() {
            it.record(second, test(second.0));
        }
        (it.last_good.map(|it| it.0), it.first_bad.map(|it| it.0), it.tries)
    }

    #[test]
    fn an_hour_takes_twelve_tries() {
        for last in 0..=3600 {
            let (good, bad, tries) =
                search(1..=3600, |it| if it <= last { Verdict::Good } else { Verdict::Bad });
            assert_eq!(
                (good, bad),
                ((last > 0).then_some(last), (last < 3600).then_some(last + 1))
            );
            assert!(tries <= 12, "{tries} for {last}");
        }
    }

    #[test]
    fn skipped_seconds_stay_between_the_two_results() {
        let test = |second| match second {
            ..48 => Verdict::Good,
            48..52 => Verdict::Skipped,
            _ => Verdict::Bad,
        };
        assert!(matches!(search(1..=100, test), (Some(47), Some(52), _)));
    }
}
