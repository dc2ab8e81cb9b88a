//! Volumes that peers feed: restored ones, imported ones and standbys of mirrors.

use std::collections::{BTreeMap, BTreeSet};

use torus_blockstore::{BlockIndex, VolumeId};

use super::floor::{Floor, lift};
use super::snapshots::{add_snapshot, release_checkpoint};
use super::validation::{check_size, in_use};
use super::{Action, Change, State, requests};
use crate::model::{
    Event, FeatureLevel, Feed, HomePolicy, LogPosition, Refusal, SnapshotId, Volume, VolumeEdit,
};

/// Readers whose page is pushed out ask again.
const WANTED_MAX: usize = 128;

/// Refuses what a volume does not allow because of its feed. The client knows at least `level`.
pub(super) fn guard(volume: &Volume, action: Action, level: FeatureLevel) -> Result<(), Refusal> {
    let name = || volume.name.clone();
    match action {
        // Older clients can print this refusal.
        Action::Lock if level < FeatureLevel::BACKUPS && volume.needs_new_client() => {
            let owner = "a restore or a mirror, which needs a newer version of this program";
            Err(Refusal::InUse { name: name(), owner: owner.to_owned() })
        }
        Action::Lock | Action::Relock(_) | Action::UseContent => match volume.feed {
            None | Some(Feed::Filling { .. }) => Ok(()),
            Some(Feed::Preparing) => Err(Refusal::NotFilled { name: name() }),
            // A former writer learns from its epoch that it is shut out.
            _ if matches!(action, Action::Relock(epoch) if epoch != volume.epoch) => Ok(()),
            Some(Feed::Standby) => Err(Refusal::Standby { name: name() }),
            Some(Feed::Replaying(_)) => Err(Refusal::REPLAYING),
        },
        Action::DeleteSnapshot(id) => match volume.feed {
            Some(Feed::Filling { snapshot, .. }) if snapshot != id => Ok(()),
            Some(Feed::Preparing | Feed::Filling { .. }) => Err(Refusal::NotFilled { name: name() }),
            None | Some(Feed::Standby | Feed::Replaying(_)) => Ok(()),
        },
        Action::Bootstrap
        | Action::ChangeCluster
        | Action::Commit
        | Action::Annotate
        | Action::Maintain
        | Action::Delete
        | Action::Trash
        | Action::ReadSnapshot(_)
        // `new_clone` checks the feed.
        | Action::CloneSnapshot(_)
        | Action::RestoreSnapshot(_)
        | Action::ProtectSnapshot(_)
        | Action::UnprotectSnapshot(_) => Ok(()),
    }
}

impl State {
    pub(super) fn want_page(&mut self, volume: VolumeId, page: u64) -> Result<Change, Refusal> {
        let volume = self.volume_mut(volume)?;
        match &mut volume.feed {
            Some(Feed::Filling { wanted, .. }) if !wanted.contains(&page) => {
                wanted.push(page);
                wanted.drain(..wanted.len().saturating_sub(WANTED_MAX));
                Change::done(vec![Event::VolumeChanged(volume.clone())])
            }
            _ => Change::nothing(),
        }
    }

    pub(super) fn mark_complete(&mut self, volume: VolumeId) -> Result<Change, Refusal> {
        let volume = self.volume_mut(volume)?;
        match std::mem::take(&mut volume.is_incomplete) {
            true => Change::done(vec![Event::VolumeChanged(volume.clone())]),
            false => Change::nothing(),
        }
    }

    /// The home and the history period of a restored volume or a standby. Older members take only the defaults.
    fn inherited(&self, source: &Volume) -> (HomePolicy, u64) {
        let source = (self.level >= FeatureLevel::HOLDS).then_some(source);
        let home = source.map(Volume::home_policy).filter(|it| *it != HomePolicy::None);
        let history_ms = source.map(Volume::history_ms).filter(|it| *it > 0);
        (
            home.unwrap_or_else(|| self.defaults.home_policy()),
            history_ms.or(self.defaults.history_ms).unwrap_or(0),
        )
    }

    /// Makes all edits or none.
    pub(super) fn edit_volumes(
        &mut self,
        edits: Vec<(VolumeId, VolumeEdit)>,
    ) -> Result<Vec<Event>, Refusal> {
        let mut edited = BTreeMap::new();
        let mut last_id = self.last_volume_id;
        let mut names = BTreeMap::new();
        let mut rings = BTreeSet::new();
        for (id, edit) in edits {
            let volume = if let VolumeEdit::Create(new) = edit {
                let (home, history_ms) = self.inherited(&new);
                let Volume {
                    name,
                    size,
                    block_spec,
                    key,
                    limits,
                    labels,
                    feed,
                    is_compressed,
                    classes,
                    ..
                } = *new;
                self.check_new_name(&name)?;
                check_size(size)?;
                last_id += 1;
                if id.get() != last_id {
                    return Err(Refusal::Conflict);
                }
                if names.insert(name.clone(), id).is_some() {
                    return Err(Refusal::VolumeExists { name });
                }
                classes.check()?;
                let new = Volume::new(id, name, size, block_spec);
                let mut volume =
                    Volume { key, limits, labels, feed, is_compressed, classes, ..new };
                volume.epoch.0 = lift(0, self.floor);
                if !volume.classes.are_set() {
                    self.give_default_classes(&mut volume);
                }
                volume.set_home_policy(home);
                self.drop_unusable_home(&mut volume);
                volume.set_history(history_ms)?;
                self.place_new(&mut volume)?;
                self.shelter(&mut volume);
                volume
            } else {
                let mut volume = edited.remove(&id).map_or_else(|| self.volume(id).cloned(), Ok)?;
                rings.extend(volume.windows.iter().map(|window| window.ring));
                if matches!(edit, VolumeEdit::Demote(_)) {
                    volume.interrupt_history(self.next_revision().0);
                }
                change(&mut volume, edit, self.floor, self.level)?;
                volume
            };
            edited.insert(id, volume);
        }
        self.last_volume_id = last_id;
        self.names.extend(names);
        edited.iter().for_each(|(id, volume)| _ = self.volumes.insert(*id, volume.clone()));
        self.drop_unused_rings(&rings);
        let ids: Vec<VolumeId> = edited.keys().copied().collect();
        let has_classes = edited.values().any(|volume| volume.classes.are_set());
        let mut events: Vec<Event> = edited.into_values().map(Event::VolumeChanged).collect();
        events.extend(ids.into_iter().flat_map(|id| self.raise_fed(id)));
        events.extend(has_classes.then(|| self.renew_classes()).flatten());
        Ok(events)
    }
}

