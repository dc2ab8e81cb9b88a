//! Serves uncached reads with `io_uring`, on the runtime that has received them.
//!
//! It only reads what is plainly there. A read that meets any error is repeated on the blocking pool, which knows what
//! the error means.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::{self, Handle};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use torus_blockstore::{DirectFile, Extent, ReadRing};

use super::{DiskRead, PeerServer};
use crate::{Request, Response, StoreService};

/// After so many cached reads in a row, the next one is tried without asking whether it is cached.
const TRUSTED_AFTER: u32 = 64;
/// The pause after the kernel has refused a read.
const RETRY_DELAY: Duration = Duration::from_millis(1);

pub(super) struct DirectReads {
    file: Arc<DirectFile>,
    /// A ring's task ends with its sender.
    #[expect(clippy::disallowed_types, reason = "the IDs have no order, and nothing iterates")]
    rings: Mutex<std::collections::HashMap<runtime::Id, mpsc::UnboundedSender<DirectRead>>>,
    hits_in_a_row: AtomicU32,
}

struct DirectRead {
    server: PeerServer,
    read: DiskRead,
    extents: Vec<Extent>,
    began: Instant,
}

impl AsRef<[Extent]> for DirectRead {
    fn as_ref(&self) -> &[Extent] {
        &self.extents
    }
}

impl PeerServer {
    /// Reads uncached data with `io_uring` from now on, and past the page cache unless it is in demand.
    ///
    /// # Errors
    /// If the store, its disk or the kernel do not allow that. Threads then go on reading through the page cache.
    pub fn read_directly(&self) -> io::Result<()> {
        let file = Arc::new(self.service().store().for_direct_reads()?);
        ReadRing::<DirectRead>::new(Arc::clone(&file))
            .map_err(|error| io::Error::other(format!("io_uring cannot be used: {error}")))?;
        let (rings, hits_in_a_row) = Default::default();
        let direct = self.inner.direct.get_or_init(|| DirectReads { file, rings, hits_in_a_row });
        direct.serve_on(&self.inner.runtime);
        self.service().progress().reads_directly = true;
        Ok(())
    }
}

impl DirectReads {
    /// Whether to try the page cache. That would start a wasteful read of what it lacks.
    pub(super) fn expects_hit(&self, service: &StoreService, request: &Request) -> bool {
        let are_cached = |all: Vec<Extent>| all.into_iter().all(|it| self.file.is_cached(it));
        self.hits_in_a_row.load(Ordering::Relaxed) >= TRUSTED_AFTER
            || service.extents(request).is_none_or(are_cached)
    }

    pub(super) fn count(&self, is_hit: bool) {
        let before = self.hits_in_a_row.load(Ordering::Relaxed);
        let now = if is_hit { TRUSTED_AFTER.min(before + 1) } else { 0 };
        // Threads share the counter, and writing it costs more than a wrong guess.
        if now != before {
            self.hits_in_a_row.store(now, Ordering::Relaxed);
        }
    }

    /// Begins a read, or returns it if it needs a thread.
    pub(super) fn begin(&self, server: &PeerServer, read: DiskRead) -> Option<DiskRead> {
        let service = server.service();
        let extents = service.extents(&read.request).filter(|it| !it.is_empty());
        let Some(extents) = extents.filter(|_| !service.wants_read_ahead(&read.request)) else {
            return Some(read);
        };
        let direct = DirectRead { server: server.clone(), read, extents, began: Instant::now() };
        let rings = self.rings.lock();
        let own = Handle::try_current().ok().and_then(|runtime| rings.get(&runtime.id()));
        match own.or_else(|| rings.get(&server.inner.runtime.id())) {
            Some(ring) => ring.send(direct).err().map(|refused| refused.0.read),
            None => Some(direct.read),
        }
    }

    /// Gives a ring to a runtime that serves connections. Others may be busy with slow work, and use that of the server.
    pub(super) fn serve_on(&self, runtime: &Handle) {
        self.rings.lock().entry(runtime.id()).or_insert_with(|| {
            let (sender, reads) = mpsc::unbounded_channel();
            match self.start_ring(runtime) {
                Ok(ring) => drop(runtime.spawn(drive(ring, reads))),
                Err(error) => {
                    tracing::warn!(%error, "a thread cannot use io_uring, and reads more slowly")
                }
            }
            sender
        });
    }

    fn start_ring(&self, runtime: &Handle) -> io::Result<AsyncFd<ReadRing<DirectRead>>> {
        let _entered = runtime.enter();
        let ring = ReadRing::new(Arc::clone(&self.file))?;
        // SAFETY: a ring owns its descriptor and never changes it, and `drive` never replaces the ring.
        Ok(unsafe { AsyncFd::register_with_interest(ring, Interest::READABLE) }?)
    }
}

/// Gives the kernel all reads that have arrived with one system call, and sends the replies of each connection with one.
async fn drive(
    mut ring: AsyncFd<ReadRing<DirectRead>>,
    mut reads: mpsc::UnboundedReceiver<DirectRead>,
) {
    let (mut arrived, mut outboxes) = (Vec::new(), Vec::new());
    loop {
        let is_refused = ring.get_mut().is_refused();
        tokio::select! {
            biased;
            ready = ring.readable() => match ready {
                Ok(mut ready) => ready.clear_ready(),
                // The runtime is shutting down.
                Err(_) => return,
            },
            count = reads.recv_many(&mut arrived, usize::MAX) => if count == 0 { return },
            () = sleep(RETRY_DELAY), if is_refused => {}
        }
        arrived.drain(..).for_each(|read| ring.get_mut().push(read));
        for (DirectRead { server, read, extents, began }, data) in ring.get_mut().advance() {
            let service = server.service();
            // A block may have been deleted meanwhile, and its slot reused.
            let Some(data) = data.filter(|_| service.extents(&read.request) == Some(extents))
            else {
                server.read_on_thread(read);
                continue;
            };
            outboxes.extend(read.responder.outbox());
            let (took, blocks) = (began.elapsed(), read.blocks());
            service.client_load.add_requests(blocks.into());
            service.client_load.add_wait(took);
            read.responder.reply(Ok(Response::Data(data)));
            server.end_turn(read.turn, took / blocks);
            server.start_reads();
        }
        outboxes.dedup_by(|one, other| Arc::ptr_eq(one, other));
        outboxes.drain(..).for_each(|outbox| outbox.flush());
    }
}
