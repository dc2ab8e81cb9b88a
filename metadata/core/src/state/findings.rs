//! Keeps the evidence from which the states of volumes follow.

use torus_blockstore::{Epoch, PeerId, VolumeId};

use super::{Change, State};
use crate::model::{Event, FaultLog, FeatureLevel, Findings, LostLog, Refusal, StoreReport};

impl State {
    pub(super) fn record_findings(
        &mut self,
        all: Vec<(VolumeId, Findings)>,
    ) -> Result<Change, Refusal> {
        let mut events = Vec::new();
        for (id, mut new) in all {
            // Older members ignore them.
            new.lost_seconds.take_if(|_| self.level < FeatureLevel::HOLDS);
            let Some(volume) = self.volumes.get_mut(&id).or(self.trash.get_mut(&id)) else {
                continue;
            };
            // Two peers may look after a volume for a moment.
            let oldest = volume.census().map(|census| census.revision).unwrap_or_default();
            if (oldest..=self.revision).contains(&new.census.revision) {
                volume.findings = Some(Box::new(new.after(volume.findings.as_deref())));
                events.push(Event::VolumeChanged(volume.clone()));
            }
        }
        if events.is_empty() { Change::nothing() } else { Change::done(events) }
    }

    pub(super) fn acknowledge_loss(&mut self, id: VolumeId) -> Result<Change, Refusal> {
        let volume = self.volume_mut(id)?;
        let loss = volume.findings.as_mut().and_then(|findings| findings.loss.as_mut());
        let Some(loss) = loss.filter(|loss| !loss.is_acknowledged) else {
            return Change::nothing();
        };
        loss.is_acknowledged = true;
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn report_store(
        &mut self,
        peer: PeerId,
        report: StoreReport,
    ) -> Result<Change, Refusal> {
        let peer = self.peers.get_mut(&peer).ok_or(Refusal::NoSuchPeer)?;
        peer.store = Some(report);
        Change::done(vec![Event::PeerChanged(peer.clone())])
    }

    /// A failing disk gets no single copies. All peers must agree on the places of blocks, so that takes a new ring.
    pub(super) fn change_faults(
        &mut self,
        id: PeerId,
        change: impl FnOnce(&FaultLog) -> FaultLog,
    ) -> Result<Change, Refusal> {
        let peer = self.peers.get_mut(&id).ok_or(Refusal::NoSuchPeer)?;
        let was_failing = peer.has_failing_disk();
        let faults = Some(change(&peer.faults.clone().unwrap_or_default()));
        let faults = faults.filter(|faults| !faults.is_empty());
        if peer.faults == faults {
            return Change::nothing();
        }
        peer.faults = faults;
        let mut events = vec![Event::PeerChanged(peer.clone())];
        if peer.has_failing_disk() != was_failing {
            let ring = self.ring_with_classes()?;
            events.push(self.renew_ring(ring));
        }
        Change::done(events)
    }

    pub(super) fn forget_client(&mut self, id: VolumeId) -> Result<Change, Refusal> {
        let volume = self.volume_mut(id)?;
        match volume.lost_client.take() {
            Some(_) => Change::done(vec![Event::VolumeChanged(volume.clone())]),
            None => Change::nothing(),
        }
    }

    pub(super) fn report_cut_log(&mut self, id: VolumeId, epoch: Epoch) -> Result<Change, Refusal> {
        let volume = self.volume_locked_by(id, epoch)?;
        let loss = volume.findings.get_or_insert_default().loss.get_or_insert_default();
        if loss.log.replace(LostLog::Cut) == Some(LostLog::Cut) {
            return Change::nothing();
        }
        loss.is_acknowledged = false;
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    /// The cut holds only for the present windows, so it covers nothing that is written once the log has moved.
    pub(super) fn cut_log(&mut self, id: VolumeId) -> Result<Change, Refusal> {
        let volume = self.volume_mut(id)?;
        let end = volume.end_of_windows();
        if end.is_some() && volume.findings.as_ref().is_some_and(|it| it.cut_before == end) {
            return Change::nothing();
        }
        if !volume.is_end_in_doubt() {
            return Err(Refusal::EndNotInDoubt { name: volume.name.clone() });
        }
        let findings = volume.findings.get_or_insert_default();
        findings.cut_before = end;
        let loss = findings.loss.get_or_insert_default();
        loss.log = Some(LostLog::Cut);
        loss.is_acknowledged = false;
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn report_stall(
        &mut self,
        id: VolumeId,
        epoch: Epoch,
        is_stalled: bool,
    ) -> Result<Change, Refusal> {
        let volume = self.volume_locked_by(id, epoch)?;
        let former = volume.lock.as_mut().and_then(|lock| lock.is_stalled.replace(is_stalled));
        if former == Some(is_stalled) {
            return Change::nothing();
        }
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }
}
