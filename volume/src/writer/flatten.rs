//! Flattens a clone: copies the data that it shares with its parent.
//!
//! Garbage collection copies the pages in the parent's blocks. The next checkpoint rewrites the
//! parts of the map that are stored in the parent's INodes. When the head has no reference to the
//! parent, the metadata is told that the parent is no longer needed.

use torus_metadata_core::{Command, Head, Refusal};

use super::context::Context;
use super::event::Event;
use crate::Error;
use crate::checkpoint::MAX_REWRITE;
use crate::request::Requester;

#[derive(Default)]
pub(super) struct Flattening {
    waiting: Vec<Requester<()>>,
}

impl Flattening {
    pub(super) fn request(&mut self, requester: Requester<()>) {
        self.waiting.push(requester);
    }

    pub(super) fn is_running(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn stop(&mut self) {
        self.waiting.clear();
    }

    /// Takes the steps that follow the copies. Returns whether the map was rewritten, and needs a checkpoint.
    #[must_use]
    pub(super) fn finish(&mut self, cx: &mut Context, head: &Head) -> bool {
        let totals = cx.map.table.totals();
        if totals.foreign_pages > 0 {
            return false;
        }
        let foreign = cx.map.index().foreign_inodes(cx.volume());
        // A clone of an empty volume has nothing to rewrite, but still needs a checkpoint of its own.
        if totals.foreign_blocks > 0 || !foreign.is_empty() || head.volume != cx.volume() {
            return cx.map.rewrite_inodes(&foreign, MAX_REWRITE.max(cx.options.map_bytes as u64));
        }
        self.commit(cx);
        false
    }

    fn commit(&mut self, cx: &Context) {
        let waiting = std::mem::take(&mut self.waiting);
        let requests = waiting.iter().filter_map(Requester::in_metadata).map(Some);
        let command =
            |request| Command::CommitFlattened { volume: cx.volume(), epoch: cx.epoch(), request };
        // The last command has no request, as the others may have been withdrawn.
        let commands: Vec<_> = requests.chain([None]).map(command).collect();
        let cluster = cx.cluster.clone();
        let committed = async move {
            for command in commands {
                match cluster.execute(command).await {
                    Ok(_) | Err(Error::Refused(Refusal::NoSuchRequest)) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        };
        cx.operations.start(committed, |result| Event::Flattened(waiting, result));
    }
}
