//! The Raft group, as its members describe it.

use std::collections::BTreeMap;
use std::future::Future;

use futures::future::{join_all, join3};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;
use torus_dial::expiry::Lifetime;
use torus_metadata::{
    AdminClient, AdminError, FileReport, GroupMember, GroupStatus, TroubledWorkers, host_of,
    spare_domains,
};

use crate::Failure;
use crate::clock::now_ms;
use crate::cluster::{Cluster, STATUS_TIMEOUT, resolves};
use crate::status::state::{Role, State};
use crate::text::count;
use crate::text::may_fail;

/// Milliseconds for which a healthy leader may have no answer from a majority.
const SILENCE_MAX_MS: u64 = 3000;
/// Milliseconds after its first contact with a majority within which a daemon should have opened its store.
const START_MS: u64 = 60_000;
/// That of the versions that do not say it.
const SNAPSHOT_AFTER: u64 = 50_000;

#[derive(Debug, Serialize, JsonSchema)]
pub struct Group {
    pub cluster: String,
    /// Counts the groups that have continued with the metadata of the cluster.
    pub generation: u64,
    pub feature_level: u32,
    pub term: u64,
    /// The address of the leader, if it answers.
    pub leader: Option<String>,
    /// The end of the log that is committed, and applied, according to the leader. Without one: to the
    /// member that has applied most.
    pub committed: u64,
    pub applied: u64,
    pub revision: u64,
    pub sessions: u64,
    /// Milliseconds since a majority last answered the leader.
    pub quorum_acked_ms: Option<u64>,
    pub voters_max: u32,
    /// A change of the voters is in progress.
    pub joint: bool,
    pub members: Vec<Member>,
    /// The clock of this host when they answered.
    #[serde(skip)]
    pub clock_ms: Option<u64>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct Member {
    pub id: u64,
    pub address: String,
    pub role: Role,
    #[schemars(with = "String")]
    pub state: State,
    /// Whether this host finds an address for its name.
    #[serde(skip)]
    pub resolves: bool,
    /// Log entries that it is behind, according to the leader.
    pub lag: Option<u64>,
    pub applied: Option<u64>,
    /// Milliseconds since it wrote its snapshot, if it has one.
    pub snapshot_age_ms: Option<u64>,
    /// Log entries after that snapshot.
    pub unsaved: Option<u64>,
    /// How many of those make it write the next one.
    #[serde(skip)]
    pub snapshot_after: u64,
    /// Its disk has no room for commands.
    pub is_full: bool,
    /// It has no room even for the entries of a leader.
    #[serde(skip)]
    pub is_exhausted: bool,
    pub feature_level: Option<u32>,
    pub version: Option<String>,
    /// The clock of its host.
    #[serde(skip)]
    pub clock_ms: Option<u64>,
    /// Its metadata differs from that of others, and no majority says which is right.
    #[serde(skip)]
    pub differs: bool,
    /// It votes, but does not answer the leader in time.
    #[serde(skip)]
    pub is_late: bool,
    /// Its process has only just reached a majority.
    #[serde(skip)]
    pub is_new: bool,
    /// See [`GroupStatus::slow_vote_ms`].
    #[serde(skip)]
    pub slow_vote_ms: Option<u64>,
    /// The certificates that it shows to browsers and NBD clients, by their names.
    #[serde(skip)]
    pub certificates: BTreeMap<String, Lifetime>,
    #[serde(skip)]
    pub workers: TroubledWorkers,
    #[serde(skip)]
    pub files: FileReport,
}

/// The answer of a daemon that was asked for its place in a group.
#[derive(Clone, Debug)]
pub enum MemberProbe {
    Member(GroupStatus),
    /// It answers another daemon, but not this program.
    Unreachable {
        status: GroupStatus,
        resolves: bool,
    },
    /// It waits to be initialised or to join.
    Waits,
    /// It waits to replace its damaged metadata.
    Damaged,
    Silent,
    /// This host finds no address for its name.
    Unresolved,
}

pub async fn probe(status: impl Future<Output = Result<GroupStatus, AdminError>>) -> MemberProbe {
    match timeout(STATUS_TIMEOUT, status).await {
        Ok(Ok(status)) => MemberProbe::Member(status),
        Ok(Err(AdminError::NotInitialised { .. })) => MemberProbe::Waits,
        Ok(Err(AdminError::Damaged { .. })) => MemberProbe::Damaged,
        Ok(Err(_)) | Err(_) => MemberProbe::Silent,
    }
}

/// A leader that this host cannot reach may still lead the others. Asks it through a member that follows it.
async fn find_leader(members: &[GroupMember], answers: &mut [MemberProbe]) {
    let followers = members.iter().zip(&*answers).filter_map(|(member, answer)| match answer {
        MemberProbe::Member(own) if own.majority_age_ms.is_some() => Some((member, own)),
        _ => None,
    });
    let Some((follower, own)) = followers.max_by_key(|(_, own)| own.term) else { return };
    let leader = members.iter().position(|member| Some(member.node) == own.leader);
    if let Some(at) = leader.filter(|at| matches!(answers[*at], MemberProbe::Silent))
        && let MemberProbe::Member(status) =
            probe(AdminClient::status_through(&follower.address, &members[at].address)).await
    {
        answers[at] = MemberProbe::Unreachable { status, resolves: true };
    }
}

impl Group {
    /// Asks all members, directly and through the one that answered first.
    pub async fn read(cluster: &Cluster) -> Result<Self, Failure> {
        let (through, mut status) = cluster.administer(cluster.admin.first_status()).await?;
        loop {
            let ask = async |member: &GroupMember| {
                let own = probe(AdminClient::own_status(&member.address));
                let other = probe(AdminClient::status_through(&through, &member.address));
                match join3(own, other, resolves(&member.address)).await {
                    (MemberProbe::Silent, MemberProbe::Member(status), resolves) => {
                        MemberProbe::Unreachable { status, resolves }
                    }
                    (MemberProbe::Silent, _, false) => MemberProbe::Unresolved,
                    (own, ..) => own,
                }
            };
            let mut answers = join_all(status.members.iter().map(ask)).await;
            find_leader(&status.members, &mut answers).await;
            let own = answers.iter().filter_map(|answer| match answer {
                MemberProbe::Member(own) | MemberProbe::Unreachable { status: own, .. }
                    if own.cluster == status.cluster =>
                {
                    Some(own.clone())
                }
                _ => None,
            });
            // Only the leader knows how far the others are, and which members are the newest.
            let leads = |own: &GroupStatus| own.leader().is_some_and(|it| it.node == own.node);
            let best = own.chain([status.clone()]);
            let best = best.max_by_key(|own| (leads(own).then_some(own.term), own.applied));
            let best = best.unwrap_or_else(|| status.clone());
            let addresses = |status: &GroupStatus| -> Vec<String> {
                status.members.iter().map(|member| member.address.clone()).collect()
            };
            if addresses(&best) == addresses(&status) {
                return Ok(Self { clock_ms: Some(now_ms()), ..Self::new(&best, &answers) });
            }
            status = best;
        }
    }

