//! A socket that follows its connection to another runtime. Otherwise the former thread would still be woken for its events:
//! tokio registers a socket with the runtime that is current in `from_std`.

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use super::ThreadMigration;

pub(crate) trait Socket:
    AsyncRead + AsyncWrite + AsFd + Unpin + Send + Sized + 'static
{
    fn register(socket: OwnedFd) -> io::Result<Self>;
    fn deregister(self) -> io::Result<OwnedFd>;
}

macro_rules! socket {
    ($stream:ty) => {
        impl Socket for $stream {
            fn register(socket: OwnedFd) -> io::Result<Self> {
                Self::from_std(socket.into())
            }

            fn deregister(self) -> io::Result<OwnedFd> {
                self.into_std().map(OwnedFd::from)
            }
        }
    };
}

socket!(TcpStream);
socket!(UnixStream);

pub(crate) struct Movable<S> {
    stream: S,
    /// The descriptor from before the first move. The siblings of the connection watch it.
    first: Option<OwnedFd>,
    migration: Arc<ThreadMigration>,
    moves: u64,
}

impl<S: Socket> Movable<S> {
    pub(crate) fn new(stream: S, migration: &Arc<ThreadMigration>) -> Self {
        Self { stream, first: None, migration: Arc::clone(migration), moves: 0 }
    }

    /// The stream, on the current runtime.
    fn here(&mut self) -> io::Result<Pin<&mut S>> {
        let moves = self.migration.moves.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.moves, moves) != moves {
            match self.stream.as_fd().try_clone_to_owned().and_then(S::register) {
                Ok(new) => {
                    let old = std::mem::replace(&mut self.stream, new).deregister()?;
                    self.first.get_or_insert(old);
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot move a socket; its connection is slower")
                }
            }
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: Socket> AsyncRead for Movable<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.here()?.poll_read(cx, buffer)
    }
}

impl<S: Socket> AsyncWrite for Movable<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.here()?.poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.here()?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.here()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.here()?.poll_shutdown(cx)
    }
}
