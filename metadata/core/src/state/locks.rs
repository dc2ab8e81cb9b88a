//! Volume locks. A lock is the permission to write a volume, under an epoch.

use torus_blockstore::{Epoch, VolumeId};

use super::floor::lift;
use super::format::too_new;
use super::sessions::{lost_client, serves};
use super::validation::in_use;
use super::{Change, State, requests};
use crate::model::{
    Disconnect, Event, FeatureLevel, Lock, Outcome, Refusal, Session, SessionId, Volume, WriterId,
    WriterSite,
};

impl State {
    pub(super) fn lock_volume(
        &mut self,
        volume: VolumeId,
        session: SessionId,
        writer: Option<WriterId>,
        former: Option<Epoch>,
        // `None`: from before level 10.
        client: Option<FeatureLevel>,
    ) -> Result<Change, Refusal> {
        let holder = self.session(session)?;
        let Self { level, floor, .. } = *self;
        let volume = self.volume_mut(volume)?;
        let site = client.map(|_| WriterSite::default());
        let client = client.filter(|it| level.min(*it) >= FeatureLevel::HOLDS);
        if (site.is_none() && volume.needs_new_writer())
            || (client.is_none() && volume.excludes_older_writers())
        {
            return Err(too_new(volume));
        }
        if writer.is_some() && former != Some(volume.epoch) {
            let found = former.unwrap_or(Epoch(0));
            let current = volume.epoch;
            return Err(Refusal::StaleEpoch { found, current });
        }
        let is_restarted = writer.is_some() && volume.writer == writer;
        let other = volume.lock.as_ref().filter(|lock| lock.session != session);
        if let Some(lock) = other.filter(|_| !is_restarted) {
            return Err(in_use(volume, lock));
        }
        volume.epoch = Epoch(lift(volume.epoch.0, floor) + 1);
        if volume.writer.is_none() && writer.is_some() && level >= FeatureLevel::OWNERS {
            volume.continuous_since = Some(volume.epoch);
        }
        volume.writer = writer;
        volume.writer_site = site;
        volume.writer_level = client;
        give_lock(volume, &holder);
        requests::fail_all(volume);
        Change::with(Outcome::Epoch(volume.epoch), vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn relock_volume(
        &mut self,
        volume: VolumeId,
        session: SessionId,
        epoch: Epoch,
    ) -> Result<Change, Refusal> {
        let (holder, level) = (self.session(session)?, self.level);
        let volume = self.volume_of_epoch(volume, epoch)?;
        match &volume.lock {
            Some(lock) if lock.session == session => Change::nothing(),
            Some(lock) => Err(in_use(volume, lock)),
            // The volume was never locked, so there is no lock to take again.
            None if epoch == Epoch(0) => Err(Refusal::NotLocked { epoch }),
            None => {
                // A sweep that began without the lock must not call the volume clean after this writer has gone on.
                if level >= FeatureLevel::HOLDS && volume.head.is_some() && volume.feed.is_none() {
                    volume.inode_index.0 += 1;
                }
                give_lock(volume, &holder);
                Change::done(vec![Event::VolumeChanged(volume.clone())])
            }
        }
    }

    pub(super) fn unlock_volume(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        swept_snapshots: Option<u64>,
    ) -> Result<Change, Refusal> {
        let volume = self.volume_of_epoch(volume, epoch)?;
        match volume.lock.take() {
            Some(_) => {
                let is_swept = swept_snapshots == Some(volume.snapshots.len() as u64);
                volume.is_clean = is_swept && volume.compaction.changed_in != Some(epoch);
                volume.unswept.clear();
                requests::fail_all(volume);
                Change::done(vec![Event::VolumeChanged(volume.clone())])
            }
            // It was already released when the session ended.
            None => Change::nothing(),
        }
    }

    /// The windows stay, so the next opener recovers what was flushed, and fences the peers.
    pub(super) fn evict_writer(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
    ) -> Result<Change, Refusal> {
        let lost = self.volumes.get(&volume).and_then(|volume| {
            let mut sessions = volume.sessions().filter_map(|id| self.sessions.get(id));
            sessions.find_map(|session| lost_client(volume, session, Disconnect::Evicted))
        });
        let lost = lost.filter(|_| self.level >= FeatureLevel::FAULTS);
        let volume = self.volume_of_epoch(volume, epoch)?;
        // The epoch of these belongs to the peer that feeds them.
        if volume.is_fed_only() {
            return Err(Refusal::NoWriter { name: volume.name.clone() });
        }
        volume.epoch = Epoch(epoch.0 + 1);
        volume.lost_client = lost.or(volume.lost_client.take());
        volume.lock = None;
        volume.writer = None;
        volume.sharers.clear();
        requests::fail_all(volume);
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn want_lock(&mut self, volume: VolumeId) -> Result<Change, Refusal> {
        let volume = self.volume_mut(volume)?;
        match &mut volume.lock {
            Some(lock) if !lock.is_wanted => lock.is_wanted = true,
            _ => return Change::nothing(),
        }
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn share_volume(
        &mut self,
        volume: VolumeId,
        session: SessionId,
    ) -> Result<Change, Refusal> {
        let holder = self.session(session)?;
        let volume = self.volume_mut(volume)?;
        if volume.sharers.insert(session, holder.owner).is_some() {
            return Change::nothing();
        }
        volume.lost_client = None;
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    fn session(&self, session: SessionId) -> Result<Session, Refusal> {
        self.sessions.get(&session).cloned().ok_or(Refusal::NoSuchSession)
    }
}

fn give_lock(volume: &mut Volume, holder: &Session) {
    let (session, epoch, owner) = (holder.id, volume.epoch, holder.owner.clone());
    volume.lock = Some(Lock { session, epoch, owner, is_wanted: false, is_stalled: None });
    if serves(volume, holder) {
        volume.lost_client = None;
    }
}
