//! Asks [`diagnose`] which disks and links are sick. Pure.

use torus_health::{Diagnosis, DiskStats, diagnose};
use torus_metadata::{LinkState, Peer};

use super::overview::Store;

impl Store {
    pub(crate) fn diagnosis(&self) -> Diagnosis {
        let disks: Vec<_> = self.metadata.peers.iter().map(|peer| self.disk(peer)).collect();
        diagnose(&disks, &self.symptoms)
    }

    /// The pairs of running hosts that cannot reach each other.
    pub(crate) fn cuts(&self) -> Vec<[String; 2]> {
        let down =
            self.diagnosis().paths.into_iter().filter(|it| it.worst.passage == LinkState::Down);
        down.flat_map(|it| it.others.into_iter().map(move |other| [it.host.clone(), other]))
            .collect()
    }

    fn disk<'a>(&self, peer: &'a Peer) -> DiskStats<'a> {
        let row = self.peers.peers.iter().find(|row| row.daemon.peer() == Some(peer.id));
        let work = row.and_then(|row| row.work.as_ref());
        let times =
            work.map(|it| [it.sync_micros, it.sustained_sync_micros, it.sustained_read_micros]);
        let [recent_sync_micros, sync_micros, read_micros] = times.unwrap_or_default();
        DiskStats { peer, recent_sync_micros, sync_micros, read_micros }
    }
}
