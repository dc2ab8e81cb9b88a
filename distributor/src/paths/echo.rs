//! Sends full-sized packets to a peer and back, over a connection that carries nothing else.

use std::io;
use std::time::Duration;

use futures::future::join_all;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use torus_dial::{MeteredSocket, TcpCounts};

use super::history::Finding;
use crate::protocol::frame::{self, FrameReader, Head};
use crate::protocol::hello::{Hello, Welcome};
use crate::{Identity, Request};

const TIMEOUT: Duration = Duration::from_secs(2);
/// Common MTUs: Ethernet, PPPoE, VXLAN, WireGuard, other tunnels, and the minimums of IPv6 and IPv4.
const PACKET_SIZES: [u32; 7] = [1500, 1492, 1450, 1420, 1400, 1280, 576];

#[derive(Default)]
pub(super) struct Echo(Option<Line>);

struct Line {
    socket: MeteredSocket,
    replies: FrameReader<Box<dyn AsyncRead + Send + Unpin>>,
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    counted: TcpCounts,
}

/// Why a probe connection could not be opened.
enum Failure {
    NoConnection,
    Refused,
    NoAnswer,
}

impl Echo {
    pub(super) async fn probe(&mut self, to: Identity, address: &str) -> Finding {
        let mut line = match self.0.take() {
            Some(mut line) => match timeout(TIMEOUT, line.exchange()).await {
                Ok(Ok(())) => line,
                Err(_) if line.socket.counts().is_ok_and(|it| it.is_unacknowledged) => {
                    return Finding::Broke;
                }
                _ => return Finding::Unknown,
            },
            None => match Line::open(to, address, None).await {
                Ok(line) => line,
                Err(Failure::NoConnection) => return Finding::Unreachable,
                Err(Failure::Refused) => return Finding::Unknown,
                Err(Failure::NoAnswer) => return try_sizes(to, address).await,
            },
        };
        let Ok(now) = line.socket.counts() else { return Finding::Unknown };
        let before = std::mem::replace(&mut line.counted, now);
        self.0 = Some(line);
        let sent = now.sent.wrapping_sub(before.sent);
        let lost = now.lost.saturating_sub(before.lost);
        Finding::Answered(TcpCounts { sent, lost, ..now })
    }
}

/// Tries smaller packets, and full-sized ones again: the daemon may only have been busy.
async fn try_sizes(to: Identity, address: &str) -> Finding {
    let sizes = [None].into_iter().chain(PACKET_SIZES.map(Some));
    let tries = sizes.map(|size| async move {
        let mtu = Line::open(to, address, size).await.ok()?.socket.counts().ok()?.mtu;
        Some(size.filter(|size| *size < mtu))
    });
    let largest = join_all(tries).await.into_iter().flatten().next();
    largest.flatten().map_or(Finding::Unknown, Finding::OnlyUpTo)
}

impl Line {
    /// Connects, and makes the first exchange.
    async fn open(to: Identity, address: &str, packet_bytes: Option<u32>) -> Result<Self, Failure> {
        let Ok(Ok(socket)) = timeout(TIMEOUT, MeteredSocket::connect(address, packet_bytes)).await
        else {
            return Err(Failure::NoConnection);
        };
        // The handshakes and the slow start of TCP take several round trips.
        let distance = socket.counts().map_or(Duration::ZERO, |it| 8 * it.round_trip);
        let greeted = timeout(TIMEOUT + distance, Self::greet(socket, to)).await;
        greeted.map_err(|_| Failure::NoAnswer)?.map_err(|_| Failure::Refused)
    }

    async fn greet(socket: MeteredSocket, to: Identity) -> io::Result<Self> {
        let (mut reader, mut writer) = socket.secure(to.peer.0).await?;
        let hello = Hello { cluster: *to.cluster.as_bytes(), peer: Some(to.peer) };
        writer.write_all(&hello.encode()).await?;
        writer.flush().await?;
        // After a refusal the peer closes the connection, so the exchange fails.
        reader.read_exact(&mut [0; Welcome::LEN]).await?;
        let replies = FrameReader::new(reader, 0);
        let mut line = Self { socket, replies, writer, counted: TcpCounts::default() };
        line.exchange().await?;
        Ok(line)
    }

    async fn exchange(&mut self) -> io::Result<()> {
        let (op, flags, body) = Request::Probe { sync: false }.encode();
        let request = frame::encode(Head { op, flags, status: 0, id: 1 }, body).concat();
        self.writer.write_all(&request).await?;
        self.writer.flush().await?;
        while self.replies.buffered().map_err(io::Error::other)?.is_none() {
            if !self.replies.fill().await? {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }
}
