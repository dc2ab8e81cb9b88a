//! Which events a sample of the cluster gives. Pure.
//!
//! A sample says how each subject is. That is an event if the last event of the subject says something else. So a new
//! leader goes on where the former one has stopped.

use std::collections::{BTreeMap, BTreeSet};

use torus_client::clock::utc;
use torus_client::peers::rings::copies;
use torus_client::status::causes::extent;
use torus_client::status::group::Group;
use torus_client::status::overview::Store;
use torus_client::status::problems::{
    Problem, ProblemCode, of_certificate, of_credentials, of_fill,
};
use torus_client::status::state::{Role, State};
use torus_client::status::volumes::summary;
use torus_client::text::count;
use torus_metadata::{Incident, IssuedCredentials, Presence, Volume, VolumeState};

/// These kinds are events only after another kind.
const NORMAL: [&str; 10] = [
    "hardware-ok",
    "volume-available",
    "volume-writable",
    "peer-back",
    "space-ok",
    "copies-restored",
    "data-readable",
    "backup-on-time",
    "certificate-renewed",
    "credentials-renewed",
];
/// These are events again when their message changes.
const CHANGING: [&str; 4] = ["new-leader", "group-changed", "volume-unavailable", "volume-full"];

/// Reports have gaps, as after an election. So a host is well again only after this long.
const WELL_MS: u64 = 15_000;

pub(super) struct Findings<'a> {
    pub(super) at_ms: u64,
    /// The last event of each subject.
    pub(super) known: &'a BTreeMap<String, Incident>,
    pub(super) new: Vec<Incident>,
}

