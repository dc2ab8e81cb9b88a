//! `torusctl scrub`.

use torus_client::Failure;
use torus_client::clock::{span, utc};
use torus_client::cluster::Cluster;
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::records::peers::{LostBlock, PeerResult, scrub_round};
use torus_client::scrub::{self, Outcome};
use torus_client::size::Bytes;
use torus_client::text::count;

use crate::ctl::progress::Progress;
use crate::report::{Report, cell, table};

/// Number of damaged blocks that are named.
const NAMED: usize = 20;

pub(super) async fn run(
    cluster: &Cluster,
    names: &[PeerName],
    volume: Option<&str>,
) -> Result<Report, Failure> {
    let volume = match volume {
        Some(name) => Some(cluster.volume(name).await?.id),
        None => None,
    };
    let metadata = Metadata::read(cluster).await?;
    Ok(report(&metadata, &scrub::run(cluster, &metadata, names, volume, &Progress::idle()).await?))
}

/// When each peer has last verified all its copies.
pub(super) async fn status(cluster: &Cluster) -> Result<Report, Failure> {
    let peers = scrub::rounds(cluster).await?;
    let rows = peers.iter().map(|(daemon, it)| {
        vec![daemon.to_string(), cell(it.ended_ms.map(utc), "-"), cell(it.left_ms.map(span), "?")]
    });
    let peers = peers.iter().map(|(daemon, it)| scrub_round(daemon, it)).collect();
    Ok(Report::new(
        table(&["DISK", "LAST END", "NEXT END IN"], rows),
        PeerResult::ScrubRounds { peers },
    ))
}

fn report(metadata: &Metadata, outcome: &Outcome) -> Report {
    let Outcome { verified, damaged, garbage, unrepaired, lost, places, silent } = outcome;
    let left: usize = unrepaired.values().sum();
    let lost_blocks = outcome.lost_blocks(metadata);
    let copies = |number: usize| count(number as u64, "copy");
    let mut text = format!("Verified {}: ", count(*verified, "copy"));
    text.push_str(&match (*damaged, lost.len()) {
        (0, 0) => "all are intact.\n".to_owned(),
        (0, lost) => format!(
            "all are intact, but no disk that is up has a copy of {}:\n",
            count(lost, "block")
        ),
        (_, 0) if left + garbage == 0 => {
            format!("{} had been damaged, and all are repaired.\n", copies(*damaged))
        }
        (_, 0) => format!("{} had been damaged. No data is lost.\n", copies(*damaged)),
        (_, lost) => format!(
            "{} had been damaged. No disk that is up has an intact copy of {}:\n",
            copies(*damaged),
            count(lost as u64, "block")
        ),
    });
    for (block, LostBlock { volume, .. }) in lost.iter().zip(&lost_blocks).take(NAMED) {
        let place = places
            .get(block)
            .map(|(offset, bytes)| format!(", {} from byte {offset} on", Bytes(*bytes)));
        let place = place.unwrap_or_default();
        text.push_str(&format!("- volume {volume}{place}: {block}\n"));
    }
    if lost.len() > NAMED {
        text.push_str(&format!("- and {} more\n", lost.len() - NAMED));
    }
    if !lost.is_empty() {
        text.push_str("Parts of a damaged block may be sound: 'torusctl volume info VOLUME' lists the lost bytes.\n\
             To do: start disks that are down, or run 'torusctl volume repair VOLUME'\n");
    }
    if *garbage > 0 {
        text.push_str(&format!(
            "Not repaired, as no volume needs the data: {}\n",
            copies(*garbage)
        ));
    }
    for (peer, number) in unrepaired {
        let known = metadata.peers.iter().find(|known| known.id == *peer);
        let name = known.map_or_else(|| peer.to_string(), |peer| Daemon::from(peer).to_string());
        text.push_str(&format!(
            "Disk {name} cannot repair {}, though others have the data: check the device and its log\n",
            copies(*number)
        ));
    }
    text.extend(
        silent.iter().map(|peer| format!("Not verified, as it does not answer: disk {peer}\n")),
    );
    let json = PeerResult::Scrubbed {
        verified_copies: *verified,
        damaged_copies: *damaged,
        lost_blocks,
        unrepaired_copies: left,
    };
    Report { exit_code: (!lost.is_empty() || left > 0).into(), ..Report::new(text, json) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use expect_test::expect;
    use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex, PeerId, VolumeId};
    use torus_client::fixtures::{metadata, volume};

    use super::*;

    #[test]
    fn damaged_garbage_is_not_called_repaired() {
        let outcome = Outcome { verified: 9, damaged: 3, garbage: 2, ..Outcome::default() };
        let report = report(&metadata(&[1]), &outcome);
        assert_eq!(report.exit_code, 0);
        expect![[r#"
            Verified 9 copies: 3 copies had been damaged. No data is lost.
            Not repaired, as no volume needs the data: 2 copies
        "#]]
        .assert_eq(&report.text);
    }

    #[test]
    fn blocks_without_an_intact_copy_are_named() {
        let mut metadata = metadata(&[1]);
        metadata.volumes.push(volume(1, "disk", None));
        let block = |id| BlockRef {
            volume: VolumeId::new(id).unwrap(),
            kind: BlockKind::Data,
            inode: INodeIndex(3),
            index: BlockIndex(7),
        };
        let peer = metadata.peers[0].id;
        let report = |damaged, lost: &[BlockRef], unrepaired: &[(PeerId, usize)]| {
            let outcome = Outcome {
                verified: 900,
                damaged,
                unrepaired: unrepaired.iter().copied().collect(),
                lost: lost.iter().copied().collect(),
                places: BTreeMap::from([(block(1), (8192, 520_192))]),
                ..Outcome::default()
            };
            report(&metadata, &outcome)
        };
        let text = |damaged, lost| report(damaged, lost, &[]).text;
        assert_eq!(text(0, &[]), "Verified 900 copies: all are intact.\n");
        assert_eq!(
            text(1, &[]),
            "Verified 900 copies: 1 copy had been damaged, and all are repaired.\n"
        );
        expect![[r#"
            Verified 900 copies: 5 copies had been damaged. No disk that is up has an intact copy of 2 blocks:
            - volume disk, 508 KiB from byte 8192 on: br 1 : 3 : 7
            - volume number 9: br 9 : 3 : 7
            Parts of a damaged block may be sound: 'torusctl volume info VOLUME' lists the lost bytes.
            To do: start disks that are down, or run 'torusctl volume repair VOLUME'
        "#]].assert_eq(&text(5, &[block(1), block(9)]));
        let failing = report(5, &[], &[(peer, 3)]);
        assert_eq!(failing.exit_code, 1);
        expect![[r#"
            Verified 900 copies: 5 copies had been damaged. No data is lost.
            Disk 1 (127.0.0.1:40001) cannot repair 3 copies, though others have the data: check the device and its log
        "#]].assert_eq(&failing.text);
    }
}
