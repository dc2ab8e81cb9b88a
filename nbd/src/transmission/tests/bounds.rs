//! Tests of concurrency, order, limits, timeouts and shutdown.

use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use expect_test::expect;
use tokio::io::AsyncReadExt;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::{Client, SIZE, check, disk, transcript};
use crate::memory::MemoryDisk;
use crate::reservation::Budget;
use crate::transmission::{End, MAX_BYTES, MAX_REQUESTS};
use crate::wire::request::{CMD_FLUSH, CMD_READ, CMD_TRIM, CMD_WRITE, FLAG_FUA};
use crate::{Errno, Export, ExportError, ExportInfo, ReadPiece};

/// An export that records its requests in order, and blocks each of them until the test permits it
/// to continue.
pub(super) struct BlockingExport {
    inner: MemoryDisk,
    pub(super) permits: Semaphore,
    seen: Mutex<Vec<String>>,
}

impl BlockingExport {
    pub(super) fn new(size: u64) -> Arc<Self> {
        let permits = Semaphore::new(0);
        Arc::new(Self { inner: MemoryDisk::new(size), permits, seen: Mutex::default() })
    }

    fn seen(&self) -> Vec<String> {
        self.seen.lock().unwrap().clone()
    }

    async fn pass(&self, what: String) {
        self.seen.lock().unwrap().push(what);
        self.permits.acquire().await.unwrap().forget();
    }

