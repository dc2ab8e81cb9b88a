//! Asks the other members before a recovery. Someone who takes a host for the last one may only be cut off from the rest.

use std::path::Path;

use futures::future::join_all;
use torus_client::status::group::{MemberProbe, probe};
use torus_client::{Code, Failure};
use torus_metadata::{AdminClient, GroupStatus, NodeId, OfflineMember, majority};

use crate::ctl::commands::disk::use_keys_in;

/// Fails if the group can go on without a recovery, or if another member is the better one to recover.
pub(super) async fn check(
    dir: &Path,
    member: &OfflineMember,
    is_damaged: bool,
    may_lose_data: bool,
) -> Result<(), Failure> {
    use_keys_in(dir)?;
    let others = member.members().filter(|(node, _)| *node != member.node());
    let ask = async |(_, address)| match probe(AdminClient::own_status(address)).await {
        MemberProbe::Member(status) if status.cluster == member.cluster() => {
            Some((address, status))
        }
        _ => None,
    };
    let answers: Vec<_> = join_all(others.map(ask)).await.into_iter().flatten().collect();
    let refuse = |why: String, hint: String| Err(Failure::new(Code::Unsafe, why).with_hint(hint));
    let state = member.state();
    let is_present = |status: &GroupStatus| status.generation == state.generation();

    if let Some((address, _)) = answers.iter().find(|(_, it)| it.generation > state.generation()) {
        let why = format!("the cluster was recovered already, and runs at {address}");
        return refuse(why, "start this daemon as it is: it says how it joins".to_owned());
    }
    let answers: Vec<_> = answers.iter().filter(|(_, status)| is_present(status)).collect();
    let Some((address, newest)) = answers.iter().max_by_key(|(_, status)| status.revision) else {
        return Ok(());
    };
    let running = answers.iter().map(|(_, status)| status.node);
    if has_majority(newest, running.chain((!is_damaged).then(|| member.node()))) {
        let addresses: Vec<_> = answers.iter().map(|(address, _)| *address).collect();
        let why =
            format!("the cluster needs no recovery: its members at {} run", addresses.join(", "));
        return refuse(why, "start this daemon as usual".to_owned());
    }
    if newest.revision > state.revision() && !may_lose_data {
        let why = format!("the member at {address} runs, and has later changes than this one");
        return refuse(
            why,
            "stop it and recover there, or add --lose-data to give them up".to_owned(),
        );
    }
    Ok(())
}

fn has_majority(status: &GroupStatus, nodes: impl Iterator<Item = NodeId>) -> bool {
    let voters: Vec<_> = status.members.iter().filter(|it| it.votes).map(|it| it.node).collect();
    nodes.filter(|node| voters.contains(node)).count() >= majority(voters.len())
}
