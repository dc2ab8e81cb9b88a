//! Sends sockets to another process, which may be of another version.
//!
//! Each is the byte 1 with the socket attached (`SCM_RIGHTS` in unix(7)), the length of its state in eight bytes, big-endian, and
//! the state. The byte 0 ends the list.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use torus_nbd::Parked;

const END: u8 = 0;
const SOCKET: u8 = 1;

pub(super) async fn send(
    stream: &mut UnixStream,
    socket: BorrowedFd<'_>,
    state: &[u8],
) -> io::Result<()> {
    let send_socket = || {
        let (data, sockets) = ([IoSlice::new(&[SOCKET])], [socket.as_raw_fd()]);
        let attached = [ControlMessage::ScmRights(&sockets)];
        Ok(sendmsg::<()>(stream.as_raw_fd(), &data, &attached, MsgFlags::MSG_NOSIGNAL, None)?)
    };
    stream.async_io(Interest::WRITABLE, send_socket).await?;
    stream.write_u64(state.len() as u64).await?;
    stream.write_all(state).await
}

pub(super) async fn end(stream: &mut UnixStream) -> io::Result<()> {
    stream.write_u8(END).await
}

/// `None` at the end of the list. A list that is cut off is an error.
pub(super) async fn receive(stream: &mut UnixStream) -> io::Result<Option<Parked>> {
    let socket = match stream.async_io(Interest::READABLE, || receive_byte(stream)).await? {
        (END, None) => return Ok(None),
        (SOCKET, Some(socket)) => socket,
        _ => return Err(ErrorKind::InvalidData.into()),
    };
    let (length, mut state) = (stream.read_u64().await?, Vec::new());
    if stream.take(length).read_to_end(&mut state).await? as u64 != length {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    Ok(Some(Parked { socket, state }))
}

fn receive_byte(stream: &UnixStream) -> io::Result<(u8, Option<OwnedFd>)> {
    let (mut byte, mut space) = ([0], nix::cmsg_space!(RawFd));
    let mut data = [IoSliceMut::new(&mut byte)];
    let flags = MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(stream.as_raw_fd(), &mut data, Some(&mut space), flags)?;
    if message.bytes == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    let mut socket = None;
    for attached in message.cmsgs()? {
        let ControlMessageOwned::ScmRights(sockets) = attached else { continue };
        for received in sockets {
            // SAFETY: the kernel has just opened it for this process.
            socket = Some(unsafe { OwnedFd::from_raw_fd(received) });
        }
    }
    Ok((byte[0], socket))
}
