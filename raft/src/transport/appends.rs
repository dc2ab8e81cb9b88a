//! Sends a leader's appends to one follower.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt};
use openraft::RPCTypes;
use openraft::raft::{AppendEntriesRequest, AppendError};
use tokio::time::{Instant, timeout_at};

use super::connection::Connection;
use super::link::{Link, RpcError, unexpected};
use crate::config::{LeaderId, LogId, TypeConfig};
use crate::wire::proto;
use crate::wire::proto::request::Call;
use crate::wire::proto::response::Outcome;

/// An append with entries may take this many times openraft's timeout, which is one heartbeat: it
/// waits for the follower's disk, and a slow disk would cause one timeout after the other. Failure
/// detection does not depend on it, because heartbeats have a connection and a timeout of their
/// own.
const APPEND_TIMEOUT_FACTOR: u32 = 6;
/// Requests of a stream that may be unanswered.
const IN_FLIGHT_MAX: usize = 8;
/// How long a new commit index waits for entries that it can be sent with.
const COMMIT_DELAY: Duration = Duration::from_millis(1);

type Request = AppendEntriesRequest<TypeConfig>;

/// The last entry that the follower has accepted, or why it has rejected the append.
type Appended = openraft::raft::AppendResult<TypeConfig>;

/// The result of one append.
pub(super) type AppendResult = Result<Appended, RpcError>;

/// A request that has no response yet.
struct InFlight {
    leader: LeaderId,
    previous: Option<LogId>,
    last: Option<LogId>,
    has_entries: bool,
    timeout: Duration,
    deadline: Instant,
}

impl Link {
    /// Sends one append and waits for the response.
    pub(super) async fn append(
        &mut self,
        request: Request,
        base_timeout: Duration,
    ) -> AppendResult {
        let in_flight = InFlight::new(&request, base_timeout);
        let call = encode(request);
        let outcome = self.call(RPCTypes::AppendEntries, in_flight.timeout, call).await?;
        self.appended(outcome, &in_flight)
    }

    /// Converts the response to `request`, and remembers what the follower has confirmed.
    fn appended(&self, outcome: Outcome, request: &InFlight) -> AppendResult {
        let confirmed = self.network.confirmed();
        let leader = request.leader;
        let appended = match decode(outcome, request)? {
            Err(AppendError::HigherVote(vote)) => {
                Err(AppendError::HigherVote(self.deposing(leader, vote)))
            }
            Err(AppendError::Conflict { log_id, .. })
                if confirmed.miss(self.target, leader, log_id) =>
            {
                return Err(self.unreachable("it has lost entries that it had confirmed"));
            }
            appended => appended,
        };
        if self.last_heartbeat.is_some() {
            self.network.heartbeat_answered(self.target);
        }
        if let Ok(Some(last)) = appended {
            confirmed.confirm(self.target, leader, last);
        }
        Ok(appended)
    }

    /// Sends appends one after the other, until one does not succeed completely.
    pub(super) fn appends<'s, S>(
        &'s mut self,
        input: S,
        base_timeout: Duration,
    ) -> impl Stream<Item = AppendResult> + Send + 's
    where
        S: Stream<Item = Request> + Send + Unpin + 's,
    {
        let connection = self.connection.take();
        let in_flight = VecDeque::new();
        let delayed = None;
        let appends = AppendStream {
            link: self,
            input,
            base_timeout,
            connection,
            in_flight,
            delayed,
            state: Phase::Open,
        };
        stream::unfold(appends, |mut appends| async {
            appends.next().await.map(|it| (it, appends))
        })
    }
}

fn encode(request: Request) -> Call {
    Call::Append(proto::Append {
        vote: Some(request.vote.into()),
        previous: request.prev_log_id.map(Into::into),
        entries: request.entries.iter().map(Into::into).collect(),
        committed: request.leader_commit.map(Into::into),
    })
}

fn decode(outcome: Outcome, request: &InFlight) -> AppendResult {
    match (outcome, request.previous) {
        (Outcome::Done(_), _) => Ok(Ok(request.last)),
        (Outcome::Partial(partial), _) => Ok(Ok(partial.matched.map(Into::into))),
        // No entry can conflict with the beginning of the log. Without a hint, openraft searches for the last match.
        (Outcome::Conflict(_), Some(log_id)) => {
            Ok(Err(AppendError::Conflict { log_id, hint: None }))
        }
        (Outcome::Vote(vote), _) => Ok(Err(AppendError::HigherVote(vote.into()))),
        _ => Err(unexpected()),
    }
}

/// The requests of one stream and their responses.
///
/// New entries wait for the response to the previous ones, so that they share a sync of the
/// follower's disk. A request that only carries a new commit index is delayed briefly, to be sent
/// along with entries, and never delays them.
struct AppendStream<'n, S> {
    link: &'n mut Link,
    input: S,
    base_timeout: Duration,
    connection: Option<Connection>,
    in_flight: VecDeque<InFlight>,
    /// A request without entries, and until when it waits for one with entries.
    delayed: Option<(Request, Instant)>,
    state: Phase,
}

