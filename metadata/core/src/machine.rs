//! The replicated state machine of a member: the state, the last responses to clients for detecting
//! duplicates, and the leader token of the leader that may expire sessions.
//!
//! Pure, as the state is. The history of events, which watches read, is not replicated.

pub mod backup;
mod dedupe;
mod history;
pub mod image;

use minicbor::{Decode, Encode};

use self::dedupe::ResponseCache;
use self::history::History;
use crate::model::{
    Applied, AuditEntry, Command, FeatureLevel, GroupMember, Outcome, RequestId, Response,
    SessionId,
};
use crate::planted::{InjectedBug, is_planted};
use crate::state::{Floor, State};

/// A leader's permission to expire sessions: a random number. A new leader commits its own leader token
/// before it answers keep-alives, which invalidates expiries that earlier leaders have proposed.
/// (The term would not do, because a term may have several leaders, one after the other.)
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(transparent)]
pub struct LeaderToken(pub u64);

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[expect(clippy::large_enum_variant, reason = "the largest is by far the most frequent")]
pub enum Proposal {
    #[n(0)]
    Command {
        #[n(0)]
        request: RequestId,
        #[n(1)]
        command: Command,
        /// Stored if the command succeeds.
        #[n(2)]
        audit: Option<AuditEntry>,
    },
    /// A new leader starts to track sessions. Its clock, in milliseconds since 1970, sets the floor of the counters.
    #[n(1)]
    BeginLeadership(#[n(0)] LeaderToken, #[n(1)] Option<u64>),
    /// Expires sessions, if `token` is still the newest.
    #[n(2)]
    Expire {
        #[n(0)]
        token: LeaderToken,
        #[n(1)]
        sessions: Vec<SessionId>,
    },
    /// All members support the commands of this level. The clock sets the floor, if the leader could not when it was elected.
    #[n(3)]
    RaiseLevel(#[n(0)] FeatureLevel, #[n(1)] Option<u64>),
}

impl Proposal {
    /// The level that a member needs for this log entry.
    pub fn level(&self) -> FeatureLevel {
        match self {
            Self::Command { audit: Some(_), command, .. } => command.level().max(FeatureLevel(3)),
            Self::Command { command, .. } => command.level(),
            Self::RaiseLevel(level, _) => *level,
            Self::BeginLeadership(_, Some(_)) => FeatureLevel::FLOOR,
            Self::BeginLeadership(_, None) | Self::Expire { .. } => FeatureLevel(1),
        }
    }

    /// Refuses an entry that some member of a group at level `present` may not know.
    pub fn check_level(&self, present: FeatureLevel) -> Result<(), crate::Refusal> {
        match self {
            // The leader has asked all members.
            Self::RaiseLevel(..) => Ok(()),
            _ => present.require(self.level()),
        }
    }
}

/// The replicated state machine of one member.
#[derive(Debug, Default)]
pub struct Machine {
    pub state: State,
    pub(crate) responses: ResponseCache,
    pub token: LeaderToken,
    pub history: History,
}

impl Machine {
    /// Restores a machine from a snapshot. Its history starts empty.
    pub(crate) fn restored(state: State, responses: ResponseCache, token: LeaderToken) -> Self {
        let history = History::starting_at(state.revision());
        Self { state, responses, token, history }
    }

    /// Prepares the machine for a new group at `now_ms`, in milliseconds since 1970.
    pub fn into_next_generation(mut self, now_ms: u64) -> Self {
        self.state.begin_generation(now_ms);
        Self::restored(self.state, self.responses, self.token)
    }

    /// Makes a daemon the only member of the next generation, and records that with the `origin` of the metadata.
    pub fn into_new_group(
        mut self,
        now_ms: u64,
        (peer, address): (torus_blockstore::PeerId, &str),
        origin: &str,
    ) -> (Self, crate::model::NodeId) {
        let message = format!(
            "the cluster continues as generation {} with the metadata of {origin}; later changes are lost; the \
             blocks of later volumes are kept until you run 'torusctl metadata forget-lost'",
            self.state.generation() + 1
        );
        let kind = "metadata-recovered".to_owned();
        let subject = address.to_owned();
        let incident = crate::model::Incident { at_ms: now_ms, kind, subject, message };
        let record = Command::RecordIncident(incident);
        if record.level() <= self.state.level() {
            assert!(self.change(record).is_ok(), "an incident is never refused");
        }
        let mut machine = self.into_next_generation(now_ms);
        let node = machine.state.found_group(peer, address);
        (machine, node)
    }

    /// Applies the log entry at `index`.
    pub fn apply(&mut self, index: u64, proposal: Proposal) -> Response {
        match proposal {
            Proposal::Command { request, command, audit } => {
                if let Some(response) = self.responses.lookup(index, request)
                    && !is_planted(InjectedBug::AppliedTwice)
                {
                    return response;
                }
                let response = self.change(command);
                if let Some(entry) = audit.filter(|_| response.is_ok()) {
                    self.state.add_audit_entry(entry);
                }
                self.responses.insert(index, request, &response);
                response
            }
            Proposal::BeginLeadership(token, now_ms) => {
                self.token = token;
                self.state.floor = now_ms.map(Floor::at);
                self.done()
            }
            Proposal::Expire { token, sessions } if token == self.token => {
                self.change(Command::ExpireSessions(sessions))
            }
            Proposal::Expire { .. } => self.done(),
            Proposal::RaiseLevel(level, now_ms) => {
                self.state.raise_level(level);
                // A new cluster has assigned nothing that a restore could have undone.
                if self.state.floor.is_none() && self.state.last_volume_id > 0 {
                    self.state.floor = now_ms.map(Floor::at);
                }
                self.done()
            }
        }
    }

    /// Whether this request, or a later one of its client, was applied.
    pub fn has_answered(&self, request: RequestId) -> bool {
        self.responses.has(request)
    }

    /// Applies a command without checking for duplicates.
    pub fn change(&mut self, command: Command) -> Response {
        let before = self.state.revision();
        let (response, events) = self.state.apply(command);
        if self.state.revision() > before {
            self.history.push(self.state.revision(), events);
        }
        response
    }

    /// Applies a membership entry of the log.
    pub fn set_members(&mut self, members: Vec<GroupMember>, joint: bool) {
        if let Some(event) = self.state.set_members(members, joint) {
            self.history.push(self.state.revision(), vec![event]);
        }
    }

    fn done(&self) -> Response {
        Ok(Applied { revision: self.state.revision(), outcome: Outcome::Done })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Refusal, Session};

    fn open_session() -> Command {
        Command::OpenSession { owner: "host".to_owned(), ttl_ms: 1000, origin: None }
    }

    fn initialised() -> Machine {
        let mut machine = Machine::default();
        machine.change(crate::fixtures::init()).unwrap();
        machine
    }

    fn request(machine: &mut Machine, index: u64, sequence: u64) -> Response {
        let request = RequestId { client: uuid::Uuid::from_u128(7), sequence };
        machine.apply(index, Proposal::Command { request, command: open_session(), audit: None })
    }

    #[test]
    fn a_repeated_request_is_applied_once() {
        let mut machine = initialised();
        let first = request(&mut machine, 2, 1);
        assert_eq!(request(&mut machine, 3, 1), first);
        assert_eq!(machine.state.sessions().count(), 1);
        assert_ne!(request(&mut machine, 4, 2), first);
        // A late duplicate of the first request.
        assert_eq!(request(&mut machine, 5, 1), Err(Refusal::Superseded));
        assert_eq!(machine.state.sessions().count(), 2);
    }

    #[test]
    fn only_the_newest_token_ends_sessions() {
        let mut machine = initialised();
        machine.apply(2, Proposal::BeginLeadership(LeaderToken(70), None)).unwrap();
        request(&mut machine, 3, 1).unwrap();
        let sessions: Vec<_> = machine.state.sessions().map(|Session { id, .. }| *id).collect();
        machine.apply(4, Proposal::BeginLeadership(LeaderToken(30), None)).unwrap();
        let expire =
            |token| Proposal::Expire { token: LeaderToken(token), sessions: sessions.clone() };
        machine.apply(5, expire(70)).unwrap();
        assert_eq!(machine.state.sessions().count(), 1);
        machine.apply(6, expire(30)).unwrap();
        assert_eq!(machine.state.sessions().count(), 0);
    }
}
