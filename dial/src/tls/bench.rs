//! Compares our record layer with that of `rustls`: the same keys, ciphers and sockets, with both ends on one thread.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use uuid::Uuid;

use super::{Protocol, peer_tls};
use crate::Authority;
use crate::identity::ANY_PEER;

const ROUNDS: usize = 7;
const BYTES: usize = 256 << 20;

/// The median time of ours and of `rustls`, for 256 MiB in messages of `size` bytes.
pub async fn compare(size: usize) -> io::Result<[Duration; 2]> {
    let authority = Arc::new(Authority::generate().map_err(io::Error::other)?);
    let (client, server) = peer_tls(&[authority], Uuid::from_u128(7)).map_err(io::Error::other)?;
    let (near, far) = sockets().await?;
    let mut ours = tokio::try_join!(
        client.connect(near, ANY_PEER.to_owned(), Protocol::Data),
        server.accept(far, Protocol::Data)
    )?;
    let (near, far) = sockets().await?;
    let name = ServerName::try_from(ANY_PEER).map_err(io::Error::other)?;
    let mut theirs = tokio::try_join!(
        TlsConnector::from(client.config).connect(name, near),
        TlsAcceptor::from(server.authenticated).accept(far)
    )?;
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        times[0].push(transfer(&mut ours.0, &mut ours.1.0, size).await?);
        times[1].push(transfer(&mut theirs.0, &mut theirs.1, size).await?);
    }
    Ok(times.map(|mut times| *times.select_nth_unstable(ROUNDS / 2).1))
}

async fn sockets() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let near = TcpStream::connect(listener.local_addr()?).await?;
    near.set_nodelay(true)?;
    Ok((near, listener.accept().await?.0))
}

async fn transfer(
    from: &mut (impl AsyncWrite + Unpin),
    to: &mut (impl AsyncRead + Unpin),
    size: usize,
) -> io::Result<Duration> {
    let began = Instant::now();
    let send = async {
        let message = vec![7; size];
        for _ in 0..BYTES / size {
            from.write_all(&message).await?;
            from.flush().await?;
        }
        io::Result::Ok(())
    };
    let receive = async {
        let mut message = vec![0; size];
        for _ in 0..BYTES / size {
            to.read_exact(&mut message).await?;
        }
        Ok(())
    };
    tokio::try_join!(send, receive)?;
    Ok(began.elapsed())
}
