//! Reads an export of an NBD server. Names and numbers are those of the protocol's `doc/proto.md`, as in `nbd/src/wire`.
//!
//! There is one connection with one request at a time: qemu-nbd accepts one client unless it is told otherwise.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use torus_base::Foreign;

use crate::error::Cause;

const PORT: u16 = 10809;
const FLAG_FIXED_NEWSTYLE: u32 = 1;
const OPT_GO: u32 = 7;
const OPT_STRUCTURED_REPLY: u32 = 8;
const OPT_SET_META_CONTEXT: u32 = 10;
const INFO_EXPORT: [u8; 2] = [0, 0];
const INFO_BLOCK_SIZE: [u8; 2] = [0, 3];
/// Section "Size constraints": the largest request of a server that does not say, and the largest alignment.
const LENGTH_MAX: u32 = 32 << 20;
const ALIGNMENT_MAX: u32 = 64 << 10;
const REP_ACK: u32 = 1;
const REP_ERROR: u32 = 1 << 31;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const SIMPLE_REPLY_MAGIC: u32 = 0x6744_6698;
const STRUCTURED_REPLY_MAGIC: u32 = 0x668e_33ef;
const CMD_READ: u16 = 0;
const CMD_BLOCK_STATUS: u16 = 7;
const REPLY_FLAG_DONE: u16 = 1;
const REPLY_TYPE_NONE: u16 = 0;
const REPLY_TYPE_OFFSET_DATA: u16 = 1;
const REPLY_TYPE_OFFSET_HOLE: u16 = 2;
const REPLY_TYPE_BLOCK_STATUS: u16 = 5;
const STATE_ZERO: u32 = 2;
/// More than a reply to any of our requests has, in bytes.
const REPLY_MAX: usize = 40 << 20;
const VIOLATION: &str = "the server does not follow the NBD protocol";

type Socket = BufReader<TcpStream>;

pub(super) struct Nbd {
    /// `None` after a request that has not ended well.
    socket: Mutex<Option<Socket>>,
    pub(super) size: u64,
    knows_holes: bool,
    /// Requests begin and end at multiples of the first number, and are not longer than the second.
    alignment: u64,
    length_max: u64,
}

impl Nbd {
    /// Section "Fixed newstyle negotiation".
    pub(super) async fn open(url: &Url) -> Result<Self, Cause> {
        let address = format!("{}:{}", url.host_str().unwrap_or(""), url.port().unwrap_or(PORT));
        let mut socket = BufReader::new(TcpStream::connect(address).await?);
        socket.get_ref().set_nodelay(true)?;
        if !take(&mut socket, 18).await?.starts_with(b"NBDMAGICIHAVEOPT") {
            return Err(VIOLATION.into());
        }
        socket.write_u32(FLAG_FIXED_NEWSTYLE).await?;
        // `doc/uri.md`: only the first slash is no part of the name.
        let name = url.path().strip_prefix('/').unwrap_or("");
        let name = counted(&percent_decode_str(name).collect::<Vec<_>>())?;
        let query = [&name[..], &1_u32.to_be_bytes(), &counted(b"base:allocation")?].concat();
        let knows_holes = option(&mut socket, OPT_STRUCTURED_REPLY, &[]).await?.is_ok()
            && option(&mut socket, OPT_SET_META_CONTEXT, &query)
                .await?
                .is_ok_and(|contexts| contexts.len() == 1);
        let infos = option(
            &mut socket,
            OPT_GO,
            &[&name[..], &1_u16.to_be_bytes(), &INFO_BLOCK_SIZE].concat(),
        )
        .await?;
        let infos = infos.map_err(|why| {
            format!("the server refuses ({why}); check the export's name, and that it needs no TLS")
        })?;
        let info = |kind: [u8; 2]| infos.iter().find_map(|info| info.strip_prefix(&kind));
        let size = info(INFO_EXPORT).ok_or(VIOLATION)?.try_get_u64()?;
        let (alignment, _preferred, length_max) = match info(INFO_BLOCK_SIZE) {
            Some(mut sizes) => (sizes.try_get_u32()?, sizes.try_get_u32()?, sizes.try_get_u32()?),
            None => (1, 1, LENGTH_MAX),
        };
        if !alignment.is_power_of_two() || alignment > ALIGNMENT_MAX.min(length_max) {
            return Err(VIOLATION.into());
        }
        let length_max = (length_max.min(LENGTH_MAX) / alignment * alignment).into();
        Ok(Self {
            socket: Mutex::new(Some(socket)),
            size,
            knows_holes,
            alignment: alignment.into(),
            length_max,
        })
    }

    pub(super) async fn read(&self, bytes: Range<u64>) -> Result<BytesMut, Cause> {
        let start = bytes.start - bytes.start % self.alignment;
        let end = bytes.end.next_multiple_of(self.alignment).min(self.size);
        let mut content = BytesMut::new();
        for at in (start..end).step_by(self.length_max.try_into()?) {
            content.unsplit(self.read_once(at..end.min(at + self.length_max)).await?);
        }
        content.truncate((bytes.end - start).try_into()?);
        Ok(content.split_off((bytes.start - start).try_into()?))
    }

