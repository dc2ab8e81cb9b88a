//! A connection goes from one server to the next.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;
use tokio::sync::mpsc::unbounded_channel;
use tokio_util::sync::CancellationToken;
use torus_nbd::{
    Export, ExportError, ExportInfo, Exports, Listener, OpenError, ReadPiece, Server, ServerOptions,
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

#[tokio::test]
async fn a_handshake_outlasts_a_restart_and_a_server_that_cannot_open_its_export() {
    let (sender, mut parked) = unbounded_channel();
    let options = ServerOptions { parking: Some(sender), ..ServerOptions::default() };
    let serve = async |connection, exports: Empty, stop: CancellationToken| {
        let listener = Listener::tcp("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let (exports, options) = (Arc::new(exports), options.clone());
        tokio::spawn(Server::serve_parked(listener, vec![connection], exports, stop, options));
    };
    let first = Serving::start(Arc::new(Empty::default()), options.clone()).await;
    let mut client = first.connect().await;
    first.shutdown.cancel();
    client.write_all(&option(3, 1, b"disk")).await.unwrap();
    client.read_exact(&mut [0; 10]).await.unwrap();
    first.stop().await;
    client.write_all(&request(3, 9, 0, 0)).await.unwrap();

    let (stuck, stop) = (Arc::new(Notify::new()), CancellationToken::new());
    serve(parked.try_recv().unwrap(), Empty { stuck: Some(stuck.clone()) }, stop.clone()).await;
    stuck.notified().await;
    stop.cancel();

    serve(parked.recv().await.unwrap(), Empty::default(), CancellationToken::new()).await;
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

    let listener = Listener::tcp("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let (parked, exports) = (vec![parked.try_recv().unwrap()], Arc::new(Empty::default()));
    let stop = CancellationToken::new();
    tokio::spawn(Server::serve_parked(listener, parked, exports, stop, options));
    assert!(client.read_u8().await.is_err(), "the request was answered");
}