    /// The group according to `status`, and to the answer of each member.
    pub fn new(status: &GroupStatus, answers: &[MemberProbe]) -> Self {
        let members = status.members.iter().zip(answers);
        let members: Vec<_> = members.map(|(it, answer)| Member::new(status, it, answer)).collect();
        let leader = members.iter().find(|member| member.role == Role::Leader);
        let leader = leader.map(|member| member.address.clone());
        Self {
            cluster: status.cluster.to_string(),
            generation: status.generation,
            feature_level: status.level.0,
            term: status.term,
            committed: status.committed,
            applied: status.applied,
            revision: status.revision.0,
            sessions: status.sessions,
            quorum_acked_ms: status.quorum_acked_ms.filter(|_| leader.is_some()),
            leader,
            voters_max: status.voters_max,
            joint: status.joint,
            members,
            clock_ms: None,
        }
    }

    /// The number of voters, of those that are running, and of those that a majority needs.
    pub fn votes(&self) -> (usize, usize, usize) {
        let voters = self.members.iter().filter(|member| member.role.votes());
        let running = voters.clone().filter(|member| member.state.is_running()).count();
        let voters = voters.count();
        (voters, running, torus_metadata::majority(voters))
    }

    /// Whether a majority of the voters is running, but too few of them have room for the entries of a leader.
    pub(crate) fn lacks_room(&self) -> bool {
        let (_, running, needed) = self.votes();
        running >= needed && self.members.iter().filter(|it| it.can_acknowledge()).count() < needed
    }

    /// Whether a leader reaches a majority that can store its entries. One that has lost it may go on calling itself the leader.
    pub fn has_quorum(&self) -> bool {
        self.leader.is_some()
            && self.quorum_acked_ms.is_none_or(|ms| ms <= SILENCE_MAX_MS)
            && !self.lacks_room()
    }

