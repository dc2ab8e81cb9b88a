//! A connection that tests a path: the size of its packets can be limited, and the kernel says what became of them.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpSocket, TcpStream};
use uuid::Uuid;

use crate::security::secure_for_data;
use crate::{Halves, tcp_by};

#[derive(Debug)]
pub struct MeteredSocket(std::net::TcpStream);

/// From `TCP_INFO`, see tcp(7). The counts are for the whole life of the connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpCounts {
    pub round_trip: Duration,
    pub shortest_round_trip: Duration,
    pub sent: u32,
    /// Packets that were sent again, except those that then arrived twice.
    pub lost: u32,
    /// Whether the other host has failed to acknowledge a packet. Its kernel does that even if the program hangs.
    pub is_unacknowledged: bool,
    pub mtu: u32,
}

impl MeteredSocket {
    /// Connects to `HOST:PORT`. `packet_bytes` limits the packets in both directions.
    pub async fn connect(address: &str, packet_bytes: Option<u32>) -> io::Result<Self> {
        let connect = |address: SocketAddr| async move {
            // The headers of IP and TCP, without options (RFC 6691).
            let (socket, headers) = match address {
                SocketAddr::V4(_) => (TcpSocket::new_v4()?, 40),
                SocketAddr::V6(_) => (TcpSocket::new_v6()?, 60),
            };
            if let Some(bytes) = packet_bytes {
                setsockopt(&socket, sockopt::TcpMaxSeg, &bytes.saturating_sub(headers))?;
            }
            socket.connect(address).await
        };
        Ok(Self(tcp_by(address.to_owned(), connect).await?.into_std()?))
    }

    /// Begins the data protocol with this peer.
    pub async fn secure(&self, peer: Uuid) -> io::Result<Halves> {
        secure_for_data(TcpStream::from_std(self.0.try_clone()?)?, peer).await
    }

    pub fn counts(&self) -> io::Result<TcpCounts> {
        let mut length = size_of::<libc::tcp_info>().try_into().map_err(io::Error::other)?;
        // SAFETY: the struct has only integers, and the kernel writes at most `length` bytes of it.
        let (result, info) = unsafe {
            let mut info: libc::tcp_info = std::mem::zeroed();
            let (socket, to) = (self.0.as_raw_fd(), (&raw mut info).cast());
            (libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, to, &raw mut length), info)
        };
        nix::errno::Errno::result(result)?;
        Ok(TcpCounts {
            round_trip: Duration::from_micros(info.tcpi_rtt.into()),
            shortest_round_trip: Duration::from_micros(info.tcpi_min_rtt.into()),
            sent: info.tcpi_data_segs_out,
            lost: info.tcpi_total_retrans.saturating_sub(info.tcpi_dsack_dups),
            is_unacknowledged: info.tcpi_retransmits > 0,
            mtu: info.tcpi_pmtu,
        })
    }
}
