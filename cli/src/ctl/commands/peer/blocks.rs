//! `torusctl peer blocks`: the blocks that a peer has, according to itself.

use serde::Serialize;
use torus_base::chain;
use torus_blockstore::{BlockKind, BlockRef, BlockState, Layout, PeerId};
use torus_client::cluster::Cluster;
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::peers::probe::data_path;
use torus_client::text::count;
use torus_client::{Code, Failure};
use torus_distributor::{Peers, Placer, Request, Response};
use torus_metadata::Error;
use uuid::Uuid;

use crate::report::{Report, cell, table};

#[derive(Serialize)]
struct Listing {
    peer: Uuid,
    blocks: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    volume: u64,
    kind: &'static str,
    inode: u64,
    index: u64,
    state: &'static str,
    length: Option<u32>,
    /// The peers that should have the block, or a piece of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    places: Option<Vec<Uuid>>,
}

pub(super) async fn run(
    cluster: &Cluster,
    name: &PeerName,
    with_places: bool,
) -> Result<Report, Failure> {
    let metadata = Metadata::read(cluster).await?;
    let placer = with_places.then(|| Placer::new(&metadata.ring));
    let mut daemons = metadata.find_all(std::slice::from_ref(name))?;
    // Scripts know the fields of the peer at the default port.
    let first = metadata.find(name).ok();
    daemons.sort_by_key(|daemon| Some(daemon) != first.as_ref());
    let mut reports = Vec::new();
    for daemon in &daemons {
        reports.push(list(&metadata, daemon, placer.as_ref()).await?);
    }
    if reports.len() == 1 {
        return Ok(reports.remove(0));
    }
    let text =
        daemons.iter().zip(&reports).map(|(it, report)| format!("Disk {it}\n{}", report.text));
    let mut json = reports[0].json.clone();
    json["peers"] = reports.iter().map(|report| report.json.clone()).collect();
    Ok(Report::new(text.collect::<Vec<_>>().join("\n"), json))
}

async fn list(
    metadata: &Metadata,
    daemon: &Daemon,
    placer: Option<&Placer>,
) -> Result<Report, Failure> {
    let Some(peer) = metadata.peers.iter().find(|peer| Some(peer.id) == daemon.peer()) else {
        return Err(Failure::new(Code::Unavailable, format!("disk {daemon} is still starting"))
            .with_hint("try again soon"));
    };
    let path = data_path(&metadata.global, std::slice::from_ref(peer));
    let mut blocks: Vec<(BlockRef, BlockState)> = Vec::new();
    loop {
        let after = blocks.last().map(|(block, _)| *block);
        let request = Request::List { volume: None, after };
        match path.request(peer.id, request).await {
            Ok(Response::Blocks(page)) if page.is_empty() => break,
            Ok(Response::Blocks(page)) => blocks.extend(page),
            Ok(_) => return Err(Error::Protocol { what: "a list of blocks" }.into()),
            Err(error) => {
                return Err(Failure::new(
                    Code::Unavailable,
                    format!("disk {daemon} does not list its blocks: {}", chain(&error)),
                )
                .with_hint("see 'torusctl peer list'"));
            }
        }
    }
    Ok(report(peer.id, &blocks, placer, metadata))
}

fn report(
    peer: PeerId,
    blocks: &[(BlockRef, BlockState)],
    placer: Option<&Placer>,
    Metadata { volumes, global, .. }: &Metadata,
) -> Report {
    let places = |placer: &Placer, block: &BlockRef, length: Option<u32>| {
        let (volume, ring) = (volumes.iter().find(|it| it.id == block.volume), placer.ring());
        if let Some(coding) =
            volume.and_then(|it| it.coding_at_length(block, Some(length?), global.block_size))
        {
            return placer
                .piece_places(block, &coding)
                .iter()
                .flatten()
                .map(|peer| peer.0)
                .collect();
        }
        let layout =
            volume.map_or(Layout::anywhere(ring.replication), |it| it.layout_of(block, ring));
        placer.targets(block, &layout).iter().map(|peer| peer.0).collect()
    };
    let row = |(block, state): &(BlockRef, BlockState)| {
        let (state, length) = match state {
            BlockState::Open { length } => ("open", Some(*length)),
            BlockState::Unsettled => ("unsettled", None),
            BlockState::Sealed(seal) => ("sealed", Some(seal.length)),
        };
        Row {
            volume: block.volume.get(),
            kind: if block.kind == BlockKind::Data { "data" } else { "inode" },
            inode: block.inode.0,
            index: block.index.0,
            state,
            length,
            places: placer.map(|placer| places(placer, block, length)),
        }
    };
    let rows: Vec<Row> = blocks.iter().map(row).collect();
    let mut heading = vec![">VOLUME", "KIND", ">INODE", ">INDEX", "STATE", ">LENGTH"];
    heading.extend(placer.map(|_| "PLACES"));
    let cells = rows.iter().map(|row| {
        let places = row
            .places
            .iter()
            .map(|places| places.iter().map(Uuid::to_string).collect::<Vec<_>>().join(" "));
        let cells = [
            row.volume.to_string(),
            row.kind.to_owned(),
            row.inode.to_string(),
            row.index.to_string(),
            row.state.to_owned(),
            cell(row.length, "?"),
        ];
        cells.into_iter().chain(places).collect()
    });
    let text = format!("{}\n{}\n", table(&heading, cells), count(rows.len(), "block"));
    Report::new(text, Listing { peer: peer.0, blocks: rows })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use torus_blockstore::{BlockIndex, INodeIndex, Seal, VolumeId};
    use torus_client::fixtures::{metadata, peer, ring};

    use super::*;

    fn example() -> Vec<(BlockRef, BlockState)> {
        let block = |kind, index| BlockRef {
            volume: VolumeId::new(1).unwrap(),
            kind,
            inode: INodeIndex(3),
            index: BlockIndex(index),
        };
        vec![
            (block(BlockKind::Data, 0), BlockState::Sealed(Seal { length: 524288, crc: 1 })),
            (block(BlockKind::Data, 1), BlockState::Open { length: 4096 }),
            (block(BlockKind::INode, 0), BlockState::Unsettled),
        ]
    }

    #[test]
    fn blocks_are_listed_with_their_state() {
        let report = report(peer(1).id, &example(), None, &metadata(&[]));
        expect![[r#"
            VOLUME  KIND   INODE  INDEX  STATE      LENGTH
                 1  data       3      0  sealed     524288
                 1  data       3      1  open         4096
                 1  inode      3      0  unsettled       ?

            3 blocks
        "#]]
        .assert_eq(&report.text);
    }

    #[test]
    fn places_are_optional() {
        let placer = Placer::new(&ring(&[1]));
        let report = report(peer(1).id, &example()[1..2], Some(&placer), &metadata(&[]));
        expect![[r#"
            {
              "blocks": [
                {
                  "index": 1,
                  "inode": 3,
                  "kind": "data",
                  "length": 4096,
                  "places": [
                    "00000000-0000-0000-0000-000000000001"
                  ],
                  "state": "open",
                  "volume": 1
                }
              ],
              "peer": "00000000-0000-0000-0000-000000000001"
            }"#]]
        .assert_eq(&format!("{:#}", report.json));
    }
}