impl Findings<'_> {
    fn add(&mut self, subject: String, kind: &str, message: String) {
        let is_new = match self.known.get(&subject) {
            Some(last) => {
                last.kind != kind || (CHANGING.contains(&kind) && last.message != message)
            }
            None => !NORMAL.contains(&kind),
        };
        if is_new {
            self.new.push(Incident { at_ms: self.at_ms, kind: kind.to_owned(), subject, message });
        }
    }

    pub(super) fn of_group(&mut self, group: &Group) {
        if let Some(it) = group.members.iter().find(|it| it.role == Role::Leader) {
            let message = format!(
                "disk {} ({}) leads the metadata since election {}",
                it.id, it.address, group.term
            );
            self.add("leader".to_owned(), "new-leader", message);
        }
        let voters = group.members.iter().filter(|it| it.role.votes());
        let voters = voters.map(|it| it.id.to_string()).collect::<Vec<_>>().join(", ");
        let members = count(group.members.len(), "daemon");
        self.add(
            "group".to_owned(),
            "group-changed",
            format!("the cluster has {members}; these keep the metadata: {voters}"),
        );
    }

    pub(super) fn of_peers(&mut self, store: &Store) {
        for row in store.peers.peers.iter().filter(|row| row.state != State::Starting) {
            // Subjects are keys that all versions share.
            let (subject, name) =
                (format!("peer {}", row.daemon.handle()), format!("disk {}", row.daemon));
            let is_present = row
                .daemon
                .peer()
                .is_some_and(|it| matches!(store.metadata.presence(it), Presence::Present(_)));
            if row.is_up() {
                self.add(subject.clone(), "peer-back", format!("{name} is back"));
            } else if !is_present {
                self.add(
                    subject.clone(),
                    "peer-lost",
                    format!("{name} is lost; its state is: {}", row.state),
                );
            }
            let (kind, message) = match of_fill(row, &name) {
                Some(it) if it.code == ProblemCode::PeerFull => ("full", it.message),
                Some(it) => ("nearly-full", it.message),
                None if row.used.is_some() => {
                    ("space-ok", format!("{name} has enough space again"))
                }
                None => continue,
            };
            self.add(format!("store of {subject}"), kind, message);
        }
    }

    /// `well_since_ms` remembers since when each host has shown no fault.
    pub(super) fn of_hardware(
        &mut self,
        store: &Store,
        problems: &[Problem],
        well_since_ms: &mut BTreeMap<String, u64>,
    ) {
        let mut sick = BTreeSet::new();
        for problem in problems.iter().filter(|it| it.code.is_about_sickness()).cloned() {
            // A path has two hosts, and gets one event.
            if let Some(host) = problem.hosts.iter().find(|host| !sick.contains(*host)) {
                let kind = problem.code.to_string();
                self.add(format!("hardware of host {host}"), &kind, problem.message);
            }
            sick.extend(problem.hosts);
        }
        well_since_ms.retain(|host, _| !sick.contains(host));
        let up = store.peers.by_host().into_iter().filter(|rows| rows.iter().all(|it| it.is_up()));
        for host in up.filter_map(|rows| rows[0].host.as_ref()).filter(|it| !sick.contains(*it)) {
            if self.at_ms.abs_diff(*well_since_ms.entry(host.clone()).or_insert(self.at_ms))
                < WELL_MS
            {
                continue;
            }
            let message = format!("the disks and the network of host {host} show no fault now");
            self.add(format!("hardware of host {host}"), "hardware-ok", message);
        }
    }

    /// A problem with this code is an event, and so is its end.
    pub(super) fn of_problems(&mut self, problems: &[Problem], code: ProblemCode, over: &str) {
        let kind = code.to_string();
        let subject = |problem: &Problem| format!("{kind} {}", problem.subject);
        let open: BTreeMap<_, _> =
            problems.iter().filter(|it| it.code == code).map(|it| (subject(it), it)).collect();
        for last in
            self.known.values().filter(|it| it.kind == kind && !open.contains_key(&it.subject))
        {
            let what = last.message.split(": ").next().unwrap_or_default();
            self.add(last.subject.clone(), over, format!("no longer reported: {what}"));
        }
        for (subject, problem) in open {
            self.add(subject, &kind, problem.message.clone());
        }
    }

    pub(super) fn of_data(&mut self, store: &Store) {
        let (peers, safety) = (&store.peers, store.peers.safety);
        // Until a peer is away, the others may not have counted without it.
        let is_away =
            |id| store.metadata.ring.members.iter().any(|it| Some(it.peer) == id && it.is_away);
        let all_count =
            peers.peers.iter().all(|it| !it.member || it.is_up() || is_away(it.daemon.peer()));
        let ring = &store.metadata.ring;
        let has_places = copies(ring) == u64::from(ring.replication);
        if safety.redundancy.incomplete > 0 {
            self.add("copies".to_owned(), "copies-missing", safety.line());
        } else if all_count && has_places && safety.is_complete() && peers.blocks_to_move == 0 {
            let text = "all blocks have all their copies again".to_owned();
            self.add("copies".to_owned(), "copies-restored", text);
        }
        self.of_volumes(store);
    }

    /// A loss is an event of its volume. An outage may hit thousands at once, so they share one.
    fn of_volumes(&mut self, store: &Store) {
        let verdicts = store.verdicts();
        for (volume, _) in verdicts.iter().filter(|(volume, _)| volume.census().is_some()) {
            let (name, subject) = (&volume.name, format!("volume {}", volume.name));
            match volume.loss() {
                Some(loss) => {
                    let task = format!("'torusctl volume info {name}' says which bytes");
                    self.add(
                        subject,
                        "data-lost",
                        format!("volume {name} is damaged, as {}; {task}", extent(loss)),
                    );
                }
                None => self.add(
                    subject,
                    "data-readable",
                    format!("volume {name} has no lost ranges any more"),
                ),
            }
        }
        for (state, over) in
            [(VolumeState::Unavailable, "volume-available"), (VolumeState::Full, "volume-writable")]
        {
            let (subject, all) =
                (format!("{state} volumes"), verdicts.iter().filter(|(_, it)| it.state() == state));
            let confirmed: Vec<_> = all.filter(|(_, it)| it.since_ms.is_some()).cloned().collect();
            let was_so = |volume: &Volume| {
                volume.findings.as_ref().and_then(|it| it.since).is_some_and(|it| it.0 == state)
            };
            if !confirmed.is_empty() {
                self.add(subject, &format!("volume-{state}"), summary(&confirmed));
            } else if !store.metadata.volumes.iter().any(was_so) {
                self.add(subject, over, format!("no volume is {state} any more"));
            }
        }
    }

    pub(super) fn of_schedules(&mut self, store: &Store) {
        for target in store.backups.targets.iter().filter(|it| it.schedule.is_some()) {
            match target.is_overdue {
                true => self.add(target.subject(), "backup-overdue", target.overdue_text()),
                false => self.add(
                    target.subject(),
                    "backup-on-time",
                    format!("the {} are on time again", target.subject()),
                ),
            }
        }
    }

    pub(super) fn of_certificates(&mut self, group: &Group) {
        for member in &group.members {
            for (name, lifetime) in &member.certificates {
                let subject = format!("certificate {name} of peer {}", member.id);
                match of_certificate(member, name, *lifetime, self.at_ms) {
                    Some(problem) => self.add(subject, &problem.code.to_string(), problem.message),
                    None => {
                        let (id, end) = (member.id, utc(lifetime.end_ms));
                        let message =
                            format!("the certificate {name} of disk {id} is valid until {end}");
                        self.add(subject, "certificate-renewed", message);
                    }
                }
            }
        }
    }

    pub(super) fn of_credentials(&mut self, all: &[IssuedCredentials]) {
        for credentials @ IssuedCredentials { id, user, expires_ms, .. } in all {
            let (whose, end) = (format!("the credentials of {user}"), utc(*expires_ms));
            let (kind, message) = match of_credentials(credentials, self.at_ms) {
                _ if *expires_ms <= self.at_ms => {
                    ("credentials-expired", format!("{whose} expired at {end}"))
                }
                Some(problem) => ("credentials-expiring", problem.message),
                None => ("credentials-renewed", format!("{whose} are valid until {end}")),
            };
            self.add(format!("credentials {id}"), kind, message);
        }
    }
}

