//! Random commands, with invariants that are checked after each of them.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use torus_blockstore::{BlockIndex, Epoch, INodeIndex, VolumeId};

use crate::fixtures;
use crate::machine::Machine;
use crate::machine::image::Image;
use crate::model::{
    Command, Event, Head, LogPosition, Revision, RingVersion, Session, SessionId, SnapshotId, Task,
    Volume, Window, WriterRequestId,
};
use crate::state::State;

/// The random numbers for one command.
type Draw = (u8, u8, u8, u8);

/// Creates a command for objects in the state. Most of these commands are valid.
#[expect(clippy::too_many_lines, reason = "a table of the commands")]
fn command(state: &State, (kind, a, b, c): Draw) -> Command {
    let nth = |count: usize, draw: u8| usize::from(draw) % count.max(1);
    let drawn = state.volumes.values().nth(nth(state.volumes.len(), a));
    let volume = drawn.map_or(VolumeId::new(1).unwrap(), |volume| volume.id);
    // Sometimes an epoch that the volume does not have.
    let epoch = Epoch(drawn.map_or(1, |v| v.epoch.0) + u64::from(c == 0));
    let name = |draw: u8| format!("n{}", draw % 5);
    let session = state.sessions.keys().nth(nth(state.sessions.len(), b)).copied();
    let session = session.unwrap_or(SessionId(1));
    let snapshots = drawn.map(|v| &*v.snapshots).unwrap_or_default();
    let snapshot = snapshots.get(nth(snapshots.len(), b)).map_or(SnapshotId(1), |s| s.id);
    let requests = drawn.map(|v| &*v.requests).unwrap_or_default();
    let asked = requests.get(nth(requests.len(), c)).map(|request| request.id);
    let inode = INodeIndex(drawn.map_or(0, |v| v.inode_index.0.saturating_sub(u64::from(b % 4))));
    let log = drawn.and_then(|v| v.head.as_ref()).map(|head| head.position);
    let log = LogPosition {
        inode: inode.max(log.map_or(INodeIndex(1), |log| log.inode)),
        block: BlockIndex(log.map_or(0, |log| log.block.0) + u64::from(c % 3)),
        offset: 0,
    };
    let size = 4096 * (1 + u64::from(b % 4));
    match kind % 30 {
        26 => {
            let kept = c.is_multiple_of(2).then_some(snapshot).into_iter().collect();
            Command::RetireVolume { volume, kept, now_ms: 7 }
        }
        27 => Command::RetireSnapshot { volume, snapshot },
        28 => state
            .trash
            .keys()
            .next()
            .map_or(Command::WantLock(volume), |id| Command::PurgeVolume(*id)),
        29 => Command::EvictWriter { volume, epoch },
        0 => Command::CreateVolume { name: name(b), size, spec: None, key: None },
        1 => Command::DeleteVolume { volume, force: c.is_multiple_of(2) },
        2 => Command::RenameVolume { name: name(b), to: name(c) },
        3 | 4 => Command::CloneVolume { volume, snapshot, name: name(c) },
        5 => Command::ResizeVolume {
            volume,
            epoch: c.is_multiple_of(2).then_some(epoch),
            size,
            request: asked,
        },
        6 | 7 => Command::DeleteSnapshot { volume, snapshot, force: c.is_multiple_of(2) },
        8 => Command::PinSnapshot { volume, snapshot, session },
        9 | 10 => {
            let second = state.volumes.values().nth(nth(state.volumes.len(), b));
            let group = [Some(volume), second.map(|v| v.id).filter(|_| c % 2 == 1)];
            let task = match c % 4 {
                0 => Task::Flatten,
                2 => Task::Resize { size, discard: b.is_multiple_of(2) },
                _ => Task::Snapshot { name: name(b), created_ms: 7 },
            };
            Command::AskWriters { volumes: group.into_iter().flatten().collect(), task }
        }
        11 => Command::WithdrawRequest { request: asked.unwrap_or(WriterRequestId(1)) },
        12 => Command::OpenSession { owner: name(b / 3), ttl_ms: 1000 },
        13 if c.is_multiple_of(3) => Command::CloseSession(session),
        13..=15 => Command::LockVolume { volume, session, writer: None, former: None },
        16 if c.is_multiple_of(3) => {
            let swept_snapshots = (c > 9).then_some(u64::from(b % 3));
            Command::UnlockVolume { volume, epoch, swept_snapshots }
        }
        16 | 17 => Command::ReserveINodes { volume, epoch, count: 1 + u64::from(b % 3) },
        18..=20 => {
            let own = Head {
                volume,
                inode,
                blocks: 1,
                epoch,
                position: log,
                used_bytes: 0,
                adopted: None,
                clock: None,
            };
            let same = drawn.and_then(|v| v.head.clone()).filter(|_| b.is_multiple_of(4));
            let head = same.map_or(own, |same| Head { epoch, position: log, ..same });
            Command::CommitHead { volume, head }
        }
        21 => {
            let count = 1 + u64::from(b);
            let ring = RingVersion(1);
            let (inode, first, excluded) = (log.inode, log.block, [].into());
            let window =
                Window { layout: None, epoch, inode, ring, excluded, first, count, after: None };
            Command::CommitWindow { volume, window }
        }
        22 => {
            let request = asked.filter(|_| c.is_multiple_of(2));
            let (name, created_ms) = (name(b), 7);
            Command::CommitSnapshot { volume, epoch, name, size, created_ms, request }
        }
        23 => Command::RestoreSnapshot { volume, epoch, snapshot },
        24 => {
            let request = asked.filter(|_| c.is_multiple_of(2));
            Command::CommitFlattened { volume, epoch, request }
        }
        _ => {
            let request = asked.unwrap_or(WriterRequestId(1));
            Command::RejectRequest { volume, epoch, request, error: name(b) }
        }
    }
}

