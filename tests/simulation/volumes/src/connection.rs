//! A connection of a process to a node. Requests and answers arrive in the order in which they were
//! sent until the connection breaks. Messages in flight may then still arrive or not.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use torus_distributor::{OpenRequests, PeerError, Refusal, Request, Response};

use super::hardware::{request_bytes, response_bytes};
use super::network::{Host, Network, Process};
use super::node::{Incarnation, Node, Requester};

/// As in the distributor: a peer counts as gone after this time without a message.
pub(crate) const SILENCE_LIMIT: Duration = Duration::from_millis(2500);

pub(crate) type Answer = Result<Response, PeerError>;

pub(crate) struct Connection {
    number: u64,
    network: Arc<Network>,
    process: Arc<Process>,
    node: Host,
    state: Mutex<State>,
    requests: mpsc::UnboundedSender<Message<Request>>,
    answers: mpsc::UnboundedSender<Message<Result<Response, Refusal>>>,
    closed: CancellationToken,
}

struct State {
    is_broken: bool,
    /// Whether a task waits for the next timeout.
    is_timed: bool,
    next: u64,
    waiting: OpenRequests<oneshot::Sender<Answer>>,
    last_request: Instant,
    last_answer: Instant,
    /// Until then, replies fill a slow link.
    filled_until: Instant,
}

struct Message<T> {
    id: u64,
    arrival: Instant,
    content: T,
}

impl Connection {
    /// Opens a connection to the node's running process.
    pub(crate) fn open(
        network: &Arc<Network>,
        process: &Arc<Process>,
        node: &Arc<Node>,
        incarnation: &Arc<Incarnation>,
    ) -> Arc<Self> {
        let (requests, sent) = mpsc::unbounded_channel();
        let (answers, answered) = mpsc::unbounded_channel();
        let now = Instant::now();
        let connection = network.register(|number| {
            Arc::new(Self {
                number,
                network: Arc::clone(network),
                process: Arc::clone(process),
                node: node.host(),
                state: Mutex::new(State {
                    is_broken: false,
                    is_timed: false,
                    next: 0,
                    waiting: OpenRequests::default(),
                    last_request: now,
                    last_answer: now,
                    filled_until: now,
                }),
                requests,
                answers,
                closed: CancellationToken::new(),
            })
        });
        let weak = Arc::downgrade(&connection);
        let (client, to) = (process.host, node.host());
        let delivery = Delivery { network: Arc::clone(network), client, node: to };
        tokio::spawn(delivery.clone().requests(
            sent,
            weak.clone(),
            Arc::clone(node),
            Arc::downgrade(incarnation),
        ));
        tokio::spawn(delivery.answers(answered, weak));
        incarnation.connected(&connection);
        connection
    }

    /// The hosts of the process and the node.
    pub(crate) fn hosts(&self) -> (Host, Host) {
        (self.process.host, self.node)
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn send(self: &Arc<Self>, request: Request, reply: oneshot::Sender<Answer>) {
        let mut state = self.lock();
        if self.closed.is_cancelled() {
            return;
        }
        let id = state.next;
        state.next += 1;
        state.waiting.sent(id, reply, Instant::now());
        if !std::mem::replace(&mut state.is_timed, true) {
            tokio::spawn(Arc::clone(self).time_requests());
        }
        if state.is_broken {
            return;
        }
        if self.network.loses() {
            drop(state);
            return self.lose_message();
        }
        let carried = self.network.context.hardware.carry(self.hosts(), request_bytes(&request));
        let arrival = (self.network.arrival(self.process.host) + carried).max(state.last_request);
        state.last_request = arrival;
        // The delivering task runs as long as this end exists.
        let _ = self.requests.send(Message { id, arrival, content: request });
    }

    pub(crate) fn answer(self: &Arc<Self>, id: u64, content: Result<Response, Refusal>) {
        let mut state = self.lock();
        if self.closed.is_cancelled() || state.is_broken {
            return;
        }
        if self.network.loses() {
            drop(state);
            return self.lose_message();
        }
        let bytes = content.as_ref().map_or(0, response_bytes);
        let carried = self.network.context.hardware.carry((self.node, self.process.host), bytes);
        let arrival = (self.network.arrival(self.node) + carried).max(state.last_answer);
        if bytes > 0 && !carried.is_zero() {
            state.filled_until = arrival;
        }
        state.last_answer = arrival;
        let _ = self.answers.send(Message { id, arrival, content });
    }

    async fn time_requests(self: Arc<Self>) {
        while let Some(deadline) = self.expire() {
            sleep_until(deadline).await;
        }
    }

    /// Fails the requests that have timed out, and returns the next deadline.
    fn expire(&self) -> Option<Instant> {
        let mut state = self.lock();
        let filled = state.filled_until - Instant::now();
        state.waiting.was_receiving(filled);
        while let Some(reply) = state.waiting.pop_expired(Instant::now()) {
            drop(reply.send(Err(PeerError::TooSlow)));
        }
        state.is_timed = state.waiting.count() > 0;
        state.waiting.deadline()
    }

    /// A message was lost. All later messages are lost too, and the ends notice that after a while.
    fn lose_message(self: &Arc<Self>) {
        self.lock().is_broken = true;
        let connection = Arc::clone(self);
        let noticed = match self.network.coin() {
            true => self.network.delay(),
            false => SILENCE_LIMIT,
        };
        tokio::spawn(async move {
            sleep(noticed).await;
            connection.close();
        });
    }

    /// Closes the connection. All waiting requests fail.
    pub(crate) fn close(&self) {
        self.closed.cancel();
        self.lock().waiting = OpenRequests::default();
    }

    pub(crate) async fn closed(&self) {
        self.closed.cancelled().await;
    }

    fn deliver(&self, id: u64, content: Result<Response, Refusal>) {
        if let Some(reply) = self.lock().waiting.answered(id, Instant::now()) {
            // The requester may be gone.
            let _ = reply.send(content.map_err(PeerError::Refused));
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Clone)]
struct Delivery {
    network: Arc<Network>,
    client: Host,
    node: Host,
}

impl Delivery {
    async fn requests(
        self,
        mut sent: mpsc::UnboundedReceiver<Message<Request>>,
        connection: Weak<Connection>,
        node: Arc<Node>,
        incarnation: Weak<Incarnation>,
    ) {
        while let Some(Message { id, arrival, content }) = sent.recv().await {
            sleep_until(arrival).await;
            // The sender's system retransmits unacknowledged data until it gives up.
            if self.network.wait_for_path(self.client, self.node).await && self.network.coin() {
                return;
            }
            self.network.wait_while_paused(self.node).await;
            let Some(incarnation) =
                incarnation.upgrade().filter(|incarnation| incarnation.is_alive())
            else {
                return;
            };
            node.dispatch(
                &incarnation,
                content,
                Requester::Remote { connection: connection.clone(), id },
            );
        }
    }

    async fn answers(
        self,
        mut answered: mpsc::UnboundedReceiver<Message<Result<Response, Refusal>>>,
        connection: Weak<Connection>,
    ) {
        while let Some(Message { id, arrival, content }) = answered.recv().await {
            sleep_until(arrival).await;
            self.network.wait_for_path(self.node, self.client).await;
            self.network.wait_while_paused(self.client).await;
            let Some(connection) = connection.upgrade() else { return };
            connection.deliver(id, content);
        }
    }
}
