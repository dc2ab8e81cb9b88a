//! `torusctl init`: makes a cluster of the daemons that are running, ready for volumes.

use std::time::Duration;

use futures::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;
use torus_client::address::Address;
use torus_client::advice::failed;
use torus_client::cluster::{Cluster, STATUS_TIMEOUT, wait_for};
use torus_client::metadata::Metadata;
use torus_client::peers::rings::{USUAL_COPIES, change, copies, with_replication};
use torus_client::peers::startup::gather;
use torus_client::records::cluster::{self, ClusterResult, CreatedRecord};
use torus_client::status::problems::{no_spare_voter, of_placement};
use torus_client::text::count;
use torus_client::volumes::layers::copies_wanted;
use torus_client::{Failure, checks};
use torus_metadata::{Domains, Error, Group, InitOptions, Queries, Ring, RingKind, is_loopback};

use crate::ctl::arguments::InitArguments;
use crate::report::Report;

/// The default number of copies with fewer than three peers, or with two hosts.
const FEWER_COPIES: u32 = 2;
/// How long `--unattended` waits for a daemon. A large store takes a while to create.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn run(cluster: &Cluster, arguments: &InitArguments) -> Result<Report, Failure> {
    let asked = copies_wanted(arguments.replication, Some(&arguments.block_spec))?;
    let options = InitOptions {
        block_size: checks::cluster(arguments.block_size, asked.unwrap_or(USUAL_COPIES))?,
        block_spec: arguments.block_spec.clone(),
        replication: asked.unwrap_or(USUAL_COPIES),
        ring: if arguments.no_ring { RingKind::Empty } else { RingKind::Ketama },
        voters_max: arguments.voters,
    };
    if let Some(voters) = arguments.voters {
        checks::voters(voters)?;
    }
    if arguments.unattended && is_initialised(cluster).await? {
        // The first run may have ended before it added the peers.
        if cluster.ring().await?.members.is_empty() {
            add_peers(cluster, asked).await?;
        }
        return Ok(Report::new(
            "The cluster exists already.\n",
            ClusterResult::Existed { existed: true },
        ));
    }
    let created = cluster.administer(cluster.admin.init(options.clone())).await?;
    let record = cluster::created(&options, created.cluster, created.peers.into());
    if arguments.no_ring {
        let text =
            format!("Created cluster {} of {}.\n", created.cluster, count(created.peers, "disk"));
        return Ok(Report::new(text, record).with_next_step("torusctl peer add --all-peers"));
    }
    let (ring, mut warnings) = add_peers(cluster, asked).await.map_err(|failure| {
        let step =
            format!("cluster {} is created, but its disks are not added yet", created.cluster);
        failure.context(step).with_hint("continue with 'torusctl peer add --all-peers'")
    })?;
    warnings.extend(torus_client::peers::network::warnings(cluster).await);
    let mut text = format!(
        "Created cluster {} of {}, with {} of each block.\n",
        created.cluster,
        count(ring.members.len(), "disk"),
        count(copies(&ring), "copy"),
    );
    text.extend(warnings.iter().map(|warning| format!("Warning: {warning}\n")));
    let (replication, peers) = (ring.replication, ring.members.len() as u64);
    let record = CreatedRecord { replication, peers, warnings: Some(warnings), ..record };
    Ok(Report::new(text, record)
        .with_next_step("torusctl volume create NAME SIZE, or torusctl console for a browser"))
}

/// Waits until a daemon listens.
pub(super) async fn wait_for_daemon(addresses: &[Address]) -> Result<(), Failure> {
    let listens = async || {
        let attempts =
            addresses.iter().map(|it| timeout(STATUS_TIMEOUT, TcpStream::connect(it.as_str())));
        Ok(join_all(attempts).await.iter().any(|it| matches!(it, Ok(Ok(_)))).then_some(()))
    };
    // If none does, the command says so.
    wait_for(DAEMON_TIMEOUT, listens).await.map(drop)
}

