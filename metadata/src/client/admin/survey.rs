//! Finds the cluster that a list of addresses stands for, although some of them may belong to another one by now.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout, timeout_at};
use uuid::Uuid;

use super::{AdminClient, await_status};
use crate::client::attempts::{AttemptError, Round};
use crate::rpc::admin::{AdminError, GroupStatus};
use crate::rpc::link::{Link, Links};

/// How long to wait for further answers once it is clear which cluster is meant.
const STRANGER_TIMEOUT: Duration = Duration::from_millis(250);

/// A daemon that has answered.
struct Answer {
    address: String,
    cluster: Uuid,
    /// The addresses of its group.
    members: BTreeSet<String>,
    /// A daemon that was removed may still list the former members, but has no leader.
    has_leader: bool,
    /// It has been told so.
    is_removed: bool,
}

impl Answer {
    /// Whether its group is large enough for most of the addresses that were `asked`.
    fn is_large(&self, asked: usize) -> bool {
        self.members.len() * 2 > asked
    }

    /// The daemon with the highest rank gets the first call.
    fn rank(&self, asked: usize) -> (bool, bool, usize) {
        (!self.is_removed, self.is_large(asked) && self.has_leader, self.members.len())
    }

    fn has_all(&self, addresses: &[String]) -> bool {
        addresses.iter().all(|address| self.members.contains(address))
    }
}

/// How long to wait for the next answer.
enum Patience {
    Full,
    /// It can only add a warning, or a better daemon of the same cluster.
    Brief,
    Over,
}

impl AdminClient {
    /// The group as the first member sees it that answers, and the address of this member. All are
    /// asked at once.
    ///
    /// If several clusters answer, it is the one with more than half of the addresses, or else the one whose
    /// members have had them all. If only one answers, it is that one, unless it knows nothing of most addresses
    /// and the user has credentials for others.
    pub async fn first_status(&self) -> Result<(String, GroupStatus), AdminError> {
        self.survey().await.map(|(address, status, _)| (address, status))
    }

    /// The same, and a warning if some addresses seem not to belong to that cluster.
    pub async fn survey(&self) -> Result<(String, GroupStatus, Option<String>), AdminError> {
        let any = Links::to_any_cluster(&self.links.dial);
        self.survey_over(|address| any.to(address).ok_or(AttemptError::Address)).await
    }

