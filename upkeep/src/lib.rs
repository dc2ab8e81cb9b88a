//! The workers with which a peer frees space: in its own store, and in its share of the volumes. Another worker builds
//! volumes from their history.

mod cooling;
mod histories;
mod homes;
mod packing;
mod replays;
mod shortage;
mod trash;
mod volumes;

use std::rc::Rc;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, LocalBoxFuture, join, join_all, join3};
use torus_base::Workers;
use torus_blockstore::PeerId;
use torus_distributor::{Peers, StoreService, StoreWork};
use torus_metadata_core::View;

use self::cooling::Cooler;
use self::histories::Shortener;
use self::homes::Mover;
use self::packing::Packer;
use self::replays::Replayer;
use self::trash::Purger;
use self::volumes::{ChoreWorker, Shared, UpkeepKind};
pub use self::volumes::{VolumeHost, subject};

/// Runs the workers `packing`, `history` and `trash` for ever. `view` must have all volumes. `address` is that of this peer.
pub fn tend_store(
    workers: &Workers,
    store_service: &Arc<StoreService>,
    work: StoreWork,
    view: &View,
    address: String,
    now_ms: fn() -> u64,
) -> BoxFuture<'static, ()> {
    let packer = Packer::new(Arc::clone(store_service), work, Arc::clone(view.service()));
    let purger = Purger::new(Arc::clone(store_service), view.clone(), address.clone(), now_ms);
    let shortener = Shortener::new(Arc::clone(store_service), view.clone(), address, now_ms);
    join3(workers.drive(packer), workers.drive(shortener), workers.drive(purger)).map(drop).boxed()
}

/// Runs the workers `cooling` and `homes` for ever, which change where blocks belong. `view` must have all volumes.
pub fn tend_layouts(
    workers: &Workers,
    this_peer: PeerId,
    store_service: &Arc<StoreService>,
    peers: Arc<dyn Peers>,
    view: &View,
) -> BoxFuture<'static, ()> {
    let cooler = Cooler { this_peer, store_service: Arc::clone(store_service), view: view.clone() };
    let mover = Mover::new(this_peer, peers, view.clone());
    join(workers.drive(cooler), workers.drive(mover)).map(drop).boxed()
}

/// Runs the workers `sweep`, `compaction`, `snapshot-space` and `replays` for ever.
pub fn tend_volumes(workers: &Workers, host: Rc<dyn VolumeHost>) -> LocalBoxFuture<'static, ()> {
    let replays = Replayer(Rc::clone(&host));
    let shared = Rc::new(Shared::new(host));
    let drive = |kind| workers.drive(ChoreWorker::new(Rc::clone(&shared), kind));
    let chores =
        join_all([UpkeepKind::Sweep, UpkeepKind::Compaction, UpkeepKind::Count].map(drive));
    join(chores, workers.drive(replays)).map(drop).boxed_local()
}