fn check_names(state: &State) {
    let names = state.volumes.values().map(|volume| (volume.name.clone(), volume.id)).collect();
    assert_eq!(state.names, names);
    for volume in state.volumes.values() {
        let names: BTreeSet<_> = volume.snapshots.iter().map(|snapshot| &snapshot.name).collect();
        assert_eq!(names.len(), volume.snapshots.len(), "{volume:?}");
        let ids: Vec<_> = volume.snapshots.iter().map(|snapshot| snapshot.id).collect();
        assert!(ids.is_sorted_by(|a, b| a < b), "{volume:?}");
        assert!(ids.last().is_none_or(|last| *last <= volume.last_snapshot_id), "{volume:?}");
    }
}

fn check_parents(state: &State) {
    for volume in state.volumes.values() {
        let Some(parent) = volume.parent else {
            assert!(volume.snapshots.iter().all(|snapshot| !snapshot.needs_parent), "{volume:?}");
            assert!(checkpoints(volume).all(|head| head.volume == volume.id), "{volume:?}");
            continue;
        };
        let needed = volume.snapshots.iter().any(|snapshot| snapshot.needs_parent);
        assert!(parent.needed_by_head || needed, "{volume:?}");
        let pinned = state.volumes[&parent.volume].snapshot(parent.snapshot).unwrap();
        // Checkpoints of another volume can only be the one that it was cloned from.
        for head in checkpoints(volume).filter(|head| head.volume != volume.id) {
            assert!(head.has_inode_of(&pinned.head), "{volume:?}");
        }
    }
}

/// Nothing stays retired without a reason.
fn check_retired_are_needed(state: &State) {
    let clones = || state.volumes.values().chain(state.trash.values()).filter_map(|it| it.parent);
    for volume in state.volumes.values() {
        for snapshot in volume.snapshots.iter().filter(|it| it.is_retired && it.readers.is_empty())
        {
            assert!(
                clones().any(|it| (it.volume, it.snapshot) == (volume.id, snapshot.id)),
                "{volume:?}"
            );
        }
        assert!(
            volume.retired.is_none() || volume.lock.is_some() || !volume.snapshots.is_empty(),
            "{volume:?}"
        );
    }
}

