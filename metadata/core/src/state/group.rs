//! The Raft group: its members according to the log, and the maximum number of voters.

use torus_blockstore::PeerId;

use super::{Change, State};
use crate::model::{Event, Group, GroupMember, NodeId, Refusal};

/// More voters would slow down every commit without making a group safer.
const VOTERS_LIMIT: u32 = 9;

impl State {
    pub(super) fn set_voters_max(&mut self, voters_max: u32) -> Result<Change, Refusal> {
        validate_voters_max(voters_max)?;
        if voters_max == self.group.voters_max {
            return Change::nothing();
        }
        self.group.voters_max = voters_max;
        Change::done(vec![Event::GroupChanged(self.group.clone())])
    }

    /// Makes a daemon the only member of a new group. Its log begins with this state, so no membership
    /// entry tells who the member is.
    pub(crate) fn found_group(&mut self, peer: PeerId, address: &str) -> NodeId {
        let node = self.next_node(peer);
        let address = address.to_owned();
        self.group.members = vec![GroupMember { node, address, votes: true }];
        node
    }

    /// Applies a membership entry of the log; returns the event if it changes something.
    pub(crate) fn set_members(&mut self, members: Vec<GroupMember>, joint: bool) -> Option<Event> {
        let nodes = members.iter().map(|member| member.node);
        self.last_node_id = nodes.chain([self.last_node_id]).max().unwrap_or_default();
        let group = Group { members, joint, ..self.group };
        if group == self.group {
            return None;
        }
        self.revision = self.next_revision();
        self.group = group.clone();
        Some(Event::GroupChanged(group))
    }
}

/// Checks the maximum number of voters.
pub fn validate_voters_max(voters_max: u32) -> Result<(), Refusal> {
    if voters_max.is_multiple_of(2) || voters_max > VOTERS_LIMIT {
        return Err(Refusal::VOTERS_MAX);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Answer, Command, Query};

    fn place(node: u64, votes: bool) -> GroupMember {
        GroupMember { node: NodeId(node), address: format!("a:{node}"), votes }
    }

    #[test]
    fn the_group_follows_the_membership_entries() {
        let mut state = State::default();
        assert!(state.set_members(vec![place(1, true)], false).is_some());
        assert_eq!(state.set_members(vec![place(1, true)], false), None);
        let before = state.revision();
        let members = vec![place(1, true), place(2, false)];
        assert!(state.set_members(members.clone(), true).is_some());
        assert_eq!(state.revision().0, before.0 + 1);
        let Answer::Group { group, .. } = state.answer(&Query::Group) else { panic!() };
        assert_eq!(group, Group { voters_max: 5, members, joint: true });
    }

    #[test]
    fn a_new_group_lists_its_founder() {
        let mut state = State::default();
        state.set_members(vec![place(1, true), place(2, true)], false);
        state.begin_generation(0);
        let node = state.found_group(crate::fixtures::peer_id(1), "a:3");
        assert_eq!((node, &state.group.members), (NodeId(3), &vec![place(3, true)]));
    }

    #[test]
    fn the_number_of_voters_must_be_odd() {
        let mut state = State::default();
        for bad in [0, 2, 10, 11] {
            let refused = state.apply(Command::SetVotersMax(bad)).0;
            assert_eq!(refused, Err(Refusal::VOTERS_MAX));
        }
        let (_, events) = state.apply(Command::SetVotersMax(3));
        assert_eq!(events.len(), 1);
        let (_, events) = state.apply(Command::SetVotersMax(3));
        assert_eq!(events, []);
        assert_eq!(state.revision().0, 1);
    }
}
