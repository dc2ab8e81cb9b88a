//! The client against the `temp` service, over gRPC on loopback.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::{self, BoxFuture};
use futures::stream;
use futures::{FutureExt, StreamExt};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::task::AbortOnDropHandle;
use torus_dial::Dial;

use super::Client;
use crate::fixtures;
use crate::model::{
    Answer, Command, Event, EventKind, Outcome, Query, Refusal, Revision, SessionId,
};
use crate::replica::Replica;
use crate::rpc::{Backend, Call, Failure, Reply, WatchItems};
use crate::service::error::Error;
use crate::service::follow::follow;
use crate::service::{Filter, MetadataService, WatchItem};
use crate::temp::TempService;

struct Server {
    address: String,
    service: TempService,
    _task: AbortOnDropHandle<()>,
}

async fn serve(service: TempService) -> Server {
    let (address, task) = serve_routes(|address| service.routes(address)).await;
    Server { address, service, _task: task }
}

async fn serve_routes(
    routes: impl FnOnce(&str) -> tonic::service::Routes,
) -> (String, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let routes = routes(&address);
    let task = tokio::spawn(async move {
        let incoming = TcpListenerStream::new(listener);
        let server = tonic::transport::Server::builder().add_routes(routes);
        server.serve_with_incoming(incoming).await.unwrap();
    });
    (address, AbortOnDropHandle::new(task))
}

async fn serve_backend(backend: impl Backend) -> (String, AbortOnDropHandle<()>) {
    serve_routes(|address| {
        let members = vec![address.to_owned()].into();
        let service = crate::server::service(
            Arc::new(backend),
            Arc::new(Replica::default()),
            members,
            Dial::default(),
        );
        tonic::service::Routes::new(service)
    })
    .await
}

/// A member that can be watched, but has no changes up to this revision.
struct WithoutHistory(Revision);

impl Backend for WithoutHistory {
    fn call(&self, _: Call) -> BoxFuture<'_, Result<Reply, Failure>> {
        future::ready(Err(Failure::Unavailable)).boxed()
    }

    fn watch(&self, from: Option<Revision>, _: Filter) -> WatchItems {
        let item = match from {
            Some(from) if from < self.0 => Err(Failure::Compacted(self.0)),
            _ => Ok(WatchItem::Progress(Revision(9))),
        };
        stream::iter([item]).chain(stream::pending()).boxed()
    }
}

/// A leader that counts calls to keep sessions open. Session 2 has ended.
struct SecondHasEnded(Arc<AtomicUsize>);

impl Backend for SecondHasEnded {
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Reply, Failure>> {
        let Call::KeepAlive(mut sessions, _) = call else { panic!("{call:?}") };
        self.0.fetch_add(1, Ordering::Relaxed);
        sessions.retain(|session| *session == SessionId(2));
        future::ready(Ok(Reply::KeptAlive(sessions))).boxed()
    }

    fn watch(&self, _: Option<Revision>, _: Filter) -> WatchItems {
        stream::pending().boxed()
    }
}

/// An address without a listener.
async fn unused_address() -> String {
    TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string()
}

fn open_session() -> Command {
    Command::OpenSession { owner: "host".to_owned(), ttl_ms: 1000, origin: None }
}

#[tokio::test]
async fn commands_queries_and_keep_alives_go_over_the_wire() {
    let server = serve(TempService::new()).await;
    let client = Client::parse(&format!("{}, {}", unused_address().await, server.address));
    let refused = client.execute(open_session()).await.unwrap_err();
    assert!(matches!(refused, Error::Refused(Refusal::NotInitialised)));
    client.execute(fixtures::init()).await.unwrap();
    let applied = client.execute(open_session()).await.unwrap();
    let Outcome::Session(session) = applied.outcome else { panic!("{applied:?}") };
    client.keep_alive(session).await.unwrap();
    let expire = Command::ExpireSessions(vec![session]);
    let refused = client.execute(expire).await.unwrap_err();
    assert!(matches!(refused, Error::Refused(Refusal::Invalid { .. })), "{refused}");
    server.service.expire(session);
    let refused = client.keep_alive(session).await.unwrap_err();
    assert!(matches!(refused, Error::Refused(Refusal::NoSuchSession)));
    let answer = client.query(Query::Sessions).await.unwrap();
    assert_eq!(answer, Answer::Sessions { sessions: Vec::new(), revision: Revision(3) });
}

#[tokio::test]
async fn the_member_that_has_answered_a_query_gets_the_next() {
    let (cut_off, _task) = serve_backend(WithoutHistory(Revision(0))).await;
    let server = serve(TempService::new()).await;
    let client = Client::new([cut_off.clone(), server.address.clone()]);
    client.prefer(&cut_off);
    client.query(Query::Cluster).await.unwrap();
    assert_eq!(client.members(), [server.address, cut_off]);
}

