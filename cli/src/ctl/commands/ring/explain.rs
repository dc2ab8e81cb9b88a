//! `torusctl ring explain`: where the block with some data of a volume is, and why.

use torus_blockstore::{BlockRef, PeerId};
use torus_client::cluster::Cluster;
use torus_client::metadata::{Daemon, Metadata};
use torus_client::peers::probe::data_path;
use torus_client::records::peers::PeerResult;
use torus_client::size::Bytes;
use torus_client::text::{count, of_class};
use torus_client::{Code, Failure};
use torus_distributor::{Part, Parts, Peers as _, Placer, Request, Response, StateQuery};
use torus_metadata::{RingKind, Volume};
use torus_volume::{PAGE, stored_pages};

use crate::report::{Report, table};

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

    let owner = metadata.volumes.iter().find(|it| it.id == block.volume).unwrap_or(&volume);
    let subject = format!("{offset} of volume {name}");
    Ok(report(&subject, &metadata, owner, block, &find_parts(&metadata, block).await))
}

async fn find_parts(metadata: &Metadata, block: BlockRef) -> Parts {
    let path = data_path(&metadata.global, &metadata.peers);
    let peers: Vec<PeerId> =
        metadata.peers.iter().filter(|peer| peer.stores_blocks()).map(|peer| peer.id).collect();
    let mut parts = Parts::ask(&path, &peers, &[block]).await.remove(&block).unwrap_or_default();
    // Older daemons answer only this.
    for peer in std::mem::take(&mut parts.silent) {
        let query = StateQuery { blocks: vec![block], verify: false, ring: None };
        match path.request(peer, Request::State(query)).await {
            Ok(Response::States(states)) => {
                parts.found.extend(states.into_iter().flatten().map(|state| Part {
                    name: block,
                    peer,
                    seal: state.seal(),
                }))
            }
            _ => _ = parts.silent.insert(peer),
        }
    }
    parts
}

fn report(
    subject: &str,
    metadata: &Metadata,
    owner: &Volume,
    block: BlockRef,
    parts: &Parts,
) -> Report {
    let (ring, layout) = (Placer::new(&metadata.ring), owner.layout_of(&block, &metadata.ring));
    let length = parts.found.iter().filter_map(|part| Some(part.seal?.length)).min();
    let piece = parts.found.iter().map(|part| part.name).find(|name| name.piece().is_some());
    let coding =
        owner.coding_at_length(&piece.unwrap_or(block), length, metadata.global.block_size);
    let places: Vec<Option<PeerId>> = match &coding {
        Some(coding) => ring.piece_places(&block, coding),
        None => ring.targets(&block, &layout).into_iter().map(Some).collect(),
    };
    let code = coding.map(|coding| coding.code);
    let mut rows = Vec::new();
    for peer in metadata.peers.iter().filter(|peer| peer.stores_blocks()) {
        let place = places.iter().position(|place| *place == Some(peer.id));
        let why = match (place, metadata.is_in_ring(peer.id)) {
            (Some(place), _) => format!("{} {}", code.map_or("place", |_| "piece"), place + 1),
            (None, false) => "not in the ring".to_owned(),
            (None, true) if !layout.admits(peer.class()) => "other class".to_owned(),
            (None, true) => "no place".to_owned(),
        };
        rows.push((
            place.unwrap_or(usize::MAX),
            vec![
                Daemon::from(peer).to_string(),
                peer.failure_domain(),
                why,
                held_by(peer.id, parts),
            ],
        ));
    }
    rows.sort();
    let json = PeerResult::Placed {
        block: block.to_string(),
        places: places.iter().flatten().map(|it| it.0).collect(),
        class: layout.class.as_ref().map(ToString::to_string),
        cold: owner.is_cold(&block),
        code: code.map(|code| code.to_string()),
    };
    let rule = match (code, metadata.ring.kind) {
        (Some(code), _) => &format!(
            "Any {} of them give the block. No host gets more than {}.",
            code.data(),
            code.parity()
        ),
        (None, RingKind::Ketama) => {
            "It is placed by a hash of its name and the weights of the peers, with each copy in a \
             different zone if possible."
        }
        (None, _) => "It is placed by a hash of its name.",
    };
    let home = layout.home.as_ref().filter(|_| code.is_none());
    let home = home.map(|host| format!(" Its home, {host}, comes first.")).unwrap_or_default();
    let text = format!(
        "{subject} is in block {block}, which {}should have {}{}.\n{rule}{home}\n\n{}",
        if owner.is_cold(&block) { "is cold and " } else { "" },
        code.map_or_else(|| count(places.len(), "copy"), |code| format!("{code} pieces")),
        of_class(" on the class ", &layout),
        table(&["PEER", "ZONE", "PLACE", "HAS A COPY"], rows.into_iter().map(|(_, row)| row)),
    );
    Report::new(text, json)
}

fn held_by(peer: PeerId, parts: &Parts) -> String {
    let held =
        parts.found.iter().filter(|part| part.peer == peer).map(|part| match part.name.piece() {
            Some(piece) => format!("piece {} of {}", piece.index() + 1, piece.code()),
            None => "yes".to_owned(),
        });
    let nothing = if parts.silent.contains(&peer) { "no answer" } else { "no" };
    held.reduce(|all, part| format!("{all}, {part}")).unwrap_or_else(|| nothing.to_owned())
}
