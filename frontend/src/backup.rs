//! A backup as a read-only NBD export. It reads from the store only what clients ask for.
//!
//! A store belongs to one thread, so the connections send their requests to the task that has it.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, stream};
use tokio::sync::{mpsc, oneshot};
use torus_backup::{BackupReader, Error};
use torus_client::Failure;
use torus_client::backups::offline::{self, Backup};
use torus_client::observer::Observer;
use torus_nbd::{
    Errno, Export, ExportError, ExportInfo, Exports, Extent, OpenError, ReadPiece, ServerOptions,
};

use crate::export::piece;
use crate::sockets::Sockets;

/// Requests that are served at the same time.
const REQUESTS: usize = 16;

type Reply<T> = oneshot::Sender<Result<Vec<T>, ExportError>>;

enum Request {
    Read { offset: u64, length: u32, reply: Reply<ReadPiece> },
    Status { offset: u64, reply: Reply<Extent> },
}

#[derive(Clone)]
struct BackupExport {
    /// The volume, the backup, and the empty name of the default export.
    names: [String; 3],
    info: ExportInfo,
    requests: mpsc::Sender<Request>,
}

/// Serves until the process is stopped.
pub async fn run(
    backup: &Backup,
    sockets: Sockets,
    observer: &dyn Observer,
) -> Result<(), Failure> {
    let limits = ServerOptions { tls: sockets.tls().await?, ..ServerOptions::default() };
    let listeners = sockets.listen().await?;
    let (store, backup) = backup.open(observer).await?;
    let (reader, stop) = (offline::reader(&store, &backup).await?, observer.stop()?);
    let (requests, mut received) = mpsc::channel(REQUESTS);
    let description = format!("backup {}", backup.name());
    let info = ExportInfo {
        read_only: true,
        multi_conn: true,
        description,
        ..ExportInfo::new(reader.size())
    };
    let names = [backup.volume.name.clone(), backup.name(), String::new()];
    let clients = listeners.announce(&[backup.name()]).await?;
    let answering = stream::poll_fn(|context| received.poll_recv(context))
        .for_each_concurrent(REQUESTS, |request| answer(&reader, request, observer));
    let serving =
        clients.serve(Vec::new(), Arc::new(BackupExport { names, info, requests }), &stop, limits);
    tokio::select! {
        () = serving => Ok(()),
        () = answering => Ok(()),
    }
}

async fn answer(reader: &BackupReader<'_>, request: Request, observer: &dyn Observer) {
    let refuse = |error: Error| {
        observer.warn(&format!("A read has failed: {}.", error.line()));
        ExportError::new(Errno::Io, error)
    };
    // The client may have gone.
    match request {
        Request::Read { offset, length, reply } => {
            let parts = reader.read(offset, length).await.map_err(refuse);
            drop(reply.send(parts.map(|parts| parts.into_iter().map(piece).collect())));
        }
        Request::Status { offset, reply } => {
            drop(reply.send(extents(reader, offset).await.map_err(refuse)))
        }
    }
}

async fn extents(reader: &BackupReader<'_>, offset: u64) -> Result<Vec<Extent>, Error> {
    let ((data, end), mut position, mut extents) =
        (reader.data_from(offset).await?, offset, Vec::new());
    for range in data.into_iter().chain(Some(end..end)) {
        let [start, end] = [range.start, range.end].map(|at| at.min(reader.size()));
        extents.push(Extent { length: start - position, status: Extent::HOLE | Extent::ZERO });
        extents.push(Extent { length: end - start, status: 0 });
        position = end;
    }
    extents.retain(|extent| extent.length > 0);
    Ok(extents)
}

impl BackupExport {
    async fn ask<T>(
        &self,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> Result<Vec<T>, ExportError> {
        let (reply, answer) = oneshot::channel();
        self.requests.send(request(reply)).await.map_err(|_| Errno::ShuttingDown)?;
        answer.await.map_err(|_| Errno::ShuttingDown)?
    }
}

#[async_trait]
impl Exports for BackupExport {
    async fn list(&self) -> Result<Vec<String>, ExportError> {
        Ok(vec![self.names[1].clone()])
    }

    async fn info(&self, name: &str) -> Result<ExportInfo, OpenError> {
        self.names.iter().any(|it| it == name).then(|| self.info.clone()).ok_or(OpenError::Unknown)
    }

    async fn open(&self, name: &str, _: &[String]) -> Result<Arc<dyn Export>, OpenError> {
        Exports::info(self, name).await?;
        Ok(Arc::new(self.clone()))
    }
}

#[async_trait]
impl Export for BackupExport {
    fn info(&self) -> ExportInfo {
        self.info.clone()
    }

    async fn read(&self, offset: u64, length: u32) -> Result<Vec<ReadPiece>, ExportError> {
        self.ask(|reply| Request::Read { offset, length, reply }).await
    }

    async fn block_status(&self, _: &str, offset: u64, _: u64) -> Result<Vec<Extent>, ExportError> {
        self.ask(|reply| Request::Status { offset, reply }).await
    }

    async fn write(&self, _: u64, _: Bytes, _: bool) -> Result<(), ExportError> {
        Err(Errno::NotPermitted.into())
    }

    async fn trim(&self, _: u64, _: u64, _: bool) -> Result<(), ExportError> {
        Err(Errno::NotPermitted.into())
    }

    async fn write_zeroes(&self, _: u64, _: u64, _: bool, _: bool) -> Result<(), ExportError> {
        Err(Errno::NotPermitted.into())
    }

    async fn flush(&self) -> Result<(), ExportError> {
        Ok(())
    }

    async fn close(&self) {}
}