#[derive(PartialEq, Eq)]
enum Phase {
    Open,
    /// There are no more requests, but responses are still expected.
    Draining,
    Closed,
}

/// The next event.
enum Step {
    Response(io::Result<proto::Response>),
    TimedOut,
    Request(Option<Request>),
    DelayOver,
}

impl<S: Stream<Item = Request> + Send + Unpin> AppendStream<'_, S> {
    async fn next(&mut self) -> Option<AppendResult> {
        while self.state != Phase::Closed {
            let result = match self.step().await {
                Step::Response(response) => match self.in_flight.pop_front() {
                    Some(request) => Some(self.on_response(&request, response)),
                    // The connection was closed while idle, or the follower sent an unexpected
                    // response.
                    None => {
                        self.connection = None;
                        None
                    }
                },
                Step::TimedOut => {
                    let timeout =
                        self.in_flight.front().map_or(self.base_timeout, |request| request.timeout);
                    Some(Err(self.link.timeout(RPCTypes::AppendEntries, timeout)))
                }
                Step::Request(Some(request)) if request.entries.is_empty() => {
                    let until = self.delayed.take().map(|(_, until)| until);
                    self.delayed =
                        Some((request, until.unwrap_or_else(|| Instant::now() + COMMIT_DELAY)));
                    None
                }
                // The new request also carries the commit index, so the delayed one is not needed.
                Step::Request(Some(request)) => {
                    self.delayed = None;
                    self.send(request).await.err().map(Err)
                }
                Step::Request(None) => {
                    self.state = Phase::Draining;
                    self.send_delayed().await.err().map(Err)
                }
                Step::DelayOver => self.send_delayed().await.err().map(Err),
            };
            let is_done = self.state == Phase::Draining && self.in_flight.is_empty();
            if is_done || matches!(result, Some(Err(_))) {
                self.state = Phase::Closed;
            }
            // A connection with a pending response is not kept: the next request would receive that
            // response.
            if self.state == Phase::Closed && self.in_flight.is_empty() {
                self.link.connection = self.connection.take();
            }
            if result.is_some() {
                return result;
            }
        }
        None
    }

    async fn step(&mut self) -> Step {
        let may_send = self.state == Phase::Open
            && self.in_flight.len() < IN_FLIGHT_MAX
            && !self.in_flight.iter().any(|request| request.has_entries);
        let due = self.in_flight.front().map(|request| request.deadline);
        let delayed = self.delayed.as_ref().filter(|_| may_send).map(|(_, until)| *until);
        tokio::select! {
            biased;
            response = next_response(self.connection.as_mut()) => Step::Response(response),
            () = until(due) => Step::TimedOut,
            request = self.input.next(), if may_send => Step::Request(request),
            () = until(delayed) => Step::DelayOver,
        }
    }

    /// Converts the response to `request`. The stream ends unless the request succeeded completely.
    fn on_response(
        &mut self,
        request: &InFlight,
        response: io::Result<proto::Response>,
    ) -> AppendResult {
        if response.is_err() {
            self.connection = None;
        }
        let response = self.link.in_time(RPCTypes::AppendEntries, request.timeout, Ok(response))?;
        let appended = self.link.appended(self.link.outcome(response)?, request)?;
        if !matches!(&appended, Ok(matched) if *matched == request.last) {
            self.state = Phase::Closed;
        }
        Ok(appended)
    }

    async fn send_delayed(&mut self) -> Result<(), RpcError> {
        match self.delayed.take() {
            Some((request, _)) => self.send(request).await,
            None => Ok(()),
        }
    }

    async fn send(&mut self, request: Request) -> Result<(), RpcError> {
        let in_flight = InFlight::new(&request, self.base_timeout);
        let request = self.link.request(encode(request));
        let kept = self.connection.take();
        let sent = timeout_at(in_flight.deadline, self.link.send(kept, &request)).await;
        let sent = self.link.in_time(RPCTypes::AppendEntries, in_flight.timeout, sent)?;
        self.connection = Some(sent);
        self.in_flight.push_back(in_flight);
        Ok(())
    }
}

impl InFlight {
    fn new(request: &Request, base_timeout: Duration) -> Self {
        let has_entries = !request.entries.is_empty();
        let timeout = if has_entries { base_timeout * APPEND_TIMEOUT_FACTOR } else { base_timeout };
        let leader = request.vote.leader_id;
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let deadline = Instant::now() + timeout;
        Self { leader, previous, last, has_entries, timeout, deadline }
    }
}

/// The next response, or the end of the connection. Never resolves without a connection.
async fn next_response(connection: Option<&mut Connection>) -> io::Result<proto::Response> {
    match connection {
        Some(connection) => connection.response().await,
        None => std::future::pending().await,
    }
}

/// Sleeps until `time`, or forever if it is `None`.
async fn until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
