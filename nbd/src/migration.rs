//! Moves a busy connection to a helper thread, and back.
//!
//! On the thread of its export, a request wakes nobody. That is fastest for a client that waits for each reply. On another
//! thread, the protocol and its system calls leave more time to the export. That is fastest for all other clients.

mod load;
mod socket;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use self::load::Load;
pub(crate) use self::socket::{Movable, Socket};

/// The threads for busy connections. Clones share them. The default has none.
#[derive(Clone, Debug, Default)]
pub struct Helpers(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// A connection holds a reference to the one that it runs on.
    runtimes: Vec<Arc<Handle>>,
    /// The work of all connections so far.
    work: AtomicU64,
}

impl Helpers {
    /// The first runtimes are preferred. All must outlive the connections.
    pub fn new(runtimes: impl IntoIterator<Item = Handle>) -> Self {
        let runtimes = runtimes.into_iter().map(Arc::new).collect();
        Self(Arc::new(Shared { runtimes, work: AtomicU64::new(0) }))
    }
}

/// Where one connection runs.
#[derive(Debug)]
pub(crate) struct ThreadMigration {
    helpers: Helpers,
    load: Mutex<Load>,
    is_busy: AtomicBool,
    /// How often it has changed its thread.
    moves: AtomicU64,
}

impl ThreadMigration {
    pub(crate) fn new(helpers: &Helpers) -> Arc<Self> {
        let load = Mutex::new(Load::new(Instant::now(), helpers.0.work.load(Ordering::Relaxed)));
        Arc::new(Self { helpers: helpers.clone(), load, is_busy: false.into(), moves: 0.into() })
    }

    /// Counts a request of this many bytes, which starts while others are `in_flight`.
    pub(crate) fn count(&self, bytes: u64, in_flight: usize) {
        let Shared { runtimes, work } = &*self.helpers.0;
        if runtimes.is_empty() {
            return;
        }
        let own = load::work(bytes);
        let all = work.fetch_add(own, Ordering::Relaxed) + own;
        let mut load = self.load.lock();
        self.is_busy.store(load.count(own, in_flight, all, Instant::now()), Ordering::Relaxed);
    }

    /// Runs a connection: on the current runtime, and on a helper while it is busy.
    pub(crate) async fn run<F>(self: Arc<Self>, connection: F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let mut connection = Box::pin(connection);
        loop {
            if let Some(end) = self.run_while(false, connection.as_mut()).await {
                return end;
            }
            let helper = self.helpers.0.runtimes.iter().min_by_key(|it| Arc::strong_count(it));
            let Some(helper) = helper.cloned() else { return connection.await };
            let this = Arc::clone(&self);
            let visit =
                async move { (this.run_while(true, connection.as_mut()).await, connection) };
            connection = match AbortOnDropHandle::new(helper.spawn(visit)).await {
                Ok((Some(end), _)) => return end,
                Ok((None, connection)) => connection,
                Err(error) => std::panic::resume_unwind(error.into_panic()),
            };
        }
    }

    /// `None` if the connection must move.
    async fn run_while<F: Future>(
        &self,
        is_busy: bool,
        mut connection: Pin<&mut F>,
    ) -> Option<F::Output> {
        poll_fn(|cx| match connection.as_mut().poll(cx) {
            Poll::Pending if self.is_busy.load(Ordering::Relaxed) != is_busy => {
                self.moves.fetch_add(1, Ordering::Relaxed);
                Poll::Ready(None)
            }
            polled => polled.map(Some),
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixStream;
    use tokio::runtime::Builder;

    use super::*;

    #[tokio::test]
    async fn a_connection_moves_back_and_forth_without_losing_a_byte() {
        let helper = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let migration = ThreadMigration::new(&Helpers::new([helper.handle().clone()]));
        let (mut client, server) = UnixStream::pair().unwrap();
        let (mut server, home) = (Movable::new(server, &migration), thread::current().id());
        let serving = tokio::spawn(Arc::clone(&migration).run(async move {
            for number in 0..1000 {
                assert_eq!(server.read_u32().await.unwrap(), number);
                migration.is_busy.store(number % 3 > 0, Ordering::Relaxed);
                tokio::task::yield_now().await;
                server.write_u8((thread::current().id() != home).into()).await.unwrap();
            }
        }));
        let asking = async {
            for number in 0..1000 {
                client.write_u32(number).await.unwrap();
                assert_eq!(client.read_u8().await.unwrap(), u8::from(number % 3 > 0));
            }
            serving.await.unwrap();
            assert_eq!(client.read(&mut [0]).await.unwrap(), 0, "a descriptor is still open");
        };
        tokio::time::timeout(Duration::from_secs(60), asking).await.unwrap();
        helper.shutdown_background();
    }
}
