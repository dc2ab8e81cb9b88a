//! Which problems have lasted long enough to count, and which of them concern a receiver. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::news::{Entry, Key};
use crate::status::problem::{Problem, ProblemCode, Severity};

/// Further problems with one code count as one, which keeps the record small.
const SUBJECTS_MAX: usize = 50;
/// The least delay for a tentative problem. The session of a dead peer expires within this time.
const TENTATIVE_MS: u64 = 10_000;

/// The problems that a daemon has seen lately. Its times are those of a monotonic clock.
#[derive(Debug, Default)]
pub struct PendingAlerts {
    /// The least severity that the receiver wants. `None`: warnings.
    pub severity: Option<Severity>,
    /// The hosts that are in maintenance.
    pub silenced: BTreeSet<String>,
    /// The name of the cluster, or else its ID.
    pub cluster: Option<String>,
    /// Whether the service takes one request for each alert, and keeps it open until it is resolved.
    pub takes_events: bool,
    pub(super) seen: BTreeMap<Key, PendingAlert>,
    /// Since when all looks have shown the whole cluster.
    complete_since_ms: Option<u64>,
    /// Whether that has lasted for the delay.
    pub(super) is_conclusive: bool,
}

#[derive(Debug)]
pub(super) struct PendingAlert {
    pub(super) entry: Entry,
    /// Whether it has lasted, and concerns the receiver. Other problems are not told, but they have not ended either.
    pub(super) is_due: bool,
    first_ms: u64,
    /// Since when the problem has had another impact than `entry`.
    changed_ms: Option<u64>,
    /// The first look that has lacked it.
    gone_ms: Option<u64>,
}

impl PendingAlerts {
    /// Notes one look at the cluster. The start of a problem, a change of its impact and its end count after `after_ms`.
    pub fn note(&mut self, problems: &[Problem], is_complete: bool, now_ms: u64, after_ms: u64) {
        let has_lasted = |since_ms: u64| now_ms - since_ms >= after_ms;
        for alert in self.seen.values_mut() {
            alert.gone_ms.get_or_insert(now_ms);
        }
        let (wanted, muted) = problems
            .iter()
            .partition(|problem| self.wants(problem) && !self.is_premature(problem, now_ms));
        let wanted = entries(wanted);
        let mut all = entries(muted);
        all.extend(wanted.clone());
        for (key, entry) in all {
            let mut first_ms = now_ms;
            if let Some(known) = self.seen.get_mut(&key) {
                // Each reboot in a series brings the same brief warnings, which must not add up to a lasting one.
                let is_back = !known.is_due && known.gone_ms < Some(now_ms);
                if is_back && !self.silenced.is_empty() && entry.severity() < Severity::Critical {
                    known.first_ms = now_ms;
                }
                first_ms = known.first_ms;
                let has_changed = known.entry.impact() != entry.impact();
                if has_changed && !has_lasted(*known.changed_ms.get_or_insert(now_ms)) {
                    known.gone_ms = None;
                    continue;
                }
            }
            let is_due = has_lasted(first_ms) && wanted.contains_key(&key);
            self.seen.insert(
                key,
                PendingAlert { entry, is_due, first_ms, changed_ms: None, gone_ms: None },
            );
        }
        self.seen.retain(|_, alert| !alert.gone_ms.is_some_and(has_lasted));
        self.complete_since_ms = self.complete_since_ms.or(Some(now_ms)).filter(|_| is_complete);
        self.is_conclusive = self.complete_since_ms.is_some_and(has_lasted);
    }

    fn is_premature(&self, problem: &Problem, now_ms: u64) -> bool {
        let known = self.seen.get(&(problem.code.to_string(), problem.subject.clone()));
        problem.is_tentative && known.is_none_or(|known| now_ms - known.first_ms < TENTATIVE_MS)
    }

    fn wants(&self, problem: &Problem) -> bool {
        let severity = match problem.code {
            // The cluster is healthy, but somebody would not hear if it were not, or has lost a disk.
            ProblemCode::NotifyFailing | ProblemCode::ClientLost => Severity::Warning,
            _ => problem.severity,
        };
        let is_silenced = severity < Severity::Critical
            && !problem.hosts.is_empty()
            && problem.hosts.iter().all(|host| self.silenced.contains(host));
        severity >= self.severity.unwrap_or(Severity::Warning) && !is_silenced
    }

    /// Whether a problem is over. Those of a peer that is down cannot be seen.
    pub(super) fn has_ended(&self, key @ (_, subject): &Key) -> bool {
        let down = self.seen.keys().filter(|(code, _)| *code == ProblemCode::PeerDown.to_string());
        self.is_conclusive
            && !self.seen.contains_key(key)
            && !down.flat_map(|(_, peers)| peers.split(", ")).any(|peer| peer == subject)
    }
}

fn entries(problems: Vec<&Problem>) -> BTreeMap<Key, Entry> {
    use ProblemCode::{ClientLost, MetadataSilent, NoLeader, NoQuorum, Unreachable};
    let (mut entries, mut counts) = (BTreeMap::<Key, Entry>::new(), BTreeMap::new());
    for problem in problems {
        let code = match problem.code {
            // One outage passes through several of these.
            Unreachable | NoLeader | MetadataSilent => NoQuorum,
            code => code,
        };
        let count = counts.entry(code).and_modify(|count| *count += 1).or_insert(1);
        let subject = if *count > SUBJECTS_MAX { String::new() } else { problem.subject.clone() };
        // The cluster is healthy, but a guest has lost its disk.
        let severity = if code == ClientLost { Severity::Warning } else { problem.severity };
        let entry = Entry::new(code.to_string(), subject, severity, problem.message.clone());
        // An entry that stands for several problems grows with each.
        entries
            .entry(entry.key())
            .and_modify(|first| first.extent = first.extent.saturating_add(problem.extent.max(1)))
            .or_insert(Entry { extent: problem.extent, ..entry });
    }
    entries
}