async fn is_initialised(cluster: &Cluster) -> Result<bool, Failure> {
    cluster.reach().await?;
    match cluster.meta().settings().await {
        Ok(settings) => Ok(settings.is_some()),
        Err(Error::NotInitialised { .. }) => Ok(false),
        Err(error) => Err(failed(&error)),
    }
}

/// Adds the peers that are running to the ring. Without `asked`, the number of copies depends on how many
/// there are.
async fn add_peers(cluster: &Cluster, asked: Option<u32>) -> Result<(Ring, Vec<String>), Failure> {
    let gathered = gather(cluster, asked.unwrap_or(USUAL_COPIES)).await?;
    let ring = cluster.change_ring(|ring| change(ring, &gathered.up, &[])).await?;
    let has_two_hosts = Domains::of(&ring).hosts(&ring.present()) == 2;
    let default = if ring.members.len() < 3 || has_two_hosts { FEWER_COPIES } else { USUAL_COPIES };
    let ring = cluster.change_ring(|ring| with_replication(ring, asked.unwrap_or(default))).await?;
    let mut warnings = warnings(&ring, &gathered.metadata.group);
    let metadata = Metadata { ring: ring.clone(), ..gathered.metadata };
    warnings.extend(of_placement(&metadata).map(|problem| problem.message));
    Ok((ring, warnings))
}

/// What the user should know before relying on the cluster.
fn warnings(ring: &Ring, group: &Group) -> Vec<String> {
    let mut warnings = Vec::new();
    let (members, wanted) = (ring.members.len() as u64, u64::from(ring.replication));
    if members < wanted {
        let peers = count(members, "disk");
        let effect = match members {
            _ if members < wanted.div_ceil(2) => format!("{peers} cannot store any volume"),
            1 => "1 disk holds the only copy of all data".to_owned(),
            _ => format!("{peers} can hold only {members}"),
        };
        warnings.push(format!(
            "{wanted} copies need {wanted} disks, and {effect}: add disks with 'torusctl peer add'"
        ));
    }
    let daemons = group.members.iter().map(|member| (&*member.address, member.votes));
    warnings.extend(no_spare_voter(daemons));
    if group.members.iter().any(|member| is_loopback(&member.address)) {
        let effect = "so the cluster works on this host only";
        warnings.push(format!("the daemons have loopback addresses, {effect}"));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use torus_client::fixtures::{metadata, ring};

    use super::*;

    #[test]
    fn people_are_warned_when_there_are_few_copies() {
        let warnings = |peers: &[u16], replication| {
            let mut group = metadata(&[]).group;
            group.members.truncate(peers.len());
            let mut warnings = warnings(&Ring { replication, ..ring(peers) }, &group);
            assert!(warnings.pop().unwrap().contains("this host only"));
            warnings.join("\n")
        };
        let found = [(&[1][..], 2), (&[1, 2], 2), (&[1, 2, 3], 3), (&[1, 2], 3), (&[1], 3)];
        let found = found.map(|(peers, replication)| warnings(peers, replication));
        expect![[r#"
            2 copies need 2 disks, and 1 disk holds the only copy of all data: add disks with 'torusctl peer add'
            ---
            with two daemons, no volume can be opened while one of them is down: add a third daemon; if it is only to vote, start it with 'torusd --no-storage --join 127.0.0.1:40001 --token TOKEN'
            ---

            ---
            3 copies need 3 disks, and 2 disks can hold only 2: add disks with 'torusctl peer add'
            with two daemons, no volume can be opened while one of them is down: add a third daemon; if it is only to vote, start it with 'torusd --no-storage --join 127.0.0.1:40001 --token TOKEN'
            ---
            3 copies need 3 disks, and 1 disk cannot store any volume: add disks with 'torusctl peer add'"#]].assert_eq(&found.join("\n---\n"));
    }
}