fn change(
    volume: &mut Volume,
    edit: VolumeEdit,
    floor: Option<Floor>,
    level: FeatureLevel,
) -> Result<(), Refusal> {
    let has_no_users = matches!(volume.feed, Some(Feed::Preparing | Feed::Standby));
    match edit {
        VolumeEdit::Fence(epoch) if volume.is_fed_only() && epoch == volume.epoch => {
            fence(volume, floor)
        }
        VolumeEdit::Reset(snapshot) if has_no_users => {
            let snapshot = snapshot.map(|id| volume.snapshot(id).cloned()).transpose()?;
            if let Some((parent, snapshot)) = volume.parent.as_mut().zip(snapshot.as_ref()) {
                parent.needed_by_head = snapshot.needs_parent;
            }
            volume.size = snapshot.as_ref().map_or(volume.size, |it| it.size);
            volume.head = snapshot.map(|it| it.head);
            volume.windows.clear();
            volume.begin_lineage();
            fence(volume, floor);
        }
        VolumeEdit::Complete { name, size, created_ms, key } if has_no_users => {
            volume.end_loading();
            add_snapshot(volume, name, size, created_ms, None, level)?;
            volume.size = size;
            volume.has_copied_pages = key.is_some();
            volume.key = key;
            if volume.feed == Some(Feed::Preparing) {
                volume.feed =
                    Some(Feed::Filling { snapshot: volume.last_snapshot_id, wanted: Vec::new() });
            } else if let Some(snapshot) = volume.snapshots.last_mut() {
                snapshot.is_protected = true;
            }
        }
        VolumeEdit::Demote(unchanged) => demote(volume, unchanged)?,
        // A mirror that is removed releases its primary too, which may be in the middle of a rewind.
        VolumeEdit::Release if volume.replay().is_some() => {}
        VolumeEdit::Release => {
            volume.end_loading();
            if let Some(Feed::Filling { snapshot, .. }) = volume.feed.take() {
                let kept = volume.snapshot(snapshot)?.clone();
                // A peer that has died may still count as a reader.
                if !kept.is_protected {
                    volume.snapshots.retain(|it| it.id != snapshot);
                    release_checkpoint(volume, &kept.head);
                }
            }
        }
        VolumeEdit::Abandon => {
            volume.is_incomplete |= matches!(volume.feed, Some(Feed::Filling { .. }));
            change(volume, VolumeEdit::Release, floor, level)?;
        }
        VolumeEdit::Claim(name, owner) => volume.claim(name, owner)?,
        VolumeEdit::SetMirror(mirror) => volume.set_mirror(mirror),
        _ => return Err(Refusal::Conflict),
    }
    Ok(())
}

/// The log goes on in a new generation, so a sweep finds what the former peer has left. The epoch ignores the
/// floor, as the peer works it out by itself.
pub(super) fn fence(volume: &mut Volume, floor: Option<Floor>) {
    volume.epoch.0 += 1;
    let inode = volume.assign_inodes(1, floor);
    volume.writer = None;
    volume.mark_unclean();
    if let Some(head) = &mut volume.head {
        head.position = LogPosition { inode, block: BlockIndex(0), offset: 0 };
    }
}

fn demote(volume: &mut Volume, unchanged: Option<SnapshotId>) -> Result<(), Refusal> {
    if volume.replay().is_some() {
        return Err(Refusal::REPLAYING);
    }
    if matches!(volume.feed, Some(Feed::Preparing | Feed::Filling { .. })) {
        return Err(Refusal::NotFilled { name: volume.name.clone() });
    }
    if let Some(snapshot) = unchanged {
        if let Some(lock) = &volume.lock {
            return Err(in_use(volume, lock));
        }
        let snapshot = volume.snapshot(snapshot)?;
        let is_same = volume.closed_head().is_some_and(|head| head.has_inode_of(&snapshot.head));
        if !is_same || snapshot.size != volume.size {
            return Err(Refusal::Conflict);
        }
    }
    // Its windows stay, so what it has flushed can still be recovered.
    volume.epoch.0 += 1;
    volume.lock = None;
    volume.feed = Some(Feed::Standby);
    requests::fail_all(volume);
    Ok(())
}