    /// Waits until `count` requests have arrived.
    async fn wait_for(&self, count: usize) {
        let seen = async {
            while self.seen().len() < count {
                tokio::task::yield_now().await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(20), seen).await;
        assert!(waited.is_ok(), "waited for {count} requests, saw {:?}", self.seen());
    }
}

#[async_trait]
impl Export for BlockingExport {
    fn info(&self) -> ExportInfo {
        self.inner.info()
    }
    async fn read(&self, offset: u64, length: u32) -> Result<Vec<ReadPiece>, ExportError> {
        self.pass(format!("read {offset}")).await;
        self.inner.read(offset, length).await
    }
    async fn write(&self, offset: u64, data: Bytes, fua: bool) -> Result<(), ExportError> {
        self.pass(format!("write {offset}")).await;
        self.inner.write(offset, data, fua).await
    }
    async fn flush(&self) -> Result<(), ExportError> {
        self.pass("flush".into()).await;
        Err(ExportError::new(Errno::Io, "the disk failed"))
    }
    async fn trim(&self, offset: u64, length: u64, _: bool) -> Result<(), ExportError> {
        self.pass(format!("trim {offset}+{length}")).await;
        Ok(())
    }
    async fn write_zeroes(&self, o: u64, l: u64, f: bool, n: bool) -> Result<(), ExportError> {
        self.inner.write_zeroes(o, l, f, n).await
    }
    async fn close(&self) {}
}

#[tokio::test]
async fn requests_start_in_order_and_run_concurrently() {
    let export = BlockingExport::new(SIZE);
    let mut client = Client::new(export.clone(), true);
    for i in 0..40 {
        client.write(0, i * 512, &[7; 512]).await;
    }
    client.send(CMD_FLUSH, 0, 0, 0).await;
    export.wait_for(41).await;
    let expected: Vec<_> = (0..40).map(|i| format!("write {}", i * 512)).collect();
    assert_eq!(export.seen()[..40], expected[..]);
    assert_eq!(export.seen()[40], "flush");
    export.permits.add_permits(41);
    let (replies, _) = client.finish().await;
    let replies = transcript(&replies, 0);
    assert_eq!(replies.lines().count(), 41);
    assert!(replies.contains("41: chunk done error 5: input/output error"), "{replies}");
}

#[tokio::test]
async fn the_number_of_requests_in_flight_is_limited() {
    let export = BlockingExport::new(SIZE);
    let mut client = Client::new(export.clone(), false);
    for _ in 0..MAX_REQUESTS + 50 {
        client.send(CMD_READ, 0, 0, 512).await;
    }
    export.wait_for(MAX_REQUESTS).await;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(export.seen().len(), MAX_REQUESTS);
    export.permits.add_permits(MAX_REQUESTS + 50);
    let (replies, _) = client.finish().await;
    assert_eq!(transcript(&replies, 512).lines().count(), MAX_REQUESTS + 50);
}

#[tokio::test]
async fn the_number_of_bytes_in_flight_is_limited() {
    let export = BlockingExport::new(1 << 30);
    let mut client = Client::with_pipe(export.clone(), true, 64 << 20);
    for _ in 0..4 {
        client.send(CMD_READ, 0, 0, 32 << 20).await;
    }
    export.wait_for(2).await;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(export.seen().len(), 2, "two reads are {MAX_BYTES} bytes");
    export.permits.add_permits(4);
    export.wait_for(4).await;
    let (replies, end) = client.finish().await;
    assert!(matches!(end, End::Disconnected), "{end}");
    assert_eq!(transcript(&replies, 0).matches("1: chunk done").count(), 1);
}

/// Lets all tasks run until they wait.
async fn settle() {
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
}

/// Nothing else wakes a connection that has no requests in flight.
#[tokio::test(start_paused = true)]
async fn a_request_starts_as_soon_as_another_connection_frees_memory() {
    let budget = Budget::new(8 << 20);
    let export = BlockingExport::new(1 << 30);
    let [mut first, mut second] =
        [(); 2].map(|()| Client::with_budget(export.clone(), true, 1 << 20, &budget));
    first.send(CMD_READ, 0, 0, 8 << 20).await;
    export.wait_for(1).await;
    second.send(CMD_READ, 0, 0, 8 << 20).await;
    settle().await;
    assert_eq!(export.seen().len(), 1, "the budget is used up");
    let start = Instant::now();
    export.permits.add_permits(2);
    second.finish().await;
    assert_eq!(start.elapsed(), Duration::ZERO);
}

/// The kernel sends reads behind writes that wait for space.
#[tokio::test(start_paused = true)]
async fn writes_that_wait_for_long_do_not_keep_out_reads() {
    let export = BlockingExport::new(1 << 30);
    let mut client = Client::with_budget(export.clone(), false, 256 << 20, &Budget::new(8 << 20));
    for _ in 0..100 {
        client.write(0, 0, &[7; 1 << 20]).await;
    }
    client.send(CMD_READ, 0, 512, 512).await;
    settle().await;
    assert!(export.seen().len() < 12, "{}", export.seen().len());
    assert!(!client.progress.check());
    settle().await;
    assert!(export.seen().len() < 12, "the writes have just begun");
    assert!(client.progress.check());
    export.wait_for(101).await;
    assert_eq!(export.seen()[100], "read 512");
    export.permits.add_permits(101);
    client.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_is_never_idle_does_not_keep_the_memory() {
    let budget = Budget::new(8 << 20);
    let export = BlockingExport::new(1 << 30);
    let [mut busy, mut other] =
        [(); 2].map(|()| Client::with_budget(export.clone(), true, 1 << 20, &budget));
    for _ in 0..20 {
        busy.send(CMD_READ, 0, 0, 4 << 20).await;
    }
    export.wait_for(2).await;
    settle().await;
    other.send(CMD_READ, 0, 512, 4 << 20).await;
    settle().await;
    // The busy connection's next request came first, then it is the other's turn.
    for _ in 0..2 {
        export.permits.add_permits(1);
        settle().await;
    }
    assert_eq!(export.seen(), ["read 0", "read 0", "read 0", "read 512"]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_is_disconnected_when_others_need_its_memory() {
    let budget = Budget::new(4 << 20);
    let disk = Arc::new(MemoryDisk::new(4 << 20));
    disk.write(0, Bytes::from(vec![7; 4 << 20]), false).await.unwrap();
    let connect = |pipe| Client::with_budget(disk.clone(), true, pipe, &budget);
    let read_slowly = |mut client: Client| async move {
        client.send(CMD_READ, 0, 0, 4 << 20).await;
        while matches!(client.stream.read(&mut [0; 500]).await, Ok(1..)) {
            sleep(Duration::from_secs(1)).await;
        }
        client.served.await.unwrap()
    };
    let slow = tokio::spawn(read_slowly(connect(4096)));
    sleep(Duration::from_secs(600)).await;
    assert!(!slow.is_finished(), "nobody else needs the memory");
    let mut other = connect(8 << 20);
    other.send(CMD_READ, 0, 0, 4 << 20).await;
    let served = timeout(Duration::from_secs(90), other.finish()).await;
    let (reply, _) = served.expect("the other connection gets the memory");
    assert!(reply.len() > 4 << 20);
    let end = slow.await.unwrap();
    assert!(matches!(end, End::Stalled), "{end}");
}

/// A client that can reconnect repeats requests without a reply, but reports an error to its user.
#[tokio::test]
async fn a_shutdown_finishes_requests_in_flight_and_leaves_later_ones_unanswered() {
    let export = BlockingExport::new(SIZE);
    let mut client = Client::new(export.clone(), false);
    client.write(0, 0, &[7; 512]).await;
    export.wait_for(1).await;
    client.shutdown.cancel();
    client.write(0, 0, &[8; 512]).await;
    client.send(CMD_FLUSH, 0, 0, 0).await;
    export.permits.add_permits(9);
    check(
        &client.rest().await,
        0,
        &expect![[r#"
            1: simple 0
            the server is shutting down
        "#]],
    );
    assert_eq!(export.seen(), ["write 0"]);
}

#[tokio::test]
async fn long_ranges_are_processed_in_slices_until_a_shutdown() {
    let export = BlockingExport::new(1 << 40);
    let mut client = Client::new(export.clone(), false);
    client.send(CMD_TRIM, FLAG_FUA, 512, u64::from(u32::MAX) - 511).await;
    export.wait_for(1).await;
    export.permits.add_permits(3);
    export.wait_for(4).await;
    assert_eq!(export.seen()[1], format!("trim {}+{}", 512 + (128 << 20), 128 << 20));
    client.shutdown.cancel();
    export.permits.add_permits(1);
    check(
        &client.rest().await,
        0,
        &expect![[r#"
            the server is shutting down
        "#]],
    );
}

#[tokio::test(start_paused = true)]
async fn a_client_that_receives_no_replies_is_disconnected() {
    let disk = disk();
    disk.write(0, Bytes::from(vec![7; 1 << 20]), false).await.unwrap();
    let mut client = Client::with_pipe(disk, false, 4096);
    client.send(CMD_READ, 0, 0, 1 << 20).await;
    let end = Pin::new(&mut client.served).await.unwrap();
    assert!(matches!(end, End::Stalled), "{end}");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stalls_during_a_request_is_disconnected_but_not_an_idle_one() {
    let mut idle = Client::new(disk(), false);
    let mut client = Client::new(disk(), false);
    client.send(CMD_WRITE, 0, 0, 512).await;
    let end = Pin::new(&mut client.served).await.unwrap();
    assert!(matches!(end, End::Stalled), "{end}");
    tokio::time::sleep(Duration::from_secs(3600)).await;
    idle.send(CMD_FLUSH, 0, 0, 0).await;
    let (replies, end) = idle.finish().await;
    assert_eq!(transcript(&replies, 0), "1: simple 0\n");
    assert!(matches!(end, End::Disconnected), "{end}");
}
