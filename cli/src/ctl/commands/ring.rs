//! `torusctl ring`: the ring, which places blocks on peers.

mod explain;
mod placement;

use torus_client::cluster::Cluster;
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::peers::placement::{balance, plan, set_replication, set_weights};
use torus_client::peers::rings::summary;
use torus_client::size::Bytes;
use torus_client::{Failure, checks, records};
use torus_metadata::{Peer, Ring, RingMember};

use crate::ctl::arguments::{RingCommand, Weight};
use crate::report::{Report, cell, table};

pub(super) async fn run(cluster: &Cluster, command: &RingCommand) -> Result<Report, Failure> {
    match command {
        RingCommand::Get => {
            let metadata = Metadata::read(cluster).await?;
            Ok(Report::new(describe(&metadata), records::ring(&metadata.ring)))
        }
        RingCommand::SetReplication { replication, dry_run } => {
            dry_run.run(cluster, async |cluster| change_copies(cluster, *replication).await).await
        }
        RingCommand::SetWeight { weights, dry_run } => {
            dry_run.run(cluster, async |cluster| change_weights(cluster, weights).await).await
        }
        RingCommand::Plan { add, remove, weight } => {
            Ok(placement::report(&plan(cluster, add, remove, &pairs(weight)).await?))
        }
        RingCommand::Balance { dry_run } => {
            Ok(placement::report(&balance(cluster, *dry_run).await?))
        }
        RingCommand::Explain { volume, offset } => explain::explain(cluster, volume, *offset).await,
    }
}

pub(super) async fn change_copies(cluster: &Cluster, copies: u32) -> Result<Report, Failure> {
    checks::replication(copies)?;
    let former = cluster.ring().await?.replication;
    let (ring, shortage) = set_replication(cluster, copies).await?;
    let report = Report::new(format!("{}\n", summary(&ring)), records::ring(&ring));
    let report = report.with_warnings_in_text(shortage).with_changed(former != copies);
    Ok(if former == copies {
        report
    } else {
        report.with_undo(format!("cluster set copies {former}"))
    })
}

async fn change_weights(cluster: &Cluster, weights: &[Weight]) -> Result<Report, Failure> {
    let before = cluster.ring().await?;
    let metadata = set_weights(cluster, &pairs(weights)).await?;
    let former_weight = |peer: &Peer| {
        let size = |ring: &Ring| Some(ring.members.iter().find(|it| it.peer == peer.id)?.size());
        let former = size(&before).filter(|former| Some(*former) != size(&metadata.ring))?;
        let kibibytes = former.saturating_mul(metadata.global.block_size.into()) >> 10;
        Some(format!(" {}={kibibytes}KiB", metadata.name_in_commands(&peer.into())))
    };
    let former: String = metadata.peers.iter().filter_map(former_weight).collect();
    let report = Report::new(describe(&metadata), records::ring(&metadata.ring));
    Ok(if former.is_empty() {
        report
    } else {
        report.with_undo(format!("ring set-weight{former}"))
    })
}

fn pairs(weights: &[Weight]) -> Vec<(PeerName, Bytes)> {
    weights.iter().map(|Weight { peer, size }| (peer.clone(), *size)).collect()
}

fn describe(metadata: &Metadata) -> String {
    let ring = &metadata.ring;
    let row = |member: &RingMember| {
        let peer = metadata.peers.iter().find(|peer| peer.id == member.peer);
        let daemon = peer.map(Daemon::from).unwrap_or_default();
        let size = member.size().saturating_mul(metadata.global.block_size.into());
        let factor = member.weight as f64 / member.size() as f64;
        let correction = (member.weight != member.size()).then(|| format!(" x {factor:.2}"));
        vec![
            cell(daemon.id, "-"),
            cell(daemon.address, "-"),
            member.peer.to_string(),
            Bytes(size).to_string() + &correction.unwrap_or_default(),
            member.zone.clone(),
        ]
    };
    format!(
        "Ring: {}\nVersion: {}\nReplication: {}\nPeers: {}\n\n{}",
        ring.kind,
        ring.version,
        ring.replication,
        ring.members.len(),
        table(&[">ID", "ADDRESS", "?UUID", ">WEIGHT", "ZONE"], ring.members.iter().map(row)),
    )
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use torus_client::fixtures::metadata;

    use super::*;

    #[test]
    fn a_ring_is_shown_with_its_members() {
        let mut metadata = metadata(&[1, 2]);
        metadata.peers.truncate(1);
        expect![[r#"
            Ring: ketama
            Version: 2
            Replication: 2
            Peers: 2

            ID  ADDRESS          UUID                                    WEIGHT  ZONE
             1  127.0.0.1:40001  00000000-0000-0000-0000-000000000001  20.0 GiB
             -  -                00000000-0000-0000-0000-000000000002  20.0 GiB
        "#]]
        .assert_eq(&describe(&metadata));
        expect![[r#"{"kind":"ketama","members":[{"away":false,"class":null,"corrected_weight":40960,"uuid":"00000000-0000-0000-0000-000000000001","weight":40960,"zone":""},{"away":false,"class":null,"corrected_weight":40960,"uuid":"00000000-0000-0000-0000-000000000002","weight":40960,"zone":""}],"replication":2,"version":2}"#]]
        .assert_eq(&records::to_json(records::ring(&metadata.ring)).to_string());
    }
}
