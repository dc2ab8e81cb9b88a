//! Connects the state machine to the Raft node. Converts between bytes and domain types.

use std::io::{self, Read};
use std::sync::Arc;

use torus_base::chain;
use torus_raft::{SnapshotWriter, StateMachine, Unsupported};

use crate::machine::Proposal;
use crate::machine::image::Image;
use crate::model::{FeatureLevel, GroupMember};
use crate::replica::Replica;

/// Applies the log to the replica, from which the rest of the member reads.
pub(super) struct Applier {
    pub(super) replica: Arc<Replica>,
    /// The feature level of this member.
    pub(super) level: FeatureLevel,
}

impl StateMachine for Applier {
    fn apply(&mut self, index: u64, command: &[u8]) -> torus_raft::Response {
        match minicbor::decode::<Proposal>(command) {
            Ok(proposal) if proposal.level() <= self.level => {
                Box::new(self.replica.update(|machine| machine.apply(index, proposal)))
            }
            Ok(proposal) => Box::new(Unsupported(format!(
                "log entry {index} needs feature level {}; this version of Torus supports {}",
                proposal.level(),
                self.level
            ))),
            Err(err) => Box::new(Unsupported(format!(
                "log entry {index} is of a later version of Torus ({err})"
            ))),
        }
    }

    fn set_members(&mut self, members: &[torus_raft::Member], joint: bool) {
        let members = members.iter().cloned().map(GroupMember::from).collect();
        self.replica.update(|machine| machine.set_members(members, joint));
    }

    fn snapshot(&self) -> SnapshotWriter {
        let image = Image::of(&self.replica.read());
        Box::new(move |to| image.write(to))
    }

    fn version(&self) -> String {
        format!("{} at level {}", env!("CARGO_PKG_VERSION"), self.level)
    }

    fn restore(&mut self, reader: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        // The checksum of the snapshot is right, so what cannot be decoded is no damage.
        let restored = Image::read(&bytes).map_err(|error| {
            let why = chain(&error);
            io::Error::other(Unsupported(format!("a later version of Torus wrote it: {why}")))
        })?;
        self.replica.update(|machine| *machine = restored);
        Ok(())
    }
}
