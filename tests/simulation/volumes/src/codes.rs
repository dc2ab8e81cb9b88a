//! An operator who changes the erasure codes of volumes, and the rules for pieces that must hold meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use tokio::time::sleep;
use torus_blockstore::{BlockRef, BlockState, ErasureCode, PeerId};
use torus_distributor::{Request, Response, StateQuery};
use torus_metadata::{Command, Healing, Queries, RingVersion, VolumeSetting};
use torus_simulation::Chance;

use super::check::check_volume;
use super::classes::COLD_AFTER_MS;
use super::cluster::{Cluster, Tracked};
use super::hosts::node_of;
use super::node::lock;
use super::{Context, chain};

/// Works until this is dropped. It also makes data cold within a second, as little of it lives for a whole period.
pub(crate) async fn change(cluster: Arc<Cluster>) {
    let chance = Chance::new(cluster.context.seed, "operator of codes");
    loop {
        for volume in cluster.volumes().await.into_values() {
            if chance.percent(if volume.classes.cold_code.is_some() { 8 } else { 20 }) {
                let mut settings = vec![VolumeSetting::ColdCode(
                    chance.percent(60).then(|| *chance.pick(&ErasureCode::ALL)),
                )];
                // The wider codes need the nodes of both classes.
                if chance.percent(50) {
                    settings.extend([VolumeSetting::Class(None), VolumeSetting::ColdClass(None)]);
                }
                // It may have been deleted since, or the code is too wide.
                let _ =
                    cluster.execute(Command::ChangeVolume { volume: volume.id, settings }).await;
            }
        }
        cluster
            .execute(Command::Cool { elapsed_ms: COLD_AFTER_MS })
            .await
            .expect("time can always pass");
        sleep(chance.millis(0..800)).await;
    }
}

/// Checks that a volume can be used while it has pieces that its settings do not mention, as after a restore of older metadata.
pub(crate) async fn check_without_code(
    cluster: &Arc<Cluster>,
    tracked: &Tracked,
) -> Result<(), String> {
    let Some(volume) =
        cluster.present(tracked).await.filter(|volume| volume.classes.cold_code.is_some())
    else {
        return Ok(());
    };
    let (_, healing) = cluster
        .metadata
        .service
        .settings()
        .await
        .map_err(|error| chain(&error))?
        .ok_or("no settings")?;
    let set_code = |code| Command::ChangeVolume {
        volume: volume.id,
        settings: vec![VolumeSetting::ColdCode(code)],
    };
    // A byte a second keeps the pieces from becoming copies.
    for command in
        [Command::SetHealing(Healing { rebuild_rate: Some(1), ..healing }), set_code(None)]
    {
        cluster.execute(command).await.map_err(|error| chain(&error))?;
    }
    check_volume(cluster, tracked).await?;
    // The ring may have become too small for it.
    let _ = cluster.execute(set_code(volume.classes.cold_code)).await;
    cluster.execute(Command::SetHealing(healing)).await.map(drop).map_err(|error| chain(&error))
}

/// Copies and pieces with their peers.
type Verified = BTreeSet<(BlockRef, PeerId)>;

/// Sees what the peers of a cluster verify on their disks under each version of the ring, and what they release then.
#[derive(Debug, Default)]
pub(crate) struct Releases(Mutex<BTreeMap<(BlockRef, RingVersion), Verified>>);

impl Releases {
    pub(crate) fn executed(
        &self,
        context: &Context,
        peer: PeerId,
        request: &Request,
        response: &Response,
    ) {
        let mut seen = lock(&self.0);
        match (request, response) {
            (
                Request::State(StateQuery { blocks, verify: true, ring: Some(ring) }),
                Response::States(states),
            ) => {
                for (name, _) in blocks
                    .iter()
                    .zip(states)
                    .filter(|(_, state)| matches!(state, Some(BlockState::Sealed(_))))
                {
                    seen.entry((name.whole(), *ring)).or_default().insert((*name, peer));
                }
            }
            (Request::Release { ring, names }, _) => {
                for name in names {
                    match check(
                        context,
                        *name,
                        peer,
                        seen.entry((name.whole(), *ring)).or_default(),
                    ) {
                        Ok(_) if context.are_faults_over() => {}
                        Ok(event) => context.trace.sometimes(event),
                        Err(why) => context
                            .trace
                            .violation(format!("{name} was released in ring {ring}, but {why}")),
                    }
                }
            }
            _ => {}
        }
    }
}

/// What the release of a part has completed, or why it is wrong.
fn check(
    context: &Context,
    name: BlockRef,
    peer: PeerId,
    verified: &Verified,
) -> Result<&'static str, &'static str> {
    let has = |wanted: BlockRef| verified.iter().any(|(name, _)| *name == wanted);
    if name.piece().is_some() {
        if verified.contains(&(name, peer)) {
            return Err("others rely on it");
        } else if has(name) {
            return Ok("a piece has moved");
        } else if has(name.whole()) {
            return Ok("a coded block went back to copies");
        }
    }
    let mut codes = ErasureCode::ALL.into_iter();
    let code = codes
        .find(|code| code.pieces().all(|piece| has(piece.of(name))))
        .ok_or("some pieces were not verified")?;
    let pieces = verified.iter().filter(|(name, _)| name.piece().is_some());
    let hosts: Vec<u64> =
        pieces.map(|(_, peer)| context.swarm.layout.host(node_of(*peer))).collect();
    if hosts.iter().any(|host| hosts.iter().filter(|other| *other == host).count() > code.parity())
    {
        return Err("one host has too many pieces");
    }
    Ok(if name.piece().is_some() { "a block got another code" } else { "a block was coded" })
}
