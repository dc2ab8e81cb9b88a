//! Connects the state machine to the Raft node. Converts between bytes and domain types.

use std::io::{self, Read};
use std::sync::Arc;

use torus_raft::{Role, SnapshotWriter, StateMachine};

use crate::machine::Proposal;
use crate::machine::image::Image;
use crate::model::{FeatureLevel, GroupMember, NodeId};
use crate::server::replica::Replica;

/// Applies the log to the replica, from which the rest of the member reads.
pub(super) struct Applier {
    pub(super) replica: Arc<Replica>,
    /// The feature level of this member.
    pub(super) level: FeatureLevel,
}

impl StateMachine for Applier {
    #[expect(clippy::panic, reason = "a member that skips an entry would differ from the others")]
    fn apply(&mut self, index: u64, command: &[u8]) -> torus_raft::Response {
        match minicbor::decode::<Proposal>(command) {
            Ok(proposal) if proposal.level() <= self.level => {
                Box::new(self.replica.update(|machine| machine.apply(index, proposal)))
            }
            Ok(proposal) => panic!(
                "log entry {index} needs feature level {}; install a later version of Torus",
                proposal.level()
            ),
            Err(err) => panic!("log entry {index}: {err}; a later version of Torus wrote it"),
        }
    }

    fn set_members(&mut self, members: &[torus_raft::Member], joint: bool) {
        let members = members.iter().cloned().map(Into::into).collect();
        self.replica.update(|machine| machine.set_members(members, joint));
    }

    fn snapshot(&self) -> SnapshotWriter {
        let image = Image::of(&self.replica.read());
        Box::new(move |to| image.write(to))
    }

    fn restore(&mut self, reader: &mut dyn Read) -> io::Result<()> {
        let restored = Image::read(reader)?;
        self.replica.update(|machine| *machine = restored);
        Ok(())
    }
}

impl From<torus_raft::Member> for GroupMember {
    fn from(member: torus_raft::Member) -> Self {
        let torus_raft::Member { node, address, role, .. } = member;
        Self { node: NodeId(node), address, votes: role == Role::Voter }
    }
}