fn check_sessions_and_asks(state: &State) {
    for volume in state.volumes.values() {
        if let Some(lock) = &volume.lock {
            assert!(state.sessions.contains_key(&lock.session), "{volume:?}");
            assert_eq!(lock.epoch, volume.epoch);
        }
        assert!(volume.requests.is_empty() || volume.lock.is_some(), "{volume:?}");
        assert!(volume.requests.len() <= 16 && volume.answers.len() <= 16, "{volume:?}");
        for snapshot in &volume.snapshots {
            assert!(snapshot.readers.iter().all(|it| state.sessions.contains_key(it)));
        }
    }
}

/// A checkpoint is replaced by the next one, by a restore, or by the deletion of its snapshot. The
/// last two leave blocks that a sweep must find.
fn check_lost_checkpoints_are_swept(before: &State, command: &Command, after: &State) {
    let (Command::RestoreSnapshot { volume, .. } | Command::DeleteSnapshot { volume, .. }) =
        command
    else {
        return;
    };
    let (Some(before), Some(after)) = (before.volumes.get(volume), after.volumes.get(volume))
    else {
        return;
    };
    for head in checkpoints(before).filter(|head| head.volume == *volume) {
        let is_kept = checkpoints(after).any(|kept| kept.has_inode_of(head));
        assert!(is_kept || !after.is_clean, "{head:?} of {after:?}");
    }
}

fn check_counters_only_grow(before: &State, after: &State) {
    assert!(before.last_volume_id <= after.last_volume_id);
    for volume @ Volume { id, .. } in after.volumes.values() {
        let Some(old) = before.volumes.get(id) else { continue };
        let log = |volume: &Volume| volume.head.as_ref().map(|head| head.position);
        assert!(log(old) <= log(volume), "{old:?} {volume:?}");
        assert!(old.epoch <= volume.epoch && old.inode_index <= volume.inode_index);
        assert!(old.last_snapshot_id <= volume.last_snapshot_id);
    }
}

fn checkpoints(volume: &Volume) -> impl Iterator<Item = &Head> {
    volume.head.iter().chain(volume.snapshots.iter().map(|snapshot| &snapshot.head))
}

/// The state according to the events.
#[derive(Default)]
struct Watcher {
    volumes: BTreeMap<VolumeId, Volume>,
    sessions: BTreeMap<SessionId, Session>,
}

impl Watcher {
    fn see(&mut self, event: Event) {
        match event {
            Event::VolumeChanged(volume) => drop(self.volumes.insert(volume.id, volume)),
            Event::VolumeDeleted(volume) => drop(self.volumes.remove(&volume)),
            Event::SessionOpened(session) => drop(self.sessions.insert(session.id, session)),
            Event::SessionEnded(session) => drop(self.sessions.remove(&session)),
            other => panic!("{other:?}"),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn random_commands_keep_the_invariants(draws in proptest::collection::vec(any::<Draw>(), 300)) {
        let mut machine = Machine::default();
        machine.change(fixtures::init()).unwrap();
        machine.state.level = crate::model::FeatureLevel::OWN;
        let mut watcher = Watcher::default();
        for draw in draws {
            let before = machine.state.clone();
            let command = command(&before, draw);
            let (response, events) = machine.state.apply(command.clone());
            let after = &machine.state;
            let changed = response.is_ok_and(|applied| applied.revision > before.revision());
            prop_assert_eq!(&before != after, changed, "{:?}", command);
            let next = Revision(before.revision().0 + u64::from(changed));
            prop_assert_eq!(after.revision(), next);
            events.into_iter().for_each(|event| watcher.see(event));
            let all = after.volumes.values().map(|it| (it.id, it.clone())).chain(after.trash.clone()).collect();
            prop_assert_eq!(&watcher.volumes, &all);
            check_retired_are_needed(after);
            prop_assert_eq!(&watcher.sessions, &after.sessions);
            check_names(after);
            check_parents(after);
            check_sessions_and_asks(after);
            check_lost_checkpoints_are_swept(&before, &command, after);
            check_counters_only_grow(&before, after);
        }
        let image: Image = minicbor::decode(&crate::codec::encode(&Image::of(&machine))).unwrap();
        prop_assert_eq!(image.restore().unwrap().state, machine.state);
    }
}
