//! Commands of a volume's writer: INode indexes, windows and heads, each with its epoch.

use std::collections::BTreeSet;

use torus_blockstore::{Epoch, INodeIndex, VolumeId};

use super::{Change, State};
use crate::model::{Event, Head, LogPosition, Outcome, Refusal, Ring, Volume, Window};
use crate::planted::{InjectedBug, is_planted};

/// Maximum number of blocks in a window.
const WINDOW_BLOCKS_MAX: u64 = 1 << 16;
/// Maximum number of open windows of a volume.
const WINDOWS_MAX: usize = 4096;
/// Maximum number of peers that a window excludes. Together with the limit above, this keeps a
/// volume's record far below the limit of a snapshot record.
const EXCLUDED_MAX: usize = 512;
/// Maximum number of INode indexes in one reservation.
const RESERVATION_MAX: u64 = 1 << 16;

impl State {
    pub(super) fn reserve_inodes(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        count: u64,
    ) -> Result<Change, Refusal> {
        if !(1..=RESERVATION_MAX).contains(&count) {
            return Err(Refusal::INODE_COUNT);
        }
        let mut volume = self.volume_of_epoch(volume, epoch)?.clone();
        self.shelter(&mut volume);
        let first = volume.assign_inodes(count, self.floor);
        self.volumes.insert(volume.id, volume.clone());
        Change::with(Outcome::INode(first), vec![Event::VolumeChanged(volume)])
    }

    pub(super) fn commit_window(
        &mut self,
        volume: VolumeId,
        mut window: Window,
    ) -> Result<Change, Refusal> {
        // A view can have a new ring a moment before the layout that came with it. The writer would never notice that.
        // Older writers know no split. The peers move their blocks later.
        let is_outdated = |ring: &Ring| {
            ring.version == self.ring
                && self.volumes.get(&volume).is_some_and(|it| {
                    ring.with_split(it.window_layout(&window, ring)) != it.layout(ring)
                })
        };
        let ring_is_kept = self.rings.get(&window.ring).is_some_and(|ring| !is_outdated(ring));
        let volume = self.volume_locked_by(volume, window.epoch)?;
        if !ring_is_kept {
            return Err(Refusal::NoSuchRing(window.ring));
        }
        let end = window.first.0.checked_add(window.count);
        if !(1..=WINDOW_BLOCKS_MAX).contains(&window.count) || end.is_none() {
            return Err(Refusal::WINDOW_COUNT);
        }
        check_reserved(volume, window.inode)?;
        if !follows(volume, &window) {
            return Err(Refusal::WindowOrder);
        }
        if window.excluded.len() > EXCLUDED_MAX {
            return Err(Refusal::WINDOW_LIMIT);
        }
        if volume.windows.len() >= WINDOWS_MAX {
            return Err(Refusal::WINDOW_LIMIT);
        }
        if is_planted(InjectedBug::WindowWithoutHome) {
            window.layout.iter_mut().for_each(|layout| layout.home = None);
        }
        volume.windows.push(window);
        volume.mark_unclean();
        Change::done(vec![Event::VolumeChanged(volume.clone())])
    }

    pub(super) fn commit_head(&mut self, volume: VolumeId, head: Head) -> Result<Change, Refusal> {
        let volume = self.volume_of_epoch(volume, head.epoch)?;
        if head.blocks == 0 {
            return Err(Refusal::HEAD_EMPTY);
        }
        check_reserved(volume, head.position.inode)?;
        if volume.head.as_ref().is_some_and(|old| head.position < old.position) {
            return Err(Refusal::HeadOrder);
        }
        check_head_order(volume, &head)?;
        let position = head.position;
        volume.head = Some(head);
        if volume.drop_adopted() {
            volume.mark_unclean();
        }
        let dropped: BTreeSet<_> = volume
            .windows
            .extract_if(.., |window| lies_before(window, position))
            .map(|window| window.ring)
            .collect();
        let changed = Event::VolumeChanged(volume.clone());
        self.drop_unused_rings(&dropped);
        Change::done(vec![changed])
    }
}

fn check_reserved(volume: &Volume, inode: INodeIndex) -> Result<(), Refusal> {
    let reserved = INodeIndex(1)..=volume.inode_index;
    if reserved.contains(&inode) { Ok(()) } else { Err(Refusal::INODE_RESERVED) }
}

/// Checks that `head` can follow the current one. It must be the same checkpoint with a later log
/// position, or one of the volume's own that is newer. After a restore, the current checkpoint is
/// old, but the log position is newer than all checkpoints before the restore.
fn check_head_order(volume: &Volume, head: &Head) -> Result<(), Refusal> {
    let old = volume.head.as_ref();
    if let Some(old) = old.filter(|old| old.has_inode_of(head)) {
        return if old.blocks == head.blocks { Ok(()) } else { Err(Refusal::HeadOrder) };
    }
    if head.volume != volume.id {
        return Err(Refusal::HEAD_FOREIGN);
    }
    check_reserved(volume, head.inode)?;
    let is_newer = |old: &Head| {
        old.position.inode < head.inode && (old.volume != volume.id || old.inode < head.inode)
    };
    if old.is_none_or(is_newer) { Ok(()) } else { Err(Refusal::HeadOrder) }
}

/// Whether `window` continues where the log ends: in a new generation, directly after the last
/// window, or after the place where the log was cut off.
fn follows(volume: &Volume, window: &Window) -> bool {
    let head = volume.head.as_ref().map(|head| head.position);
    let start = LogPosition { inode: window.inode, block: window.first, offset: 0 };
    if let Some(cut) = window.after
        && (head.is_some_and(|head| cut < head) || start < cut)
    {
        return false;
    }
    match volume.windows.last() {
        Some(last) if window.inode == last.inode => {
            // Never backwards: a window that a later one has skipped is void.
            let end = last.first.0 + last.count;
            window.first.0 == end || (window.after.is_some() && window.first.0 > end)
        }
        Some(last) => window.inode > last.inode,
        None => head.is_none_or(|head| (start.inode, start.block) >= (head.inode, head.block)),
    }
}

/// Whether all blocks of `window` are before `position` in the log.
fn lies_before(window: &Window, position: LogPosition) -> bool {
    window.inode < position.inode
        || (window.inode == position.inode && window.first.0 + window.count <= position.block.0)
}
