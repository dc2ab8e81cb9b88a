//! Whether volumes and the metadata would go on without some peers.

use torus_health::{Cause, judge};
use torus_metadata::Volume;

use crate::cluster::Cluster;
use crate::metadata::{Daemon, Metadata};
use crate::peer_name::PeerName;
use crate::peers::last_copies::{self, only_on};
use crate::peers::moving::ids;
use crate::status::causes::demand;
use crate::status::group::Group;
use crate::status::overview::{Overview, Store};
use crate::text::count;
use crate::{Code, Failure};

/// The result of [`check`].
#[derive(Debug)]
pub struct StopCheck {
    pub peers: Vec<Daemon>,
    /// Why they must not be stopped now. Empty if they can be.
    pub reasons: Vec<String>,
}

/// Finds out whether the peers with these names can be stopped. It changes nothing.
pub async fn check(cluster: &Cluster, peers: &[PeerName]) -> Result<StopCheck, Failure> {
    let Overview { group, store: Some(store), is_silent: false, .. } =
        Overview::read(cluster).await?
    else {
        return Err(Failure::new(Code::Unavailable, "the metadata does not answer")
            .with_hint("see 'torusctl status'"));
    };
    let stopping = store.metadata.find_all(peers)?;
    let mut reasons = too_few(&group, &store, &stopping);
    if reasons.is_empty() {
        reasons.extend(cut_apart(&group, &store, &stopping));
    }
    // A single copy whose home is down cannot be looked at, and is unavailable in any case.
    let situation = store.situation();
    let has_no_home_up = |it: &Volume| {
        let layout = it.layout(&situation.ring);
        layout.only_host().is_some()
            && !situation.ring.present_in(&layout).iter().any(|it| situation.up.contains(it))
    };
    let mut found = only_on(cluster, &store.metadata, &ids(&stopping)).await?;
    found.retain(|name, _| {
        !store.metadata.volumes.iter().any(|it| it.name == *name && has_no_home_up(it))
    });
    if !found.is_empty() {
        let pieces = if store.metadata.codings().is_empty() { "" } else { " or a needed piece" };
        reasons.push(format!(
            "only these peers have a copy{pieces} of blocks of volume {}",
            last_copies::names(&found)
        ));
    }
    Ok(StopCheck { peers: stopping, reasons })
}

/// Two hosts that cannot reach each other work together only through a third. Without that, one of them must be dispensable.
fn cut_apart(group: &Group, store: &Store, stopping: &[Daemon]) -> Option<String> {
    let is_needed = |host: &String| {
        let own = store.metadata.daemons().into_iter().filter(|it| it.host() == Some(host));
        !too_few(group, store, &Vec::from_iter(own.chain(stopping.to_vec()))).is_empty()
    };
    let [one, other] = store.cuts().into_iter().find(|hosts| hosts.iter().all(is_needed))?;
    Some(format!("hosts {one} and {other} would both be needed, and cannot reach each other"))
}

/// Reasons that follow from the number of peers and hosts that would be left.
fn too_few(group: &Group, store: &Store, stopping: &[Daemon]) -> Vec<String> {
    let mut reasons = Vec::new();
    if group.joint {
        reasons.push("the voters are changing, and the former ones are still needed".to_owned());
    }
    let stops = |id: u64| stopping.iter().any(|daemon| daemon.id == Some(id));
    let voters = group.members.iter().filter(|member| member.has_working_vote());
    let left = voters.filter(|member| !stops(member.id)).count();
    let (_, _, needed) = group.votes();
    if left < needed {
        let is_any_full = group.members.iter().any(|it| it.role.votes() && it.is_exhausted);
        let with_room = if is_any_full { " with free space" } else { "" };
        reasons.push(format!(
            "the metadata needs {}{with_room}, and {left} would be left",
            count(needed, "running voter")
        ));
    }
    let (new, mut situation) = (Metadata::new_volume(), store.situation());
    let volumes = || store.metadata.volumes.iter().chain([&new]);
    let (before, stopping) = (judge(&situation, volumes()), ids(stopping));
    situation.up.retain(|peer| !stopping.contains(peer) && !situation.doubtful.contains(peer));
    for ((volume, before), after) in volumes().zip(before).zip(judge(&situation, volumes())) {
        let is_bound = volume.layout(&situation.ring).only_host().is_some();
        // Peers of other classes may stop, however this one is.
        let is_affected = stopping.iter().any(|peer| after.awaited.contains(peer));
        let reason = after.causes.iter().find_map(|cause| match cause {
            Cause::TooFewUp { .. } if is_bound => {
                let is_last = !before.causes.contains(cause);
                is_last.then(|| format!("volume {} has only one copy, on its home", volume.name))
            }
            Cause::TooFewUp { class, found, needed } if class.is_none() || is_affected => {
                let (needed, left) = demand(class.as_ref(), *found, *needed);
                Some(format!("volumes need {needed}, and {left} would be left"))
            }
            Cause::NoSpace if !before.causes.contains(cause) => {
                Some("the other peers are too full for writes".to_owned())
            }
            _ => None,
        });
        reasons.extend(reason.filter(|reason| !reasons.contains(reason)));
    }
    reasons
}

