//! `torusctl ring plan` and `balance`: where blocks would be after a change.

use std::collections::BTreeMap;

use torus_blockstore::PeerId;
use torus_client::cluster::Cluster;
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::peers::moving;
use torus_client::peers::probe::statuses;
use torus_client::peers::rings::{self, change, with_weights};
use torus_client::peers::shares::{Estimate, estimate};
use torus_client::peers::space::usable_in;
use torus_client::records::peers::{PeerResult, Share};
use torus_client::size::Bytes;
use torus_client::{Code, Failure};
use torus_metadata::{Peer, Ring};

use crate::ctl::arguments::Weight;
use crate::report::{Report, cell, table};

pub(super) async fn plan(
    cluster: &Cluster,
    add: &[PeerName],
    remove: &[PeerName],
    weights: &[Weight],
) -> Result<Report, Failure> {
    let metadata = Metadata::read(cluster).await?;
    let peers = |names: &[PeerName]| -> Result<Vec<Peer>, Failure> {
        let found = metadata.find_all(names)?;
        let peers = metadata.peers.iter().filter(|peer| found.contains(&Daemon::from(*peer)));
        Ok(peers.cloned().collect())
    };
    let (joining, leaving) = (peers(add)?, peers(remove)?);
    let leaving: Vec<Daemon> = leaving.iter().map(Daemon::from).collect();
    let before = &metadata.ring;
    let mut after =
        change(before, &joining, &moving::ids(&leaving)).unwrap_or_else(|| before.clone());
    after = with_weights(&after, &in_blocks(&metadata, &after, weights)?).unwrap_or(after);
    if after != *before {
        after = cluster.weigh(&after).await?;
    }
    let statuses = statuses(&metadata).await;
    let report = report(&metadata, &after, &estimate(&metadata, &after, &statuses), false);
    if leaving.is_empty() {
        return Ok(report);
    }
    let refusal = moving::check(&metadata, &leaving, &joining, &statuses).err();
    Ok(report.with_warnings_in_text(
        refusal.map(|it| format!("this change would be refused, because {}", it.line())),
    ))
}

pub(super) async fn balance(cluster: &Cluster, is_dry_run: bool) -> Result<Report, Failure> {
    let metadata = Metadata::read(cluster).await?;
    let statuses = statuses(&metadata).await;
    let after = rings::balance(cluster, &metadata, &statuses, is_dry_run).await?;
    let is_applied = after.version != metadata.ring.version;
    let note = "weights only follow the sizes, until you run 'torusctl cluster set balance on'";
    Ok(report(&metadata, &after, &estimate(&metadata, &after, &statuses), is_applied)
        .with_warnings_in_text((!metadata.healing.balances()).then(|| note.to_owned())))
}

/// The weights of members of a ring, in blocks.
pub(super) fn in_blocks(
    metadata: &Metadata,
    ring: &Ring,
    weights: &[Weight],
) -> Result<BTreeMap<PeerId, u64>, Failure> {
    let mut blocks = BTreeMap::new();
    for Weight { peer, size } in weights {
        let named = metadata.find_to_change(std::slice::from_ref(peer))?;
        let members = ring.members.iter().map(|member| member.peer);
        let members: Vec<_> =
            members.filter(|id| named.iter().any(|it| it.peer() == Some(*id))).collect();
        if members.is_empty() {
            return Err(Failure::new(Code::WrongState, format!("peer {peer} stores no blocks")));
        }
        blocks.extend(
            members.into_iter().map(|id| (id, size.0 / u64::from(metadata.global.block_size))),
        );
    }
    Ok(blocks)
}

/// How the shares of the peers change, and how much moves.
fn report(metadata: &Metadata, after: &Ring, estimate: &Estimate, is_applied: bool) -> Report {
    let Estimate { shares, used, moved } = estimate;
    let has_classes = metadata.pools().len() > 1;
    let percent = |share: u64| format!("{}.{} %", share / 10, share % 10);
    let rows = shares.iter().map(|(id, [now, then])| {
        let peer = metadata.peers.iter().find(|peer| peer.id == *id);
        let name = peer.map_or_else(|| id.to_string(), |peer| Daemon::from(peer).to_string());
        let class = has_classes.then(|| cell(peer.and_then(Peer::class), "-"));
        [name, percent(*now), percent(*then)].into_iter().chain(class).collect()
    });
    let mut heading = vec!["PEER", ">SHARE NOW", ">SHARE THEN"];
    heading.extend(has_classes.then_some("CLASS"));
    let mut text = table(&heading, rows) + "\n";
    for pool in metadata.pools() {
        let Some(class) = &pool.class else { continue };
        let [now, then] =
            [&metadata.ring, after].map(|ring| Bytes(usable_in(metadata, ring, &pool)));
        text += &format!("The class {class} has room for {now}, and would have room for {then}.\n");
    }
    let [now, then] = [&metadata.ring, after].map(|it| 100.0 * metadata.balancer().evenness(it));
    text += &format!(
        "The first disk is full at {now:.0} % of the usable space before the change, \
         and at {then:.0} % after it.\n"
    );
    let end = if is_applied { "will be copied" } else { "would be copied. Nothing was changed" };
    text += &format!("About {} of {} {end}.\n", Bytes(*moved), Bytes(*used));
    let share = |(peer, [now, then]): (&PeerId, &[u64; 2])| Share {
        uuid: peer.0,
        permille_now: *now,
        permille_then: *then,
    };
    Report::new(
        text,
        PeerResult::Planned { peers: shares.iter().map(share).collect(), bytes_to_copy: *moved },
    )
}
