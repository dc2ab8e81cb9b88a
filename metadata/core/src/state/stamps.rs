//! Notices stores that have gone back in time: they report a lower stamp than before.
//!
//! Such a peer [may have forgotten](crate::Peer::may_have_forgotten) writes to all windows that exist then. The ring gets a
//! new version, which tells these windows from later ones. It also makes all writers leave them, voids the peer's earlier
//! confirmations of copies, and makes all peers count their copies again. So the peer has caught up when the last of these
//! windows is gone, and no command says so.

use torus_blockstore::VolumeId;

use super::{Change, State};
use crate::model::{Event, Outcome, Presence, Refusal, Ring, RingVersion, SessionId};

impl State {
    pub(super) fn record_stamp(
        &mut self,
        session: SessionId,
        stamp: u64,
    ) -> Result<Change, Refusal> {
        let ring = self.rings.get(&self.ring).ok_or(Refusal::NotInitialised)?;
        let peer = self.peers.values_mut().find(|it| it.presence == Presence::Present(session));
        let peer = peer.ok_or(Refusal::NoSuchSession)?;
        let stamps = self.stamps.get_or_insert_default();
        let (known, reporter) = stamps.get(&peer.id).copied().unwrap_or_default();
        let highest = known.max(stamp);
        stamps.insert(peer.id, (highest, session));
        // Within a session, a lower stamp is a report that has arrived late.
        if stamp >= known || reporter == session {
            return Change::with(Outcome::Stamp(highest), Vec::new());
        }
        let ring = Ring { version: RingVersion(ring.version.0 + 1), ..ring.clone() };
        peer.went_back = Some(ring.version);
        let changed = Event::PeerChanged(peer.clone());
        Change::with(Outcome::Stamp(highest), vec![changed, self.replace_ring(ring)])
    }

    pub(super) fn mark_unswept(&mut self, id: VolumeId) -> Result<Change, Refusal> {
        let volume = self.volumes.get_mut(&id).or(self.trash.get_mut(&id));
        let volume = volume.ok_or(Refusal::NoSuchVolumeId { id })?;
        volume.mark_unclean();
        // Neither its writer nor a sweep that is running may call it clean. A volume with a feed never is.
        volume.compaction.changed_in = Some(volume.epoch);
        volume.inode_index.0 += u64::from(volume.feed.is_none());
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }
}