#[tokio::test]
async fn sessions_are_kept_open_together() {
    let calls = Arc::new(AtomicUsize::new(0));
    let (address, _task) = serve_backend(SecondHasEnded(calls.clone())).await;
    let client = Client::new([address]);
    let [first, second, third] =
        future::join_all([1, 2, 3].map(|id| client.keep_alive(SessionId(id))))
            .await
            .try_into()
            .unwrap();
    first.unwrap();
    assert!(matches!(second, Err(Error::Refused(Refusal::NoSuchSession))));
    third.unwrap();
    assert_eq!(calls.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_call_is_retried_until_it_is_answered() {
    let server = serve(TempService::new()).await;
    let client = Client::new([server.address.clone()]);
    client.execute(fixtures::init()).await.unwrap();
    server.service.set_reachable(false);
    let brief = client.with_deadline(Duration::from_millis(100));
    let error = brief.execute(open_session()).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.execute(open_session()).await }
    });
    tokio::task::yield_now().await;
    server.service.set_reachable(true);
    assert_eq!(waiting.await.unwrap().unwrap().revision, Revision(2));
}

#[tokio::test]
async fn an_unreachable_service_is_reported_with_the_addresses_that_were_tried() {
    let address = unused_address().await;
    let client = Client::new([address.clone()]).with_deadline(Duration::from_millis(100));
    let error = client.query(Query::Cluster).await.unwrap_err();
    let text = error.to_string();
    assert_eq!(text, format!("the metadata service at {address} does not answer"));
}

#[tokio::test]
async fn a_watch_resumes_without_gaps() {
    let server = serve(TempService::new()).await;
    let client = Client::new([server.address.clone()]);
    client.execute(fixtures::init()).await.unwrap();
    client.execute(open_session()).await.unwrap();
    let mut watch = client.watch(Some(Revision(0)), vec![EventKind::Session].into());
    let next = watch.next().await.unwrap().unwrap();
    assert!(matches!(next, WatchItem::Events { revision: Revision(2), .. }), "{next:?}");
    server.service.set_reachable(false);
    let ended = loop {
        if let Err(error) = watch.next().await.unwrap() {
            break error;
        }
    };
    assert!(matches!(ended, Error::Unavailable { .. }), "{ended}");
    server.service.set_reachable(true);
    client.execute(open_session()).await.unwrap();
    let mut watch = client.watch(Some(Revision(2)), vec![].into());
    let next = watch.next().await.unwrap().unwrap();
    assert!(matches!(next, WatchItem::Events { revision: Revision(3), .. }), "{next:?}");
}

#[tokio::test]
async fn compacted_is_returned_only_if_no_member_has_the_changes() {
    let member = |compacted| serve_backend(WithoutHistory(Revision(compacted)));
    let (whole, _serving_whole) = member(0).await;
    let (late, _serving_late) = member(5).await;
    let (later, _serving_later) = member(7).await;
    let gone = unused_address().await;

    let client = Client::new([whole.clone(), late.clone(), later.clone(), gone.clone()]);
    // The leader is tried last, but it is tried.
    client.contacts(|contacts| contacts.set_leader(&whole));
    // Each watch begins with another member.
    for _ in 0..4 {
        client.contacts(|contacts| contacts.watched = None);
        let first = client.watch(Some(Revision(3)), vec![].into()).next().await.unwrap();
        assert!(matches!(first, Ok(WatchItem::Progress(Revision(9)))), "{first:?}");
    }

    let client = Client::new([late, later, gone]);
    for _ in 0..3 {
        let first = client.watch(Some(Revision(3)), vec![].into()).next().await.unwrap();
        assert!(matches!(first, Err(Error::Compacted { compacted: Revision(5) })), "{first:?}");
    }
}

#[tokio::test]
async fn a_follower_sees_the_ring_through_interruptions() {
    let server = serve(TempService::new()).await;
    let client = Client::new([server.address.clone()]);
    client.execute(fixtures::init()).await.unwrap();
    client.execute(Command::RegisterPeer(fixtures::peer(1))).await.unwrap();
    let mut steps = follow(Arc::new(client.clone()), None, vec![EventKind::Ring].into());
    let Ok(WatchItem::Listed(Answer::Ring { ring: Some(ring), .. })) = steps.next().await.unwrap()
    else {
        panic!("the ring is listed first")
    };
    assert_eq!(ring.version.0, 1);
    for version in 2..5 {
        server.service.set_reachable(version % 2 == 0);
        server.service.set_reachable(true);
        client.execute(Command::SetRing(fixtures::ring(version, &[1]))).await.unwrap();
        let events = loop {
            if let Ok(WatchItem::Events { events, .. }) = steps.next().await.unwrap() {
                break events;
            }
        };
        let [Event::RingChanged(ring)] = &*events else { panic!("{events:?}") };
        assert_eq!(ring.version.0, version);
    }
}