    /// The same over the caller's links, which are then connected. The leader is chosen if it answers about as soon as others.
    pub(crate) async fn survey_over(
        &self,
        link: impl Fn(&str) -> Result<Link, AttemptError>,
    ) -> Result<(String, GroupStatus, Option<String>), AdminError> {
        let link = &link;
        let began = Instant::now();
        let mut grace = None;
        let ask = |address| async move {
            let answer = async { await_status(link(address)?.introduce()).await };
            (address, answer.await)
        };
        let asked = self.addresses.iter().map(String::as_str).map(ask);
        let mut asked: FuturesUnordered<_> = asked.collect();
        let mut silent: BTreeSet<&str> = self.addresses.iter().map(String::as_str).collect();
        let mut answers = Vec::new();
        let mut statuses = Vec::new();
        let mut round = Round::default();
        let mut denied = None;
        loop {
            let next = match self.time_limit(&answers, &silent) {
                Patience::Full => asked.next().await,
                Patience::Brief => timeout(STRANGER_TIMEOUT, asked.next()).await.unwrap_or(None),
                Patience::Over if statuses.iter().any(GroupStatus::leads) => None,
                Patience::Over => {
                    let end = *grace.get_or_insert_with(|| Instant::now() + began.elapsed() / 4);
                    timeout_at(end, asked.next()).await.unwrap_or(None)
                }
            };
            let Some((address, answer)) = next else { break };
            silent.remove(address);
            match answer {
                Ok(Ok(status)) => {
                    answers.push(Answer {
                        address: address.to_owned(),
                        cluster: status.cluster,
                        members: status.members.iter().map(|it| it.address.clone()).collect(),
                        has_leader: status.leader.is_some(),
                        is_removed: status.is_removed,
                    });
                    statuses.push(status);
                }
                // Nobody must be advised to create a cluster then.
                Ok(Err(_)) if matches!(denied, Some(AdminError::Damaged { .. })) => {}
                Ok(Err(reason)) => denied = Some(reason.at(address)),
                // It may be another cluster that refuses this user.
                Err(AttemptError::Forbidden(why)) => denied = Some(AdminError::Forbidden { why }),
                Err(error) => round.note(address.to_owned(), error)?,
            }
        }
        if answers.is_empty() {
            return Err(denied.unwrap_or_else(|| round.unavailable().into()));
        }
        let down = &round.tried;
        if let Some(Answer { address, cluster, .. }) = unrelated(&answers, down)
            && down.len() > answers.len()
            // A restore or a recovery has dropped members.
            && statuses.iter().all(|status| status.generation <= 1)
            && self.cluster().is_none()
            && self.has_other_clusters
        {
            let found = *cluster;
            let address = address.clone();
            let down = down.join(", ");
            return Err(AdminError::UnrelatedCluster { found, address, down });
        }
        let chosen = self.cluster().map_or_else(|| choose(&answers, self.addresses.len()), Ok)?;
        let chosen = self.links.cluster.as_ref().map_or(chosen, |it| *it.get_or_init(|| chosen));
        let warning = warning(&answers, chosen, down);
        let found = strangers(&answers, chosen);
        let own = answers.into_iter().zip(statuses).filter(|(it, _)| it.cluster == chosen);
        match own.rev().max_by_key(|(it, status)| (it.rank(self.addresses.len()), status.leads())) {
            Some((answer, status)) => Ok((answer.address, status, warning)),
            None => Err(AdminError::OnlyOtherClusters { own: chosen, found }),
        }
    }

    fn time_limit(&self, answers: &[Answer], silent: &BTreeSet<&str>) -> Patience {
        let may_meet_strangers = |own: &Answer| {
            self.cluster().is_none() && silent.iter().any(|it| !own.members.contains(*it))
        };
        match self.certain(answers) {
            Some(own) if own.has_leader && !may_meet_strangers(own) => Patience::Over,
            None if !answers.iter().any(|it| it.has_all(&self.addresses)) => Patience::Full,
            _ => Patience::Brief,
        }
    }

    /// An answer that no later one can overrule. A daemon whose group is too small for most of the addresses may have been
    /// removed from it.
    fn certain<'a>(&self, answers: &'a [Answer]) -> Option<&'a Answer> {
        let asked = self.addresses.len();
        let cluster = self.cluster().or_else(|| majority(answers, asked))?;
        let own = answers.iter().filter(|it| it.cluster == cluster);
        own.rev().max_by_key(|it| it.rank(asked)).filter(|it| it.is_large(asked))
    }
}

/// The cluster that has answered at more than half of the addresses that were `asked`.
fn majority(answers: &[Answer], asked: usize) -> Option<Uuid> {
    let count = |cluster| answers.iter().filter(|it| it.cluster == cluster).count();
    answers.iter().map(|it| it.cluster).find(|cluster| count(*cluster) * 2 > asked)
}

fn strangers(answers: &[Answer], own: Uuid) -> String {
    let others = answers.iter().filter(|it| it.cluster != own);
    others.map(|it| it.address.as_str()).collect::<Vec<_>>().join(", ")
}

/// An answer, if no cluster that has answered knows an address that is `down`. Such a one may have taken over an address of the
/// cluster that was meant. But it may also have shrunk.
fn unrelated<'a>(answers: &'a [Answer], down: &[String]) -> Option<&'a Answer> {
    let may_have_them = |it: &Answer| {
        let is_named_otherwise = !it.members.contains(&it.address);
        down.iter().any(|address| it.members.contains(address))
            || (is_named_otherwise && it.members.len() >= answers.len() + down.len())
    };
    answers.first().filter(|_| down.len() >= answers.len() && !answers.iter().any(may_have_them))
}

