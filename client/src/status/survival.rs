//! How many more failures the cluster and the data of each volume survive. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use schemars::JsonSchema;
use serde::Serialize;
use torus_blockstore::{Layout, PeerId};
use torus_health::VolumeHealth;
use torus_metadata::{Candidates, Coding, Margin, Volume, spare_domains};

use super::group::Group;
use super::hosts::Hosts;
use super::overview::Store;
use super::peers::Peers;
use crate::metadata::Metadata;
use crate::text::{count, may_fail};

/// No data is lost with so many hosts, whichever they are, or with so many disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
pub struct Survival {
    pub hosts: usize,
    pub disks: usize,
}

/// Volumes that are stored alike.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Protected {
    pub replication: u32,
    pub cold_code: Option<String>,
    pub survives: Survival,
    pub volumes: Vec<String>,
}

/// What each layout and each code of a cluster survives, once its blocks are in place.
struct Survivals<'a> {
    metadata: &'a Metadata,
    layouts: BTreeMap<Layout, Survival>,
    codings: BTreeMap<Coding, Survival>,
}

impl Survival {
    /// `running` are the peers that have not failed yet.
    pub(crate) fn of_coding(metadata: &Metadata, coding: &Coding, running: &[PeerId]) -> Self {
        let (mut left, per_host) = Candidates::new(&metadata.ring, coding).load();
        // The most pieces of one block on the running peers of each machine.
        let mut shares = Vec::new();
        for (machine, mut members) in Hosts::of(metadata).storing() {
            members.retain(|member| coding.admits(member));
            let up = members.iter().filter(|member| running.contains(&member.peer)).count();
            let most = per_host * machine.len();
            left = left.saturating_sub(most.min(members.len() - up));
            shares.push(most.min(up));
        }
        shares.sort_unstable_by_key(|share| Reverse(*share));
        let disks = left.saturating_sub(coding.code.data());
        let hosts = (1..=disks)
            .take_while(|lost| shares.iter().take(*lost).sum::<usize>() <= disks)
            .count();
        Self { hosts, disks }
    }

    fn of_layout(metadata: &Metadata, layout: &Layout, running: &[PeerId]) -> Self {
        let members = metadata.ring.present_in(layout);
        let down = members.iter().filter(|peer| !running.contains(peer)).count();
        let hosts = Hosts::of(metadata).with_a_copy(layout, running).saturating_sub(1);
        Self {
            hosts,
            disks: members.len().min(layout.copies as usize).saturating_sub(down + 1).max(hosts),
        }
    }

    fn weakest(self, other: Self) -> Self {
        Self { hosts: self.hosts.min(other.hosts), disks: self.disks.min(other.disks) }
    }
}

impl fmt::Display for Survival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.hosts, self.disks) {
            (_, 0) => write!(f, "no further failure"),
            (0, disks) => write!(f, "the loss of {}, but not of a host", count(disks, "disk")),
            (hosts, disks) if hosts == disks => write!(f, "the loss of {}", count(hosts, "host")),
            (hosts, disks) => {
                write!(f, "the loss of {} or {}", count(hosts, "host"), count(disks, "disk"))
            }
        }
    }
}

impl<'a> Survivals<'a> {
    /// `running` are the peers that have not failed yet.
    fn new(metadata: &'a Metadata, running: &[PeerId]) -> Self {
        let layouts = metadata
            .layouts()
            .into_iter()
            .map(|it| (it.clone(), Survival::of_layout(metadata, &it, running)));
        let codings = metadata
            .codings()
            .into_iter()
            .map(|it| (it.clone(), Survival::of_coding(metadata, &it, running)));
        Self { metadata, layouts: layouts.collect(), codings: codings.collect() }
    }

    /// That of the weakest data of one of the cluster's volumes: new, cold, or shared with a parent.
    fn of(&self, volume: &Volume) -> Option<Survival> {
        let owners = [volume].into_iter().chain(self.metadata.ancestors(volume));
        let all = owners.flat_map(|owner| {
            let layouts =
                owner.layouts(&self.metadata.ring).map(|layout| self.layouts.get(&layout));
            layouts.chain(owner.classes.coding().map(|coding| self.codings.get(&coding)))
        });
        all.flatten().copied().reduce(Survival::weakest)
    }
}

/// Whether all blocks are in place.
pub fn is_exact(peers: &Peers) -> bool {
    peers.safety.is_complete() && peers.safety.on_one_host == 0 && peers.balanced
}

/// What the data of a volume survives now, and once it is in place.
fn survives(
    survivals: &Survivals<'_>,
    peers: &Peers,
    volume: &Volume,
    verdict: &VolumeHealth,
) -> Survival {
    let now = match verdict.margin {
        Some(Margin { hosts, disks }) => Survival { hosts, disks },
        None if volume.head.is_none() => Survival { hosts: usize::MAX, disks: usize::MAX },
        None => of_least_safe(peers),
    };
    now.weakest(survivals.of(volume).unwrap_or(now))
}

