//! `torusctl ring plan` and `explain`: where blocks are, and where they would be.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{BlockIndex, BlockKind, BlockRef, INodeIndex, PeerId, VolumeId};
use torus_client::cluster::Cluster;
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peer_name::PeerName;
use torus_client::peers::moving;
use torus_client::peers::probe::{data_path, statuses};
use torus_client::peers::rings::{change, copies_of, with_weights};
use torus_client::records::peers::{PeerResult, Share};
use torus_client::size::Bytes;
use torus_client::text::count;
use torus_client::{Code, Failure};
use torus_distributor::{Peers as _, Placer, Request, Response, StateQuery};
use torus_metadata::{Peer, Ring, RingKind};
use torus_volume::{PAGE, stored_pages};

use crate::ctl::arguments::Weight;
use crate::report::{Report, table};

/// Number of made-up blocks that are placed to estimate the shares of the peers.
const SAMPLES: u64 = 100_000;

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
    let statuses = statuses(&metadata).await;
    let used: u64 = statuses.values().flatten().map(|it| it.used_blocks).sum();
    let report = report(&metadata, &after, used * u64::from(metadata.global.block_size));
    if leaving.is_empty() {
        return Ok(report);
    }
    let refusal = moving::check(&metadata, &leaving, &joining, &statuses).err();
    Ok(report.with_warning(
        refusal.map(|it| format!("this change would be refused, because {}", it.line())),
    ))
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

/// How the shares of the peers change, and how much of the `used` bytes moves.
fn report(metadata: &Metadata, after: &Ring, used: u64) -> Report {
    let before = &metadata.ring;
    let (now, then) = (Placer::new(before), Placer::new(after));
    let mut copies: BTreeMap<PeerId, [u64; 2]> = BTreeMap::new();
    let (mut total, mut moved) = (0, 0);
    for volume in (1..=SAMPLES).filter_map(VolumeId::new) {
        let (inode, index) = (INodeIndex(1), BlockIndex(0));
        let block = BlockRef { volume, kind: BlockKind::Data, inode, index };
        let places = [&now, &then].map(|ring| ring.places(&block, &BTreeSet::new(), None));
        moved += places[1].iter().filter(|peer| !places[0].contains(peer)).count() as u64;
        total += places[1].len() as u64;
        for (which, places) in places.iter().enumerate() {
            places.iter().for_each(|peer| copies.entry(*peer).or_default()[which] += 1);
        }
    }
    let sums = [0, 1].map(|which| copies.values().map(|copies| copies[which]).sum::<u64>().max(1));
    let share = |copies: &[u64; 2], which: usize| copies[which] * 1000 / sums[which];
    let percent = |share: u64| format!("{}.{} %", share / 10, share % 10);
    let name = |id: &PeerId| {
        let peer = metadata.peers.iter().find(|peer| peer.id == *id);
        peer.map_or_else(|| id.to_string(), |peer| Daemon::from(peer).to_string())
    };
    let rows = copies.iter().map(|(peer, copies)| {
        vec![name(peer), percent(share(copies, 0)), percent(share(copies, 1))]
    });
    // Of u128, as stores can have many terabytes.
    let bytes = u128::from(used) * u128::from(moved) / u128::from(total.max(1));
    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    let text = format!(
        "{}\nAbout {} of {} would be copied. Nothing was changed.\n",
        table(&["PEER", ">SHARE NOW", ">SHARE THEN"], rows),
        Bytes(bytes),
        Bytes(used),
    );
    let shares = copies.iter().map(|(peer, copies)| Share {
        uuid: peer.0,
        permille_now: share(copies, 0),
        permille_then: share(copies, 1),
    });
    let json = PeerResult::Planned { peers: shares.collect(), bytes_to_copy: bytes };
    Report::new(text, json)
}

pub(super) async fn explain(
    cluster: &Cluster,
    name: &str,
    offset: Bytes,
) -> Result<Report, Failure> {
    let volume = cluster.volume(name).await?;
    if offset.0 >= volume.size {
        return Err(Failure::new(
            Code::WrongState,
            format!("volume {name} has only {}", Bytes(volume.size)),
        ));
    }
    let metadata = Metadata::read(cluster).await?;
    let connection = cluster.connect_for_blocks().await?;
    let page = offset.0 / u64::from(PAGE);
    let found = stored_pages(&connection.services, &volume, page, 1).await?;
    let Some(block) = found.first().map(|pages| pages.block) else {
        let text =
            format!("There is no data at {offset} of volume {name}, as of its last checkpoint.\n");
        return Ok(Report::new(text, PeerResult::Unplaced { block: () }));
    };
    let ring = Placer::new(&metadata.ring);
    let own = copies_of(&metadata.volumes, block.volume);
    let places = ring.places(&block, &BTreeSet::new(), own);
    let path = data_path(&metadata.global, &metadata.peers);
    let mut rows = Vec::new();
    for peer in metadata.peers.iter().filter(|peer| peer.stores_blocks()) {
        let query = StateQuery { blocks: vec![block], verify: false, ring: None };
        let has_copy = match path.request(peer.id, Request::State(query)).await {
            Ok(Response::States(states)) if states.first().is_some_and(Option::is_some) => "yes",
            Ok(_) => "no",
            Err(_) => "no answer",
        };
        let place = places.iter().position(|place| *place == peer.id);
        let why = match (place, metadata.is_in_ring(peer.id)) {
            (Some(place), _) => format!("place {}", place + 1),
            (None, false) => "not in the ring".to_owned(),
            (None, true) => "no place".to_owned(),
        };
        rows.push((
            place.unwrap_or(usize::MAX),
            vec![Daemon::from(peer).to_string(), peer.failure_domain(), why, has_copy.to_owned()],
        ));
    }
    rows.sort();
    let json = PeerResult::Placed {
        block: block.to_string(),
        places: places.iter().map(|it| it.0).collect(),
    };
    let rule = match metadata.ring.kind {
        RingKind::Ketama => {
            "It is placed by a hash of its name and the weights of the peers, with each copy in a different zone if possible."
        }
        _ => "It is placed by a hash of its name.",
    };
    let text = format!(
        "{offset} of volume {name} is in block {block}, which has {}.\n{rule}\n\n{}",
        count(places.len(), "copy"),
        table(&["PEER", "ZONE", "PLACE", "HAS A COPY"], rows.into_iter().map(|(_, row)| row)),
    );
    Ok(Report::new(text, json))
}
