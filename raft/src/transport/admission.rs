//! Isolates members with a diverged history: a leader sends them nothing, and their votes do not count.
//!
//! A leader [compares the logs](crate::log::Excerpt) once per connection, as no disk is restored while one lasts.

use std::io;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::RPCTypes;

use super::connection::Connection;
use super::link::{Fork, Link, Network};
use crate::config::{LeaderId, LogId, Metrics, Vote};
use crate::log::{Comparison, Excerpt};
use crate::wire::proto;
use crate::wire::proto::request::Call;
use crate::wire::proto::response::Outcome;

/// Time for the member to answer.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Network {
    /// Compares another member's log with that of this node.
    pub(super) async fn compare(
        &self,
        excerpt: proto::Excerpt,
        leader: LeaderId,
    ) -> io::Result<Comparison> {
        let Some((log, _)) = &self.voter else { return Ok(Comparison::Compatible) };
        let comparison = Excerpt::try_from(excerpt)?.compare(log, leader).await?;
        // Another leader may have changed the log meanwhile.
        let is_deposed = log.vote().is_some_and(|vote| vote.leader_id > leader);
        if is_deposed && comparison != Comparison::Compatible {
            return Err(io::Error::other("there is a newer leader"));
        }
        Ok(comparison)
    }
}

impl Link {
    /// Returns a new connection if the leader with `vote` may use it.
    pub(super) fn admit(
        mut self,
        mut connection: Connection,
        vote: Vote,
    ) -> BoxFuture<'static, io::Result<Connection>> {
        let admit = async move {
            let request = self.request(Call::Excerpt(proto::Blank {}));
            let ask = async {
                connection.send(&request).await?;
                connection.response().await
            };
            let excerpt = match tokio::time::timeout(TIMEOUT, ask).await??.outcome {
                Some(Outcome::Excerpt(excerpt)) => excerpt,
                // The member has an older version, or is another node and will refuse the next request too.
                Some(Outcome::Refusal(it)) if it.is_final() => return Ok(connection),
                _ => return Err(io::Error::other("it cannot show its log")),
            };
            self.connection = Some(connection);
            let leader = vote.leader_id;
            let theirs = excerpt.vote.map(Into::into);
            match self.network.compare(excerpt, leader).await? {
                Comparison::Compatible => {}
                Comparison::FalseTail(index) => self.truncate(vote, index).await?,
                Comparison::Forked => {
                    if let Some((_, forks)) = self.network.voter.clone() {
                        // If the queue is full, the next connection detects the fork again.
                        drop(forks.try_send(Fork { link: self, leader, vote: theirs }));
                    }
                    return Err(io::Error::other("it has changes that this leader does not know"));
                }
            }
            self.connection.take().ok_or_else(|| io::ErrorKind::NotConnected.into())
        };
        // Boxed, because its calls could connect again.
        admit.boxed()
    }

    /// Makes the member delete its entries from `index` on, by sending an append whose previous entry conflicts.
    async fn truncate(&mut self, vote: Vote, index: u64) -> io::Result<()> {
        let previous = Some(LogId::new(LeaderId { term: 0, node_id: 0 }, index).into());
        let append = proto::Append { vote: Some(vote.into()), previous, ..Default::default() };
        match self.call(RPCTypes::AppendEntries, TIMEOUT, Call::Append(append)).await {
            // A member with a newer vote accepts no entries either, and openraft has to learn of that vote.
            Ok(Outcome::Conflict(_) | Outcome::Vote(_)) => Ok(()),
            Ok(_) => Err(io::Error::other("it has committed entries meanwhile")),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// The digest of the member's state after the entry `index`, if it has one in time.
    pub(crate) async fn digest(&mut self, index: u64, limit: Duration) -> Option<proto::Digest> {
        match self.call(RPCTypes::Vote, limit, Call::Digest(index)).await {
            Ok(Outcome::Digest(digest)) => Some(digest),
            Ok(_) | Err(_) => None,
        }
    }

    /// Tells the member that it has diverged, as its last answer on this link has shown. Returns whether it agrees.
    /// `metrics` are those of this node, as the leader.
    pub(crate) async fn discard(
        &mut self,
        divergence: proto::Divergence,
        metrics: &Metrics,
    ) -> bool {
        let members = &metrics.membership_config;
        let leader = metrics.vote.leader_id;
        let follows =
            |node: &u64| *node == metrics.id || self.network.confirmed().follows(*node, leader);
        let discard = proto::Discard {
            divergence: Some(divergence),
            followers: members.nodes().map(|(node, _)| *node).filter(follows).collect(),
            membership: members.log_id().map_or(0, |id| id.index),
        };
        let outcome = self.call(RPCTypes::Vote, TIMEOUT, Call::Discard(discard)).await;
        matches!(outcome, Ok(Outcome::Done(_)))
    }
}

impl proto::Refusal {
    /// Whether the refusal is permanent, so that a retry is useless.
    fn is_final(&self) -> bool {
        matches!(self.reason(), proto::refusal::Reason::Invalid | proto::refusal::Reason::OtherNode)
    }
}