/// Without a census, the least safe block of the cluster counts, as the peers do not say whose it is.
fn of_least_safe(peers: &Peers) -> Survival {
    let mut counts = peers.peers.iter().filter_map(|row| row.work.as_ref());
    if peers.safety.is_doubtful || counts.any(|work| work.counted_revision == Some(0)) {
        return Survival { hosts: 0, disks: 0 };
    }
    let [hosts, disks] = [peers.safety.fewest_hosts(), peers.safety.fewest_copies()]
        .map(|fewest| fewest.saturating_sub(1));
    // Of blocks that are on their way, they say only whether one host may fail.
    Survival { hosts: if peers.blocks_to_move > 0 { hosts.min(1) } else { hosts }, disks }
}

/// All volumes, the least safe first.
pub fn protected(store @ Store { metadata, peers, .. }: &Store) -> Vec<Protected> {
    let survivals = Survivals::new(metadata, &peers.reliable());
    let mut groups: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for (volume, verdict) in store.verdicts() {
        let key = (
            survives(&survivals, peers, volume, &verdict),
            volume.copies(&metadata.ring),
            volume.classes.cold_code,
        );
        groups.entry(key).or_default().push(volume.name.clone());
    }
    let groups = groups.into_iter().map(|((survives, replication, code), volumes)| Protected {
        replication,
        cold_code: code.map(|code| code.to_string()),
        survives,
        volumes,
    });
    groups.collect()
}

impl<'a> Hosts<'a> {
    /// How many more hosts may fail, whichever they are, while all volumes can be opened, read and written.
    pub fn may_fail(&self, group: &'a Group, store: &Store) -> usize {
        let (_, _, majority) = group.votes();
        // Of two hosts that cannot reach each other, only one may be a part of the majority that is left.
        let cut = usize::from(!store.cuts().is_empty());
        let votes = spare_domains(self.working_votes(group), majority).saturating_sub(cut);
        let (survivals, new) =
            (Survivals::new(self.metadata, &store.peers.reliable()), Metadata::new_volume());
        let all = store.verdicts().into_iter().chain([(&new, store.verdict_on_new())]);
        all.map(|(volume, it)| {
            survives(&survivals, &store.peers, volume, &it).hosts.min(it.spare_hosts)
        })
        .fold(votes, usize::min)
    }

    /// One line of a status.
    pub fn line(&self, group: &'a Group, store: &Store) -> String {
        let hosts = self.count(group);
        let machine = if self.are_one_machine() { " on one machine" } else { "" };
        format!("{hosts}{machine}, {}", may_fail(self.may_fail(group, store), None))
    }
}

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;
    use crate::fixtures::{clone_of, cluster, with_snapshots};
    use crate::status::problems::{ProblemCode, problems};

    /// A volume has the code, and its clone has none.
    #[track_caller]
    fn check(copies: u32, code: &str, peers: &str, expected: Expect) {
        let (mut overview, mut volume) = (cluster(copies, peers), with_snapshots(1, "db"));
        volume.classes.cold_code = code.parse().ok();
        let store = overview.store.as_mut().unwrap();
        store.metadata.volumes = vec![volume.clone(), clone_of(&volume, 2, "clone")];
        let groups = protected(store);
        assert_eq!(groups[0].survives, groups[1].survives);
        assert!(
            Hosts::of(&store.metadata).may_fail(&overview.group, store) <= groups[0].survives.hosts
        );
        let mut text = groups[0].survives.to_string();
        text.extend(
            problems(&overview)
                .iter()
                .filter(|it| it.code == ProblemCode::CodeTooWide)
                .map(|it| format!("; {}", it.message)),
        );
        expected.assert_eq(&text);
    }

    #[test]
    fn a_volume_survives_what_its_weakest_data_does() {
        check(3, "2+1", "a* b* c* d* e*", expect!["the loss of 1 host"]);
        check(3, "4+2", "a* a b* b c* c", expect!["the loss of 1 host or 2 disks"]);
        check(3, "4+2", "a* a! b* b c* c", expect!["the loss of 1 disk, but not of a host"]);
        check(3, "4+2", "a* b* c* d* e* f", expect!["the loss of 2 hosts"]);
        check(3, "4+2", "a* b* c* d* e* f!", expect!["the loss of 1 host"]);
        check(2, "4+2", "a* b* c* d* e* f", expect!["the loss of 1 host"]);
        check(
            3,
            "4+2",
            "a* b* c* d* e*",
            expect![
                "the loss of 1 host; the code 4+2 needs 6 disks, at most 2 of them on one host, and the cluster has 5 on 5 hosts, enough for 2+1 or 2+2, so some pieces have no place, and no more data is coded (db): start or add a disk, or change the code with 'torusctl volume set VOLUME --cold-code CODE'"
            ],
        );
        check(
            3,
            "2+1",
            "a@m* b@m c@n* d@o*",
            expect![
                "the loss of 1 disk, but not of a host; some hosts are one machine, which can have more pieces of the code 2+1 than may be lost (db): move their daemons, or change the code with 'torusctl volume set VOLUME --cold-code CODE'"
            ],
        );
    }
}
