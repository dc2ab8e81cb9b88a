//! Sends requests to peers over TCP. Reads have a connection of their own, so that they do not wait
//! behind the data of large writes, and so have relays. Requests to the local peer do not use a socket.

use std::collections::BTreeMap;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;

use arc_swap::ArcSwap;
use futures::{FutureExt, Stream, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use torus_blockstore::PeerId;
use torus_metadata_core::PeerMap;
use uuid::Uuid;

use super::connection::{BULK, Duty, Reply, Target};
use super::detours::Detours;
use super::link::Link;
use super::{Health, HealthMap, PeerFuture, Peers, REQUEST_TIMEOUT};
use crate::{PeerError, PeerServer, Request, Usage};

type Links = BTreeMap<PeerId, Arc<PeerLinks>>;

/// What connections are for.
#[derive(Clone, Debug)]
pub enum Purpose {
    /// Volume I/O. The helper threads encrypt and send large writes, and receive large reads. Each peer gets one.
    Volumes { helpers: Vec<Handle> },
    /// Repairs and rebalancing. Each daemon connects to every other one, so unused connections rest.
    Repair,
}

/// The connections to a peer.
struct PeerLinks {
    reads: LazyLink,
    /// The link for large reads. It runs on the helper thread.
    large_reads: Option<LazyLink>,
    /// Only one peer gets a client's relays, and would look slow if its other requests waited behind them.
    relays: LazyLink,
    /// The link for all other requests, and for reads while their own link is not connected.
    others: Link,
}

/// A link that connects at its first request. Most programs and daemons never need it.
struct LazyLink {
    link: Link,
    needed: Arc<Notify>,
}

impl LazyLink {
    fn start(target: Target, address: &str) -> Self {
        let needed = Arc::new(Notify::new());
        let first_use = Arc::clone(&needed).notified_owned();
        Self { link: Link::start(first_use, target, address.to_owned(), None, None), needed }
    }
}

impl PeerLinks {
    fn start(
        target: Target,
        address: &str,
        health: &Arc<watch::Sender<HealthMap>>,
        detours: Option<Detours>,
    ) -> Self {
        let for_reads = || {
            LazyLink::start(
                Target { helper: None, duty: Duty::Watching, ..target.clone() },
                address,
            )
        };
        let on = |helper: &Handle| {
            let _entered = helper.enter();
            for_reads()
        };
        Self {
            reads: for_reads(),
            large_reads: target.helper.as_ref().map(on),
            relays: LazyLink::start(Target { duty: Duty::Relaying, ..target.clone() }, address),
            others: Link::start(
                ready(()),
                target,
                address.to_owned(),
                Some(Arc::clone(health)),
                detours,
            ),
        }
    }

    fn send(&self, request: Request, reply: Reply) {
        if let Some(bytes) = request.read_bytes() {
            let large = self.large_reads.as_ref().filter(|_| bytes >= BULK as u64);
            let LazyLink { link, needed } = large.unwrap_or(&self.reads);
            if link.is_up() {
                return link.send(request, reply);
            }
            needed.notify_one();
        } else if let Request::Relay(_) = request {
            self.others.count_block();
            self.relays.needed.notify_one();
            return self.relays.link.send(request, reply);
        }
        self.others.send(request, reply);
    }

    fn set_address(&self, address: &str) {
        let lazy = self.large_reads.iter().chain([&self.reads, &self.relays]);
        lazy.for_each(|it| it.link.set_address(address));
        self.others.set_address(address);
    }
}

/// Connects to the peers of a cluster over TCP.
pub struct TcpPeers {
    links: Arc<ArcSwap<Links>>,
    local: Option<PeerServer>,
    health: Arc<watch::Sender<HealthMap>>,
    /// Whether the list of peers is known.
    is_known: watch::Receiver<bool>,
    _updater: AbortOnDropHandle<()>,
}

impl TcpPeers {
    /// Connects to `peers`, and follows their changes. `local` is the server of this
    /// process, if it has one. Requests wait until the list of peers is known; the order of those
    /// requests is not preserved. Must be called on a tokio runtime.
    pub fn start(
        cluster: Uuid,
        block_size: u32,
        local: Option<PeerServer>,
        peers: impl Stream<Item = PeerMap> + Send + 'static,
    ) -> Self {
        Self::start_for(Purpose::Volumes { helpers: Vec::new() }, cluster, block_size, local, peers)
    }

    /// Like [`start`](Self::start), for any purpose. `start` is for volumes and has no helpers.
    pub fn start_for(
        purpose: Purpose,
        cluster: Uuid,
        block_size: u32,
        local: Option<PeerServer>,
        peers: impl Stream<Item = PeerMap> + Send + 'static,
    ) -> Self {
        let links = Arc::new(ArcSwap::from_pointee(Links::new()));
        let health = Arc::new(watch::Sender::new(HealthMap::default()));
        let (peers_known, is_known) = watch::channel(false);
        let updater = LinkUpdater {
            purpose,
            peers_known,
            peers: watch::Sender::default(),
            cluster,
            block_size,
            local: local.as_ref().map(|server| server.identity().peer),
            links: Arc::clone(&links),
            health: Arc::clone(&health),
        };
        let updater = AbortOnDropHandle::new(tokio::spawn(updater.run(peers)));
        Self { links, local, health, is_known, _updater: updater }
    }
}

impl Peers for TcpPeers {
    fn request(&self, peer: PeerId, request: Request) -> PeerFuture {
        if let Some(server) = self.local.as_ref().filter(|server| server.identity().peer == peer) {
            let answer = server.call(request);
            return answer.map(|answer| answer.unwrap_or(Err(PeerError::NoReply))).boxed();
        }
        if *self.is_known.borrow() {
            return send(&self.links, peer, request);
        }
        let mut is_known = self.is_known.clone();
        let links = Arc::clone(&self.links);
        async move {
            let known = is_known.wait_for(|&is_known| is_known);
            let known = timeout(REQUEST_TIMEOUT, known).await.is_ok_and(|known| known.is_ok());
            if known { send(&links, peer, request).await } else { Err(PeerError::NoReply) }
        }
        .boxed()
    }

    fn local(&self) -> Option<PeerId> {
        self.local.as_ref().map(|server| server.identity().peer)
    }

    fn is_on_this_host(&self, peer: PeerId) -> bool {
        self.local() == Some(peer)
            || self.links.load().get(&peer).is_some_and(|links| links.others.is_on_this_host())
    }

    fn health(&self) -> watch::Receiver<HealthMap> {
        self.health.subscribe()
    }

    fn usage(&self, peer: PeerId) -> Option<Usage> {
        match &self.local {
            Some(server) if server.identity().peer == peer => Some(server.service().usage()),
            _ => self.links.load().get(&peer)?.others.usage(),
        }
    }
}

fn send(links: &ArcSwap<Links>, peer: PeerId, request: Request) -> PeerFuture {
    let (reply, answer) = oneshot::channel();
    let links = links.load();
    if let Request::Relay(relay) = &request {
        relay.next.iter().filter_map(|next| links.get(next)).for_each(|it| it.others.count_block());
    }
    // For an unregistered peer `reply` is dropped, which results in `PeerError::NoReply`.
    if let Some(links) = links.get(&peer) {
        links.send(request, reply);
    }
    answer.map(|answer| answer.unwrap_or(Err(PeerError::NoReply))).boxed()
}

/// The task that updates the links when peers change.
struct LinkUpdater {
    purpose: Purpose,
    cluster: Uuid,
    block_size: u32,
    local: Option<PeerId>,
    links: Arc<ArcSwap<Links>>,
    health: Arc<watch::Sender<HealthMap>>,
    peers_known: watch::Sender<bool>,
    peers: watch::Sender<PeerMap>,
}

impl LinkUpdater {
    async fn run(self, peers: impl Stream<Item = PeerMap>) {
        let mut changes = pin!(peers);
        while let Some(peers) = changes.next().await {
            self.peers.send_replace(Arc::clone(&peers));
            self.update_links(peers.values().map(|peer| (peer.id, peer.address.clone())).collect());
            self.peers_known.send_if_modified(|is_known| !std::mem::replace(is_known, true));
        }
    }

    /// Only repairs use detours. Volumes do without a peer rather than put load on a third one.
    fn detours(&self) -> Option<Detours> {
        let local = self.local.filter(|_| matches!(self.purpose, Purpose::Repair))?;
        Some(Detours { local, peers: self.peers.subscribe(), health: self.health.subscribe() })
    }

    fn update_links(&self, addresses: BTreeMap<PeerId, String>) {
        // Update the health map first, because links report only on peers in the map.
        self.health.send_if_modified(|map| {
            let before = Arc::clone(map);
            let health = |&peer: &PeerId| match before.get(&peer) {
                Some(&known) => (peer, known),
                None if Some(peer) == self.local => (peer, Health::Up { since: Instant::now() }),
                None => (peer, Health::Unknown),
            };
            *map = Arc::new(addresses.keys().map(health).collect());
            *map != before
        });
        let known = self.links.load();
        let mut links = Links::new();
        for (peer, address) in addresses {
            if Some(peer) == self.local {
                continue;
            }
            let link = known.get(&peer).cloned().unwrap_or_else(|| {
                let (helper, duty) = match &self.purpose {
                    Purpose::Volumes { helpers } => {
                        (helpers.iter().cycle().nth(links.len()).cloned(), Duty::Watching)
                    }
                    Purpose::Repair => (None, Duty::Resting),
                };
                let target = Target {
                    cluster: self.cluster,
                    peer,
                    block_size: self.block_size,
                    helper,
                    duty,
                };
                Arc::new(PeerLinks::start(target, &address, &self.health, self.detours()))
            });
            link.set_address(&address);
            links.insert(peer, link);
        }
        self.links.store(Arc::new(links));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::mpsc;
    use torus_blockstore::{Append, Epoch};
    use torus_metadata_core::Peer;

    use super::*;
    use crate::protocol::frame::FrameReader;
    use crate::protocol::hello::{Hello, Welcome};
    use crate::testing::{BLOCK_SIZE, CLUSTER, block, peer};

    /// Reports the requests that arrive, with the number of their connection. Answers none.
    async fn report(mut stream: TcpStream, number: u32, arrived: mpsc::UnboundedSender<(u32, u8)>) {
        stream.read_exact(&mut [0; Hello::LEN]).await.unwrap();
        let cluster = *CLUSTER.as_bytes();
        let welcome = Welcome { refusal: None, cluster, peer: peer(1), block_size: BLOCK_SIZE };
        stream.write_all(&welcome.encode()).await.unwrap();
        let mut frames = FrameReader::new(stream, BLOCK_SIZE);
        while frames.fill().await.unwrap() {
            while let Some(frame) = frames.buffered().unwrap() {
                arrived.send((number, frame.head.op)).unwrap();
            }
        }
    }

    #[tokio::test]
    async fn reads_do_not_share_a_connection_with_writes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let known = [(peer(1), Peer::new(peer(1), address, String::new(), 1000))].into();
        let peers =
            TcpPeers::start(CLUSTER, BLOCK_SIZE, None, futures::stream::iter([Arc::new(known)]));
        let (arrived, mut requests) = mpsc::unbounded_channel();
        let read = || Request::Read { block: block(1), ranges: Vec::new() };
        for number in 0..2 {
            let (stream, _) = listener.accept().await.unwrap();
            tokio::spawn(report(stream, number, arrived.clone()));
            // The first read needs the second connection, but does not wait for it.
            if number == 0 {
                drop(peers.request(peer(1), read()));
            }
        }
        let (first, status) = (read().encode().0, Request::Status.encode().0);
        let mut connected = BTreeSet::new();
        while connected.len() < 2 {
            let request = requests.recv().await.unwrap();
            connected.extend((request != (0, first)).then_some(request));
        }
        assert_eq!(connected, [(0, status), (1, status)].into());

        let data = Bytes::from_static(b"hello").into();
        let (sync, past_cache) = (false, false);
        let append = Append { block: block(1), epoch: Epoch(1), offset: 0, data, sync, past_cache };
        drop(peers.request(peer(1), Request::Append(append)));
        drop(peers.request(peer(1), read()));
        let mut used = BTreeSet::new();
        while used.len() < 2 {
            let (number, op) = requests.recv().await.unwrap();
            if op != status {
                assert!(used.insert(number), "both came over the same connection");
            }
        }
    }
}
