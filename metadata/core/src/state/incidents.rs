//! The newest incidents. They are numbered from 1.

use super::{Change, State};
use crate::model::{Answer, FeatureLevel, Incident, Refusal};

const KEPT: usize = 2000;

impl State {
    /// Not a change for watches, so there is no new revision.
    pub(super) fn record_incident(&mut self, incident: Incident) -> Result<Change, Refusal> {
        let last = self.incidents.back().map_or(0, |(number, _)| *number);
        self.incidents.push_back((last + 1, incident));
        if self.incidents.len() > KEPT {
            self.incidents.remove(self.least_needed_incident());
        }
        Change::nothing()
    }

    /// The oldest. But successful jobs displace other incidents from at most half of the list.
    fn least_needed_incident(&self) -> usize {
        let is_routine = |(_, incident): &(u64, Incident)| incident.kind.ends_with("-done");
        let has_too_many = self.level >= FeatureLevel::ADMISSION
            && self.incidents.iter().filter(|it| is_routine(it)).count() > KEPT / 2;
        self.incidents.iter().position(is_routine).filter(|_| has_too_many).unwrap_or(0)
    }

    /// The time of the newest incident or change by a user, in milliseconds since 1970.
    pub fn last_event_ms(&self) -> Option<u64> {
        let incident = self.incidents.back().map(|(_, incident)| incident.at_ms);
        incident.max(self.audit.back().map(|entry| entry.at_ms))
    }

    pub(super) fn incidents_after(&self, after: u64) -> Answer {
        let start = self.incidents.partition_point(|(number, _)| *number <= after);
        let incidents = self.incidents.range(start..).cloned().collect();
        Answer::Incidents { incidents, revision: self.revision }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_go_and_the_others_keep_their_numbers() {
        let mut state = State::default();
        for at_ms in 1..=2005 {
            let [kind, subject, message] = Default::default();
            state.record_incident(Incident { at_ms, kind, subject, message }).unwrap();
        }
        let first = |after| match state.incidents_after(after) {
            Answer::Incidents { incidents, .. } => incidents.first().map(|it| (it.0, it.1.at_ms)),
            other => panic!("{other:?}"),
        };
        assert_eq!([first(0), first(99), first(2005)], [Some((6, 6)), Some((100, 100)), None]);
    }

    #[test]
    fn successes_do_not_push_a_failure_out() {
        let mut state = State { level: FeatureLevel::ADMISSION, ..State::default() };
        for kind in ["backup-failed"].into_iter().chain(["backup-done"; 2 * KEPT]) {
            let [subject, message] = Default::default();
            state
                .record_incident(Incident { at_ms: 0, kind: kind.to_owned(), subject, message })
                .unwrap();
        }
        assert_eq!((state.incidents.len(), &*state.incidents[0].1.kind), (KEPT, "backup-failed"));
    }
}
