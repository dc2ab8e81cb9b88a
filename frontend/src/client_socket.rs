//! The client's end of a Unix connection, which outlives the server's. The messages are those of sock_diag(7).

use std::os::fd::AsRawFd;

use bytes::{Buf, BufMut};
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLMSG_ERROR: u16 = 2;
const NLM_F_REQUEST: u16 = 1;
const UDIAG_SHOW_PEER: u32 = 4;
const UNIX_DIAG_PEER: u16 = 2;
const ANY_COOKIE: u64 = u64::MAX;
const REQUEST_BYTES: u32 = 40;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientSocket {
    pub(crate) inode: u32,
    /// Unlike the inode, the kernel never reuses it.
    pub(crate) cookie: u64,
}

impl ClientSocket {
    /// The other end of the socket with this inode; `None` if it is closed already.
    pub(crate) fn opposite(own: u64) -> nix::Result<Option<Self>> {
        let own = u32::try_from(own).or(Err(Errno::EOVERFLOW))?;
        let Some(inode) = describe(own)?.ok_or(Errno::ENOENT)?.peer else { return Ok(None) };
        Ok(describe(inode)?.map(|Description { cookie, .. }| Self { inode, cookie }))
    }

    pub(crate) fn is_open(self) -> nix::Result<bool> {
        Ok(describe(self.inode)?.is_some_and(|it| it.cookie == self.cookie))
    }
}

struct Description {
    cookie: u64,
    peer: Option<u32>,
}

/// `None` if this network namespace has no such socket, or the kernel lacks the module `unix_diag`.
fn describe(inode: u32) -> nix::Result<Option<Description>> {
    let kernel = socket(
        AddressFamily::Netlink,
        SockType::Raw,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::NetlinkSockDiag,
    )?;
    send(kernel.as_raw_fd(), &request(inode), MsgFlags::empty())?;
    // The kernel has answered by now.
    let mut reply = [0; 128];
    recv(kernel.as_raw_fd(), &mut reply, MsgFlags::MSG_DONTWAIT)?;
    // A `nlmsghdr` and a `unix_diag_msg` of 16 bytes each, and then the attribute that was asked for.
    let at = |offset: usize| &reply[offset..];
    if at(4).get_u16_ne() == NLMSG_ERROR {
        let error = Errno::from_raw(-at(16).get_i32_ne());
        return if error == Errno::ENOENT { Ok(None) } else { Err(error) };
    }
    let peer = (at(34).get_u16_ne() == UNIX_DIAG_PEER).then(|| at(36).get_u32_ne());
    Ok(Some(Description { cookie: at(24).get_u64_ne(), peer: peer.filter(|inode| *inode != 0) }))
}

fn request(inode: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.put_u32_ne(REQUEST_BYTES);
    bytes.put_u16_ne(SOCK_DIAG_BY_FAMILY);
    bytes.put_u16_ne(NLM_F_REQUEST);
    bytes.put_u64_ne(0); // the sequence number and the port
    bytes.put_slice(&[AddressFamily::Unix as u8, 0, 0, 0]);
    bytes.put_u32_ne(u32::MAX); // any state
    bytes.put_u32_ne(inode);
    bytes.put_u32_ne(UDIAG_SHOW_PEER);
    bytes.put_u64_ne(ANY_COOKIE);
    bytes
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn it_is_open_until_the_client_closes_it() {
        let (server, client) = UnixStream::pair().unwrap();
        let socket = ClientSocket::opposite(nix::sys::stat::fstat(&server).unwrap().st_ino)
            .unwrap()
            .unwrap();
        drop(server);
        assert_eq!(socket.is_open(), Ok(true));
        assert_eq!(ClientSocket { cookie: socket.cookie + 1, ..socket }.is_open(), Ok(false));
        drop(client);
        assert_eq!(socket.is_open(), Ok(false));
    }
}