    async fn read_once(&self, bytes: Range<u64>) -> Result<BytesMut, Cause> {
        let length = usize::try_from(bytes.end - bytes.start)?;
        // Chunks may come in any order. They begin with their offset, which is big-endian.
        let mut chunks = self.request(CMD_READ, &bytes).await?;
        chunks.sort_by_key(|(_, chunk)| chunk.first_chunk::<8>().copied());
        let mut content = BytesMut::with_capacity(length);
        for (kind, mut chunk) in chunks {
            if chunk.try_get_u64()? != bytes.start + content.len() as u64 || content.len() > length
            {
                return Err(VIOLATION.into());
            }
            match kind {
                REPLY_TYPE_OFFSET_DATA => content.extend_from_slice(&chunk),
                REPLY_TYPE_OFFSET_HOLE => {
                    content.put_bytes(0, REPLY_MAX.min(chunk.try_get_u32()? as usize))
                }
                _ => return Err(VIOLATION.into()),
            }
        }
        if content.len() == length { Ok(content) } else { Err(VIOLATION.into()) }
    }

    /// The parts of a range that are not known to read as zeros.
    pub(super) async fn data(&self, mut bytes: Range<u64>) -> Result<Vec<Range<u64>>, Cause> {
        if !self.knows_holes {
            return Ok(vec![bytes]);
        }
        let mut data = Vec::new();
        // A reply may cover less than was asked for, or more.
        while !bytes.is_empty() {
            let Some((REPLY_TYPE_BLOCK_STATUS, mut chunk)) =
                self.request(CMD_BLOCK_STATUS, &bytes).await?.pop()
            else {
                return Err(VIOLATION.into());
            };
            let _context = chunk.try_get_u32()?;
            while chunk.has_remaining() && !bytes.is_empty() {
                let end = bytes.end.min(bytes.start + u64::from(chunk.try_get_u32()?));
                if chunk.try_get_u32()? & STATE_ZERO == 0 && end > bytes.start {
                    data.push(bytes.start..end);
                }
                bytes.start = end;
            }
        }
        Ok(data)
    }

    /// Returns the chunks of the reply with their types. A simple reply becomes one.
    async fn request(&self, command: u16, bytes: &Range<u64>) -> Result<Vec<(u16, Bytes)>, Cause> {
        let mut slot = self.socket.lock().await;
        let mut socket = slot.take().ok_or("the connection is lost")?;
        let (offset, length) = (bytes.start.to_be_bytes(), u32::try_from(bytes.end - bytes.start)?);
        let request = [
            &REQUEST_MAGIC.to_be_bytes()[..],
            &[0; 2],
            &command.to_be_bytes(),
            &[0; 8],
            &offset,
            &length.to_be_bytes(),
        ];
        socket.write_all(&request.concat()).await?;
        let (mut chunks, mut total, mut is_done) = (Vec::new(), 0, false);
        while !is_done {
            let mut header = take(&mut socket, 16).await?;
            let (kind, chunk) = match (header.get_u32(), header.get_u16(), header.get_u16()) {
                (SIMPLE_REPLY_MAGIC, 0, 0) if command == CMD_READ => {
                    is_done = true;
                    (
                        REPLY_TYPE_OFFSET_DATA,
                        [&offset[..], &take(&mut socket, length).await?].concat().into(),
                    )
                }
                (STRUCTURED_REPLY_MAGIC, flags, kind @ ..=REPLY_TYPE_BLOCK_STATUS)
                    if total <= REPLY_MAX =>
                {
                    is_done = flags & REPLY_FLAG_DONE != 0;
                    let length = socket.read_u32().await?;
                    (kind, take(&mut socket, length).await?)
                }
                _ => {
                    return Err(format!(
                        "the server returned an error at byte {}; see its log",
                        bytes.start
                    )
                    .into());
                }
            };
            total += 20 + chunk.len();
            chunks.extend((kind != REPLY_TYPE_NONE).then_some((kind, chunk)));
        }
        *slot = Some(socket);
        Ok(chunks)
    }
}

/// Sends an option. Returns the replies before the last, or why the server refuses it.
async fn option(
    socket: &mut Socket,
    option: u32,
    data: &[u8],
) -> Result<Result<Vec<Bytes>, String>, Cause> {
    socket.write_all(&[&b"IHAVEOPT"[..], &option.to_be_bytes(), &counted(data)?].concat()).await?;
    let mut replies = Vec::new();
    while replies.len() < 8 {
        let mut header = take(socket, 20).await?.split_off(12);
        match (header.get_u32(), take(socket, header.get_u32()).await?) {
            (REP_ACK, _) => return Ok(Ok(replies)),
            (REP_ERROR.., text) => {
                return Ok(Err(Foreign::new(String::from_utf8_lossy(&text)).to_string()));
            }
            (_, reply) => replies.push(reply),
        }
    }
    Err(VIOLATION.into())
}

/// The bytes after their length.
fn counted(bytes: &[u8]) -> Result<Vec<u8>, Cause> {
    Ok([&u32::try_from(bytes.len())?.to_be_bytes(), bytes].concat())
}

async fn take(socket: &mut Socket, length: u32) -> Result<Bytes, Cause> {
    let mut bytes = vec![0; Some(length as usize).filter(|it| *it <= REPLY_MAX).ok_or(VIOLATION)?];
    socket.read_exact(&mut bytes).await?;
    Ok(bytes.into())
}
