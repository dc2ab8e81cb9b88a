//! The history of all calls and their results.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use torus_blockstore::VolumeId;
use torus_tests::linear::{Input, LockState, Operation, Output, State, Verdict, check};

use crate::world::World;

/// The replication of the first ring.
pub(crate) const REPLICATION: u32 = 2;

/// The object of a call: a volume, or the ring.
pub(crate) type Object = Option<VolumeId>;

#[derive(Default)]
pub(crate) struct History(Mutex<BTreeMap<Object, Track>>);

/// The calls about one object. Their times are numbers of events.
struct Track {
    initial: State,
    calls: Vec<Operation>,
}

impl History {
    /// Adds a new volume with its INode counter.
    pub(crate) fn created(&self, volume: VolumeId, inode: u64) {
        let initial = State::Lock(LockState { epoch: 0, holder: None, value: inode });
        self.tracks().insert(Some(volume), Track { initial, calls: Vec::new() });
    }

    pub(crate) fn volumes(&self) -> Vec<VolumeId> {
        self.tracks().keys().filter_map(|object| *object).collect()
    }

    /// Records the start of a call; returns its index.
    pub(crate) fn begins(&self, object: Object, call: u64, input: Input) -> usize {
        let mut tracks = self.tracks();
        let initial = State::Ring { version: 1, weight: REPLICATION.into() };
        let track = tracks.entry(object).or_insert_with(|| Track { initial, calls: Vec::new() });
        track.calls.push(Operation { client: 0, call, input, answer: None });
        track.calls.len() - 1
    }

    pub(crate) fn ends(&self, object: Object, index: usize, end: u64, output: Output) {
        if let Some(track) = self.tracks().get_mut(&object) {
            track.calls[index].answer = Some((end, output));
        }
    }

    /// Checks that the histories are linearizable.
    pub(crate) fn check(&self, world: &World) {
        // A session may expire at any time after its last contact.
        let expiries: Vec<_> = world
            .last_contacts()
            .into_iter()
            .map(|(session, call)| {
                let input = Input::End { session: session.0 };
                Operation { client: session.0, call, input, answer: None }
            })
            .collect();
        for (object, track) in &*self.tracks() {
            let mut calls = track.calls.clone();
            if object.is_some() {
                calls.extend(expiries.iter().cloned());
            }
            world.trace.count("calls in histories", track.calls.len() as u64);
            let what = object.map_or_else(|| "the ring".to_owned(), |id| format!("volume {id}"));
            match check(&track.initial, &calls) {
                Verdict::Linearizable => world.trace.sometimes("a history was checked"),
                // It proves nothing, so the seed does not count as passed.
                Verdict::Undecided => {
                    world.trace.violation(format!("the history of {what} is too long to check"));
                }
                Verdict::Violation(stuck) => world
                    .trace
                    .violation(format!("the history of {what} is not linearizable: {stuck}")),
            }
        }
    }

    fn tracks(&self) -> MutexGuard<'_, BTreeMap<Object, Track>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
