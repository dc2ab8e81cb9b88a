//! Reads a stream, chunk by chunk, and checks each chunk before returning it.

use std::io::ErrorKind;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};
use torus_blockstore::field::u32_at;

use super::chunk::{Chunk, Fixed};
use super::{Header, MAX_HEADER, PREFIX, StreamError, VERSION, has_magic};

/// A stream that is being read.
#[derive(Debug)]
pub struct StreamReader<R> {
    from: R,
    header: Header,
    /// The CRC of the last chunk, which is part of that of the next one.
    crc: u32,
    /// Bytes of the stream before the next chunk.
    at: u64,
    /// The end of the last chunk's range.
    position: u64,
}

impl<R: AsyncRead + Unpin> StreamReader<R> {
    /// Reads the header.
    pub async fn begin(mut from: R) -> Result<Self, StreamError> {
        let mut bytes = vec![0; PREFIX];
        read_all(&mut from, &mut bytes, 0).await?;
        if !has_magic(&bytes) {
            return Err(StreamError::Magic);
        }
        match u32_at(&bytes, 8) {
            VERSION => {}
            version => return Err(StreamError::Version(version)),
        }
        let end = PREFIX + u32_at(&bytes, 12) as usize;
        if end > MAX_HEADER {
            return Err(StreamError::Header);
        }
        bytes.resize(end + size_of::<u32>(), 0);
        read_all(&mut from, &mut bytes[PREFIX..], 0).await?;
        let crc = u32_at(&bytes, end);
        let header = serde_json::from_slice(&bytes[PREFIX..end]).ok().filter(Header::is_valid);
        match header.filter(|_| crc == crc32fast::hash(&bytes[..end])) {
            Some(header) => Ok(Self { from, header, crc, at: bytes.len() as u64, position: 0 }),
            None => Err(StreamError::Header),
        }
    }

    /// The header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The next chunk; `None` after the end of a complete stream.
    pub async fn next(&mut self) -> Result<Option<Chunk>, StreamError> {
        let mut bytes = [0; Fixed::LEN];
        read_all(&mut self.from, &mut bytes, self.at).await?;
        let damaged = StreamError::Damaged { at: self.at };
        let Some((fixed, crc)) = Fixed::decode(&bytes, self.crc) else { return Err(damaged) };
        self.crc = crc;
        self.at += Fixed::LEN as u64;
        let (offset, chunk) = match fixed {
            Fixed::End => {
                return match self.from.read(&mut [0]).await {
                    Ok(0) => Ok(None),
                    Ok(_) => Err(StreamError::Trailing { at: self.at }),
                    Err(error) => Err(StreamError::Read(error)),
                };
            }
            Fixed::Zero { offset, length } => (offset, Chunk::Zero { offset, length }),
            Fixed::Data { offset, length, crc } => {
                let mut data = BytesMut::zeroed(length);
                read_all(&mut self.from, &mut data, self.at).await?;
                if crc32fast::hash(&data) != crc {
                    return Err(damaged);
                }
                self.at += length as u64;
                (offset, Chunk::Data { offset, data: data.freeze() })
            }
        };
        // The CRCs match, but somebody may have made a stream by hand.
        let end = offset.checked_add(chunk.length()).filter(|end| *end <= self.header.to.size);
        match end {
            Some(end) if self.position <= offset => self.position = end,
            _ => return Err(damaged),
        }
        Ok(Some(chunk))
    }
}

/// Fills `bytes`; errors report offset `at` in the stream.
async fn read_all(
    from: &mut (impl AsyncRead + Unpin),
    bytes: &mut [u8],
    at: u64,
) -> Result<(), StreamError> {
    match from.read_exact(bytes).await {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
            Err(StreamError::Truncated { at })
        }
        Err(error) => Err(StreamError::Read(error)),
    }
}
