//! Flattens a clone: copies the data that it shares with its parent.
//!
//! Garbage collection copies the pages in the parent's blocks. The next checkpoint rewrites the
//! parts of the map that are stored in the parent's INodes. When the head has no reference to the
//! parent, the metadata is told that the parent is no longer needed.

use torus_metadata_core::{Command, Refusal};

use super::{Event, Writer};
use crate::Error;
use crate::checkpoint::MAX_REWRITE;
use crate::request::Requester;

impl Writer {
    /// Copies the data that is still in the parent's blocks.
    pub(super) fn flatten(&mut self, requester: Requester<()>) {
        self.tasks.flattening.push(requester);
        self.collector.map_changed();
        self.adopting.is_due = true;
    }

    /// Commits that the parent is no longer needed, when the head's checkpoint has no reference to
    /// it.
    pub(super) fn continue_flatten(&mut self) {
        let totals = self.map.table.totals();
        let is_due = !self.tasks.flattening.is_empty() && totals.foreign_pages == 0;
        if !is_due || self.checkpoints.is_running() || self.checkpoints.is_map_ahead {
            return;
        }
        let volume = self.cluster.identity.volume;
        let foreign = self.map.index().foreign_inodes(volume);
        let is_own = self.checkpoints.head.volume == volume;
        if totals.foreign_blocks == 0 && foreign.is_empty() && is_own {
            self.commit_flattened();
        } else if self.map.rewrite_inodes(&foreign, MAX_REWRITE.max(self.paging.limit as u64)) {
            // A clone of an empty volume has nothing to rewrite, but still needs a checkpoint of
            // its own.
            (self.checkpoints.is_map_ahead, self.checkpoints.is_due) = (true, true);
        }
    }

    fn commit_flattened(&mut self) {
        let waiting = std::mem::take(&mut self.tasks.flattening);
        let (cluster, identity) = (self.cluster.clone(), self.cluster.identity);
        let requests = waiting.iter().filter_map(Requester::in_metadata).map(Some);
        // The last command has no request, as the others may have been withdrawn.
        let requests: Vec<_> = requests.chain([None]).collect();
        let committed = async move {
            for request in requests {
                let (volume, epoch) = (identity.volume, identity.epoch);
                match cluster.execute(Command::CommitFlattened { volume, epoch, request }).await {
                    Ok(_) | Err(Error::Refused(Refusal::NoSuchRequest)) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        };
        self.start(committed, |result| Event::Flattened(waiting, result));
    }
}