// Its name in earlier releases.
#[doc(hidden)]
pub use self::StopCheck as Verdict;

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};
    use torus_metadata::{LinkState, Path};

    use super::*;
    use crate::fixtures::{cluster, group, store};
    use crate::status::hosts::Hosts;

    /// Peers 1 to 3 have two copies of each block, and 1 and 2 vote.
    #[track_caller]
    fn check(up: [bool; 3], stopping: &[&str], expected: Expect) {
        let answer: Vec<u16> = (1..).zip(up).filter_map(|(peer, up)| up.then_some(peer)).collect();
        let store = store(&[1, 2, 3], &answer);
        let names: Vec<_> = stopping.iter().map(|name| name.parse().unwrap()).collect();
        let stopping = store.metadata.find_all(&names).unwrap();
        expected.assert_eq(&too_few(&group(&up), &store, &stopping).join("\n"));
    }

    #[test]
    fn a_majority_and_half_of_the_copies_must_be_left() {
        check([true; 3], &["3"], expect![""]);
        check(
            [true; 3],
            &["2"],
            expect!["the metadata needs 2 running voters, and 1 would be left"],
        );
        check(
            [true, true, false],
            &["1", "2"],
            expect![[r#"
                the metadata needs 2 running voters, and 0 would be left
                volumes need 1 peer, and 0 would be left"#]],
        );
    }

    #[test]
    fn three_copies_need_two_hosts() {
        let Overview { group, store: Some(store), .. } = cluster(3, "a* a b c! d*0 e*0") else {
            panic!()
        };
        let stopping = store.metadata.find_all(&["b".parse().unwrap()]).unwrap();
        assert_eq!(
            too_few(&group, &store, &stopping),
            ["volumes need 2 hosts, and 1 would be left"]
        );
    }

    #[test]
    fn the_hosts_that_are_left_must_reach_each_other() {
        let check = |peers, stopping: &str| {
            let Overview { group, store: Some(mut store), .. } = cluster(3, peers) else {
                panic!()
            };
            let [from, to] = [1, 2].map(|at| store.metadata.peers[at].id);
            let path = Path {
                to,
                passage: LinkState::Down,
                lasting_ms: 600_000,
                round_trip_micros: 0,
                loss_permille: 0,
                packet_bytes: 0,
            };
            store.symptoms.paths.push((from, path));
            let stopping = store.metadata.find_all(&[stopping.parse().unwrap()]).unwrap();
            let may_fail = Hosts::of(&store.metadata).may_fail(&group, &store);
            (cut_apart(&group, &store, &stopping).is_some(), may_fail)
        };
        assert_eq!(check("a* b* c*", "a"), (true, 0));
        assert_eq!(check("a* b* c*", "b"), (false, 0));
        assert_eq!(check("a* b* c* d* e*", "a"), (false, 1));
    }

    #[test]
    fn nobody_may_stop_while_the_voters_change() {
        let store = store(&[1, 2, 3], &[1, 2, 3]);
        let reasons = |joint| {
            too_few(&Group { joint, ..group(&[true; 3]) }, &store, &store.metadata.daemons()[2..])
        };
        assert_eq!([reasons(false).len(), reasons(true).len()], [0, 1]);
    }
}
