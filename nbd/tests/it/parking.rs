//! A connection goes from one server to the next.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::sync::mpsc::unbounded_channel;
use tokio_util::sync::CancellationToken;
use torus_nbd::{
    Export, ExportError, ExportInfo, Exports, Listener, OpenError, Parked, ReadPiece, Server,
    ServerOptions,
};

use crate::serving::{Serving, option, request};

/// One empty disk. It cannot be resumed while `stuck` is set.
#[derive(Clone, Default)]
struct Empty {
    stuck: Option<Arc<Notify>>,
}

#[async_trait]
impl Export for Empty {
    fn info(&self) -> ExportInfo {
        ExportInfo::new(4096)
    }
    async fn read(&self, _: u64, length: u32) -> Result<Vec<ReadPiece>, ExportError> {
        Ok(vec![ReadPiece::Hole(length)])
    }
    async fn write(&self, _: u64, _: Bytes, _: bool) -> Result<(), ExportError> {
        Ok(())
    }
    async fn flush(&self) -> Result<(), ExportError> {
        Ok(())
    }
    async fn trim(&self, _: u64, _: u64, _: bool) -> Result<(), ExportError> {
        Ok(())
    }
    async fn write_zeroes(&self, _: u64, _: u64, _: bool, _: bool) -> Result<(), ExportError> {
        Ok(())
    }
    fn park(&self) -> Option<Vec<u8>> {
        Some(b"token".into())
    }
    async fn close(&self) {}
}

#[async_trait]
impl Exports for Empty {
    async fn list(&self) -> Result<Vec<String>, ExportError> {
        Ok(vec!["disk".to_owned()])
    }
    async fn info(&self, _: &str) -> Result<ExportInfo, OpenError> {
        Ok(Export::info(self))
    }
    async fn open(&self, _: &str, _: &[String]) -> Result<Arc<dyn Export>, OpenError> {
        Ok(Arc::new(self.clone()))
    }
    async fn resume(
        &self,
        name: &str,
        _: &[String],
        token: &[u8],
    ) -> Result<Arc<dyn Export>, OpenError> {
        assert_eq!((name, token), ("disk", &b"token"[..]));
        let Some(stuck) = &self.stuck else { return self.open(name, &[]).await };
        stuck.notify_one();
        Err(OpenError::InUse { by: "another".to_owned() })
    }
}

/// Starts the next server, which takes over a connection. Returns the token that stops it.
async fn take_over(parked: Parked, exports: Empty, options: &ServerOptions) -> CancellationToken {
    let listener = Listener::tcp("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let (exports, stop) = (Arc::new(exports), CancellationToken::new());
    let serving =
        Server::serve_parked(listener, vec![parked], exports, stop.clone(), options.clone());
    tokio::spawn(serving);
    stop
}

#[tokio::test]
async fn a_handshake_outlasts_a_restart_and_a_server_that_cannot_open_its_export() {
    let (sender, mut parked) = unbounded_channel();
    let options = ServerOptions { parking: Some(sender), ..ServerOptions::default() };
    let first = Serving::start(Arc::new(Empty::default()), options.clone()).await;
    let mut client = first.connect().await;
    first.shutdown.cancel();
    client.write_all(&option(3, 1, b"disk")).await.unwrap();
    client.read_exact(&mut [0; 10]).await.unwrap();
    first.stop().await;
    client.write_all(&request(3, 9, 0, 0)).await.unwrap();

    let stuck = Arc::new(Notify::new());
    let stop =
        take_over(parked.try_recv().unwrap(), Empty { stuck: Some(stuck.clone()) }, &options).await;
    stuck.notified().await;
    stop.cancel();

    take_over(parked.recv().await.unwrap(), Empty::default(), &options).await;
    assert_eq!(client.read_u128().await.unwrap(), 0x6744_6698 << 96 | 9);
}

#[tokio::test]
async fn the_requests_of_a_client_that_has_ended_meanwhile_are_dropped() {
    let (sender, mut parked) = unbounded_channel();
    let options = ServerOptions { parking: Some(sender), ..ServerOptions::default() };
    let first = Serving::start(Arc::new(Empty::default()), options.clone()).await;
    let mut client = first.connect().await;
    client.write_all(&option(3, 1, b"disk")).await.unwrap();
    client.read_exact(&mut [0; 10]).await.unwrap();
    first.stop().await;
    client.write_all(&request(3, 9, 0, 0)).await.unwrap();
    client.shutdown().await.unwrap();

    take_over(parked.try_recv().unwrap(), Empty::default(), &options).await;
    assert!(client.read_u8().await.is_err(), "the request was answered");
}