    /// Whether enough voters are running, but no leader has a majority of them. Unless an election ends that, they do not reach
    /// each other.
    pub(crate) fn is_split(&self) -> bool {
        let (_, running, needed) = self.votes();
        running >= needed && !self.has_quorum() && !self.lacks_room()
    }

    /// How many voters may fail, or how many hosts if there are several, as a line of text.
    pub fn quorum(&self) -> String {
        let mut hosts: BTreeMap<&str, usize> = BTreeMap::new();
        for member in &self.members {
            let votes = member.has_working_vote();
            *hosts.entry(host_of(&member.address)).or_default() += usize::from(votes);
        }
        self.quorum_of(hosts.into_values().collect())
    }

    /// The same if the hosts have these numbers of working votes.
    pub(crate) fn quorum_of(&self, hosts: Vec<usize>) -> String {
        let (voters, running, needed) = self.votes();
        let health = match hosts[..] {
            _ if running < needed => format!("{running} up: no majority"),
            _ if self.lacks_room() => format!("{running} up: no majority has free space"),
            _ if self.is_split() => format!("{running} up: they do not reach each other"),
            [working] => may_fail(working.saturating_sub(needed), None),
            _ => may_fail(spare_domains(hosts, needed), Some("host")),
        };
        format!("Metadata  {}, {health}\n", count(voters, "copy"))
    }
}

impl Member {
    /// Whether the leader can count on it for a majority.
    pub(crate) fn has_working_vote(&self) -> bool {
        self.can_acknowledge() && !self.is_late
    }

    /// Whether it is a running voter with room for the entries of a leader.
    fn can_acknowledge(&self) -> bool {
        self.role.votes() && self.can_store()
    }

    /// Whether it runs, and has room for the entries of a leader.
    pub(crate) fn can_store(&self) -> bool {
        self.state.is_running() && !self.is_exhausted
    }

    fn new(status: &GroupStatus, member: &GroupMember, answer: &MemberProbe) -> Self {
        let (state, own) = match answer {
            MemberProbe::Silent => (State::Down, None),
            MemberProbe::Unresolved => (State::Unresolved, None),
            MemberProbe::Damaged => (State::Damaged, None),
            MemberProbe::Waits => (State::NoMember, None),
            MemberProbe::Member(own) | MemberProbe::Unreachable { status: own, .. }
                if own.cluster != status.cluster =>
            {
                (State::OtherCluster, None)
            }
            MemberProbe::Member(own) | MemberProbe::Unreachable { status: own, .. }
                if own.node != member.node =>
            {
                (State::OtherMember, None)
            }
            MemberProbe::Member(own) if status.rolled_back.contains(&member.node) => {
                (State::RolledBack, Some(own))
            }
            MemberProbe::Member(own) => (State::Up, Some(own)),
            MemberProbe::Unreachable { status: own, .. } => (State::Unreachable, Some(own)),
        };
        Self {
            id: member.node.0,
            address: member.address.clone(),
            role: match member.votes {
                // A member that does not answer is no leader, whatever the others have heard.
                true if status.leader == Some(member.node) && own.is_some() => Role::Leader,
                true => Role::Voter,
                false => Role::Learner,
            },
            state,
            resolves: !matches!(
                answer,
                MemberProbe::Unresolved | MemberProbe::Unreachable { resolves: false, .. }
            ),
            lag: status.matched.get(&member.node).map(|it| status.last_log.saturating_sub(*it)),
            applied: own.map(|own| own.applied),
            snapshot_age_ms: own.and_then(|own| own.snapshot_age_ms),
            slow_vote_ms: own.and_then(|own| own.slow_vote_ms),
            unsaved: own.map(|own| own.applied.saturating_sub(own.snapshot)),
            snapshot_after: own.and_then(|own| own.snapshot_after).unwrap_or(SNAPSHOT_AFTER),
            is_full: own.is_some_and(|own| own.is_full),
            is_exhausted: own.is_some_and(|own| own.is_exhausted),
            feature_level: own.map(|own| own.known_level.0),
            version: own.map(|own| own.version.clone()).filter(|version| !version.is_empty()),
            clock_ms: own.map(|own| own.clock_ms).filter(|clock_ms| *clock_ms > 0),
            is_new: own.and_then(|own| own.first_contact_age_ms).is_some_and(|ms| ms < START_MS),
            is_late: status.late.contains(&member.node),
            differs: status.undecided.contains(&member.node),
            certificates: own.map(|own| own.certificates.clone()).unwrap_or_default(),
            workers: own.map(|own| own.workers.clone()).unwrap_or_default(),
            files: own.map(|own| own.files.clone()).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests;