#[cfg(test)]
mod tests {
    use torus_client::fixtures::store;

    use super::*;

    #[test]
    fn each_change_is_one_event() {
        let mut known = BTreeMap::new();
        let mut sample = |up: &[u16], change: fn(&mut Store)| {
            let mut store = store(&[1, 2, 3], up);
            change(&mut store);
            let mut findings = Findings { at_ms: 0, known: &known, new: Vec::new() };
            findings.of_peers(&store);
            findings.of_data(&store);
            let new = findings.new;
            known.extend(new.iter().map(|it| (it.subject.clone(), it.clone())));
            new.iter()
                .map(|it| format!("{}: {}", it.subject, it.kind))
                .collect::<Vec<_>>()
                .join(", ")
        };
        assert_eq!(sample(&[1, 2, 3], |_| {}), "");
        assert_eq!(sample(&[1, 2], |_| {}), "peer 3: peer-lost");
        assert_eq!(
            sample(&[1, 2], |it| it.peers.safety.redundancy.incomplete = 5),
            "copies: copies-missing"
        );
        assert_eq!(sample(&[1, 2], |it| it.peers.safety.redundancy.incomplete = 3), "");
        assert_eq!(sample(&[1, 2, 3], |_| {}), "peer 3: peer-back, copies: copies-restored");
        assert_eq!(
            sample(&[1, 2, 3], |it| it.peers.peers[0].used = it.peers.peers[0].size),
            "store of peer 1: full"
        );
        assert_eq!(sample(&[2, 3], |_| {}), "peer 1: peer-lost");
        assert_eq!(sample(&[1, 2, 3], |_| {}), "peer 1: peer-back, store of peer 1: space-ok");
    }
}