fn warning(answers: &[Answer], own: Uuid, down: &[String]) -> Option<String> {
    let advice = "check the addresses in -C or TORUS_CLUSTER";
    let strangers = strangers(answers, own);
    if !strangers.is_empty() {
        return Some(format!("ignoring another cluster at {strangers}; {advice}"));
    }
    let address = &unrelated(answers, down)?.address;
    let down = down.join(", ");
    Some(format!("using cluster {own} at {address}, which has no member at {down}; {advice}"))
}

fn choose(answers: &[Answer], asked: usize) -> Result<Uuid, AdminError> {
    let has_all = |own: &&Answer| {
        answers.iter().all(|it| it.cluster == own.cluster || own.members.contains(&it.address))
    };
    let mut owners: BTreeSet<Uuid> = answers.iter().filter(has_all).map(|it| it.cluster).collect();
    let only_owner = owners.pop_first().filter(|_| owners.is_empty());
    majority(answers, asked).or(only_owner).ok_or_else(|| {
        let by_address: BTreeMap<_, _> =
            answers.iter().map(|it| (&it.address, it.cluster)).collect();
        let found = by_address.iter().map(|(address, cluster)| format!("{address} to {cluster}"));
        AdminError::SeveralClusters { found: found.collect::<Vec<_>>().join(", ") }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each answer is like `a1abc`: the daemon at `a` belongs to cluster 1, whose members are at `a`, `b` and `c`.
    /// With `?` at its end, it knows no leader. With `!`, it also knows that it was removed.
    fn parse(answers: &str) -> Vec<Answer> {
        let parse = |answer: &str| Answer {
            address: answer[..1].to_owned(),
            cluster: Uuid::from_u128(answer[1..2].parse().unwrap()),
            members: answer[2..].trim_end_matches(['?', '!']).chars().map(String::from).collect(),
            has_leader: !answer.ends_with(['?', '!']),
            is_removed: answer.ends_with('!'),
        };
        answers.split(' ').map(parse).collect()
    }

    #[track_caller]
    fn check(asked: usize, answers: &str, expected: Option<u128>) {
        let mut answers = parse(answers);
        for _ in 0..2 {
            assert_eq!(choose(&answers, asked).ok(), expected.map(Uuid::from_u128));
            answers.reverse();
        }
    }

    #[test]
    fn most_addresses_decide() {
        check(3, "a1abc", Some(1));
        check(3, "a2a b1abc c1abc", Some(1));
        check(3, "a2ab b2ab c1abc", Some(2));
    }

    #[test]
    fn otherwise_the_cluster_decides_that_has_had_all_addresses() {
        check(3, "a2a b1abc", Some(1));
        check(2, "a2axyz b1ab", Some(1));
    }

    #[test]
    fn addresses_that_do_not_fit_the_cluster_are_reported() {
        let warning = |answers, down: &str| {
            let down: Vec<_> = down.chars().map(String::from).collect();
            warning(&parse(answers), Uuid::from_u128(1), &down)
        };
        assert!(warning("a2a b1abc", "").unwrap().starts_with("ignoring another cluster at a;"));
        for answers in ["a1a", "a1ayz"] {
            assert!(warning(answers, "bc").unwrap().contains("at a, which has no member at b, c;"));
        }
        for (answers, down) in [("a1a", ""), ("a1ab", "bc"), ("a1xyz", "bc"), ("a1ab b1ab", "c")] {
            assert_eq!(warning(answers, down), None, "{answers}");
        }
    }

    #[test]
    fn a_removed_daemon_is_not_asked_first() {
        let first = |answers| parse(answers).into_iter().max_by_key(|it| it.rank(4)).unwrap();
        assert_eq!(first("a1acd b1abcd?").address, "a");
        assert_eq!(first("a1a b1abcd?").address, "b", "a has continued on its own");
        assert_eq!(first("a1a b1abcd!").address, "a", "b knows that it was removed");
    }

    #[test]
    fn nothing_else_is_guessed() {
        check(2, "a1a b2bcd", None);
        check(2, "a1ab b2ab", None);
        check(5, "a1ab b1ab c2c", None);
    }
}
